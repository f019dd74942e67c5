package config

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/redact"
)

// Problem is an error or a warning about a configuration key.
type Problem struct {
	Key  string // the key's path, such as queue_configs.mail.concurrency
	Text string
	// Unknown is set if this version does not recognize the key.
	Unknown bool
	// Unsupported is set if the key requires a feature that its broker lacks.
	Unsupported bool
	// Masked is set if the value is a valid URL whose secrets are masked. It cannot be stored, but
	// Document.Edit accepts it in a change.
	Masked bool
}

func (p Problem) String() string { return "key " + redact.Text(cmp.Or(p.Key, "(all)")+": "+p.Text) }

// Result is the result of Check.
type Result struct {
	// Config is the effective configuration, including defaults. It is invalid if there are
	// Problems other than unknown keys.
	Config   wire.Config
	Problems []Problem
	Warnings []Problem

	gated []gatedKey
}

// gatedKey is a key that a document sets and that needs a feature.
type gatedKey struct {
	path    string
	feature format.Feature
}

// RequireFeatures returns UNSUPPORTED if the document sets a key that needs a higher format level than
// the mesh has, unless the stored document sets it too.
func (r *Result) RequireFeatures(g *format.Gate, stored *Result) error {
	for _, k := range r.gated {
		if err := g.Require(k.feature); err != nil && !slices.Contains(stored.gated, k) {
			return protocol.Errorf(protocol.CodeOf(err), "cannot set key %s: %s", k.path, errorMessage(err))
		}
	}
	return nil
}

// Err returns an error that lists the problems not in before, or nil if there are none. Its code is
// UNSUPPORTED if all of them are Unsupported, and INVALID_ARGS otherwise.
func (r *Result) Err(before ...Problem) error {
	var texts []string
	code := protocol.CodeUnsupported
	for _, p := range r.Problems {
		if slices.Contains(before, p) {
			continue
		}
		texts = append(texts, p.String())
		if !p.Unsupported {
			code = protocol.CodeInvalidArgs
		}
	}
	if texts == nil {
		return nil
	}
	return protocol.Errorf(code, "invalid configuration: %s", strings.Join(texts, "; "))
}

// Unknown returns the problems about unrecognized keys, which may come from another version.
func (r *Result) Unknown() []Problem {
	return slices.DeleteFunc(slices.Clone(r.Problems), func(p Problem) bool { return !p.Unknown })
}

// WarningTexts returns the warnings as strings.
func (r *Result) WarningTexts() []string {
	texts := make([]string, len(r.Warnings))
	for i, w := range r.Warnings {
		texts[i] = w.String()
	}
	return texts
}

// Check validates a document and applies the defaults.
func Check(d Document) *Result { return checkAgainst(Keys(), d) }

func checkAgainst(keys []Key, d Document) *Result {
	c := &checker{}
	result := c.section(keys, "", map[string]any(d))
	r := &Result{Problems: c.problems, Warnings: c.warnings, gated: c.gated}
	data, err := json.Marshal(result)
	if err == nil {
		err = json.Unmarshal(data, &r.Config)
	}
	if err != nil && len(r.Problems) == 0 {
		r.Problems = append(r.Problems, Problem{Text: err.Error()})
	}
	r.checkCrossKey()
	return r
}

// checkCrossKey validates the constraints that involve several keys.
func (r *Result) checkCrossKey() {
	if r.Config.RunJobsIn == RunInWorker && r.Config.Adapter.Name != AdapterRabbitMQ {
		r.Problems = append(r.Problems, Problem{Key: "run_jobs_in", Text: fmt.Sprintf(
			"%s requires the %s adapter, which lets a worker requeue a job; with adapter %s it must be %s", RunInWorker, AdapterRabbitMQ, r.Config.Adapter.Name, RunInEnqueuer)})
	}
	r.checkBrokers()
	r.checkQueues()
	for _, name := range slices.Sorted(maps.Keys(r.Config.QueueConfigs)) {
		q, at := r.Config.QueueConfigs[name], join("queue_configs", name)
		if err := q.Validate(); err != nil && !r.hasProblemUnder(at) {
			r.Problems = append(r.Problems, Problem{Key: at, Text: errorMessage(err)})
		}
		for _, text := range q.Warnings() {
			r.Warnings = append(r.Warnings, Problem{Key: at, Text: text})
		}
	}
}

// hasProblemUnder reports whether a key nested under the path at has a problem.
func (r *Result) hasProblemUnder(at string) bool {
	return slices.ContainsFunc(r.Problems, func(p Problem) bool { return strings.HasPrefix(p.Key, at+".") })
}

// checker validates a document against a table of keys.
type checker struct {
	problems, warnings []Problem
	gated              []gatedKey
	// applySetters enables calls to Key.Set. Keys with a Set function are always omitted from the
	// result.
	applySetters bool
	// skipDefaults limits the result to the keys that were set.
	skipDefaults bool
	// partial allows a Choice key, such as adapter, to omit the name that selects its variant,
	// because another document may set it.
	partial bool
}

func (c *checker) errorf(at, text string, args ...any) {
	c.problems = append(c.problems, Problem{Key: at, Text: fmt.Sprintf(text, args...)})
}

// section validates a section and returns it with defaults applied.
func (c *checker) section(keys []Key, at string, given map[string]any) map[string]any {
	result := c.checkKnown(keys, at, given)
	c.rejectUnknown(keys, at, given)
	return result
}

// checkKnown validates the recognized keys of a section and returns them with defaults applied.
func (c *checker) checkKnown(keys []Key, at string, given map[string]any) map[string]any {
	result := make(map[string]any, len(keys))
	for i := range keys {
		k := &keys[i]
		value, isSet := given[k.Name]
		if !isSet && k.Required {
			c.errorf(join(at, k.Name), "required key is missing: %s", k.Doc)
			continue
		}
		if !isSet && (c.skipDefaults || k.Set != nil) {
			continue
		}
		if isSet && k.Feature != "" {
			c.gated = append(c.gated, gatedKey{join(at, k.Name), k.Feature})
		}
		value = c.value(k, join(at, k.Name), value, isSet)
		if inner, isMap := value.(map[string]any); isMap && len(inner) == 0 && c.skipDefaults {
			continue // the section sets no keys
		}
		if value != nil {
			result[k.Name] = value
		}
	}
	return result
}

// rejectUnknown records a problem for each unrecognized key of a section.
func (c *checker) rejectUnknown(keys []Key, at string, given map[string]any) {
	names := slices.Sorted(maps.Keys(given))
	hasSecret := slices.ContainsFunc(names, startsSecret)
	for _, name := range names {
		if findKey(keys, name) == nil {
			name = printableName(name, hasSecret && given[name] == nil)
			c.problems = append(c.problems, Problem{Key: join(at, name), Unknown: true, Text: "unknown key; valid keys are " + formatKeyNames(keys)})
		}
	}
}

// value validates one key's value and applies defaults. It returns nil if the key has no valid
// value.
func (c *checker) value(k *Key, at string, value any, isSet bool) any {
	switch k.Kind {
	case Section, Named, Choice:
		given, isMap := value.(map[string]any)
		if value != nil && !isMap {
			c.errorf(at, "must be %s", k.describeType())
			return nil
		}
		return c.nested(k, at, given)
	case List:
		given, isList := value.([]any)
		if value != nil && !isList {
			c.errorf(at, "must be %s", k.describeType())
			return nil
		}
		return c.list(k, at, given)
	case Texts:
		c.texts(k, at, value)
		return nil
	default:
		if !isSet {
			return k.Default
		}
		return c.scalar(k, at, value)
	}
}

func (c *checker) nested(k *Key, at string, given map[string]any) any {
	if k.Warn != nil && given != nil {
		if text := k.Warn(given); text != "" {
			c.warnings = append(c.warnings, Problem{Key: at, Text: text})
		}
	}
	switch k.Kind {
	case Named:
		return c.entries(k, at, given)
	case Choice:
		return c.choice(k, at, given)
	default:
		return c.section(k.Keys, at, given)
	}
}

// entries validates the entries of a key of kind Named, a mapping with user-defined names.
func (c *checker) entries(k *Key, at string, given map[string]any) any {
	if given == nil && k.Implicit == nil {
		return nil
	}
	result := make(map[string]any, len(given)+len(k.Implicit))
	entry := k.entry()
	for _, name := range slices.Sorted(maps.Keys(given)) {
		if err := k.Check(name); err != nil {
			c.errorf(join(at, name), "%s", errorMessage(err))
			continue
		}
		if value := c.value(entry, join(at, name), given[name], true); value != nil {
			result[name] = value
		}
	}
	for _, name := range k.Implicit {
		if result[name] == nil && !c.skipDefaults {
			result[name] = c.section(k.Keys, join(at, name), nil)
		}
	}
	return result
}

// list validates the entries of a List. It returns nil if the list is not set.
func (c *checker) list(k *Key, at string, given []any) any {
	if given == nil {
		return nil
	}
	result := make([]any, 0, len(given))
	for i, item := range given {
		if value := c.value(k.entry(), join(at, strconv.Itoa(i)), item, true); value != nil {
			result = append(result, value)
		}
	}
	return result
}

// texts validates a key of kind Texts and passes its entries to Key.Set.
func (c *checker) texts(k *Key, at string, value any) {
	given, valid := value.([]any)
	texts := make([]string, len(given))
	for i, item := range given {
		texts[i], _ = item.(string)
	}
	if !valid || slices.Contains(texts, "") {
		c.errorf(at, "must be %s, such as [a, b]", k.describeType())
		return
	}
	if len(texts) == 0 { // an empty allow list reads as "nothing", but would permit everything
		c.errorf(at, "must not be empty: add an entry or remove the key")
	} else if c.applySetters {
		if err := k.Set(texts); err != nil {
			c.errorf(at, "%s", errorMessage(err))
		}
	}
}

// choice validates a key of kind Choice, such as adapter: its name field selects a variant, which
// determines the keys allowed in its config field.
func (c *checker) choice(k *Key, at string, given map[string]any) any {
	if given[choiceName] == nil && given != nil && c.partial {
		return c.unnamedChoice(k, at, given)
	}
	result := make(map[string]any, len(given))
	name, isText := k.Default, true
	if value, isSet := given[choiceName]; isSet {
		name, isText = value.(string)
	}
	text, _ := name.(string)
	resolved, known := k.resolveAlias(text)
	if !isText || !known {
		is := "missing value"
		if value, isSet := given[choiceName]; isSet {
			is = "invalid value " + formatValue(value)
		}
		c.errorf(join(at, choiceName), "%s: must be %s, for example %s", is, oneOf(k.choices()), kindOf(bestChoice(k, given)).example)
		return nil
	}
	if !c.skipDefaults {
		result[choiceName] = resolved
	} else if isSet := given[choiceName] != nil; isSet {
		result[choiceName] = text
	}
	keys := Key{Kind: Section, Keys: k.Choices[resolved]}
	if value, isSet := given[choiceConfig]; isSet || !c.skipDefaults {
		before := len(c.problems)
		result[choiceConfig] = c.value(&keys, join(at, choiceConfig), value, isSet)
		if given[choiceName] == nil {
			suggestChoice(c.problems[before:], resolved, bestChoice(k, given))
		}
	}
	maps.Copy(result, c.checkKnown(k.Keys, at, given))
	c.rejectUnknown(k.topLevelKeys(), at, given)
	return result
}

// suggestChoice appends a hint to problems if the keys of an unnamed Choice fit another choice
// better than the default.
func suggestChoice(problems []Problem, chosen, fits string) {
	if fits == chosen {
		return
	}
	for i := range problems {
		problems[i].Text += "; the key belongs to " + fits + ": also set the name, for example " + kindOf(fits).example
	}
}

// unnamedChoice validates a Choice without a name against the choice that its keys fit best.
func (c *checker) unnamedChoice(k *Key, at string, given map[string]any) any {
	one := &checker{skipDefaults: c.skipDefaults, partial: true}
	result := one.choice(k, at, withChoiceName(given, bestChoice(k, given)))
	c.problems = append(c.problems, one.problems...)
	if of, isMap := result.(map[string]any); isMap {
		delete(of, choiceName)
	}
	return result
}

// bestChoice returns the choice that the given keys fit best. The default wins ties.
func bestChoice(k *Key, given map[string]any) (best string) {
	names := slices.Sorted(maps.Keys(k.Choices))
	if name, is := k.Default.(string); is {
		names = slices.Insert(names, 0, name)
	}
	lowest := math.MaxInt
	for _, name := range names {
		one := &checker{partial: true}
		one.choice(k, "", withChoiceName(given, name))
		if n := one.mismatchScore(); n < lowest {
			best, lowest = name, n
		}
	}
	return best
}

// withChoiceName returns a copy of given with the Choice's name set.
func withChoiceName(given map[string]any, name string) map[string]any {
	return mergeMap(given, map[string]any{choiceName: name})
}

// mismatchScore measures how badly the checked keys fit. An unknown key outweighs all other
// problems.
func (c *checker) mismatchScore() int {
	n := len(c.problems)
	for _, p := range c.problems {
		if p.Unknown {
			n += 1000
		}
	}
	return n
}

// scalar validates a Text, Number or Flag value.
func (c *checker) scalar(k *Key, at string, value any) any {
	if err := k.checkScalar(value); err != nil {
		c.errorf(at, "%s", errorMessage(err))
		return nil
	}
	if text, _ := value.(string); k.Secret && redact.IsMasked(text) {
		c.problems = append(c.problems, Problem{Key: at, Masked: true, Text: "URL contains a mask from config show: replace each xxxxx with the real value or a secret reference"})
	}
	if k.Warn != nil {
		if text := k.Warn(value); text != "" {
			c.warnings = append(c.warnings, Problem{Key: at, Text: text})
		}
	}
	if k.Set == nil {
		return value
	}
	if c.applySetters {
		if err := k.Set(value); err != nil {
			c.errorf(at, "%s", errorMessage(err))
		}
	}
	return nil
}

func (k *Key) checkScalar(value any) error {
	n, isNumber := value.(int64)
	_, isFlag := value.(bool)
	switch {
	case value == nil:
		return errors.New("missing value (omit the key to use the default)")
	case k.Kind == Text:
		return k.checkText(value)
	case k.Kind == Flag && isFlag, k.Kind == Number && isNumber && k.Min <= n && n <= k.Max:
		return nil
	}
	if text, isText := value.(string); isText && k.Kind == Number {
		if _, err := k.parse(text); err != nil {
			return fmt.Errorf("invalid value %s: %w", formatValue(value), err)
		}
	}
	return fmt.Errorf("invalid value %s: must be %s", formatValue(value), k.describeType())
}

func (k *Key) checkText(value any) error {
	text, is := value.(string)
	switch {
	case !is && k.Secret:
		return fmt.Errorf("invalid value: must be %s (put strings in quotes)", k.describeType())
	case !is:
		return fmt.Errorf("invalid value %s: must be %s (put strings in quotes)", formatValue(value), k.describeType())
	case len(k.Allowed) > 0 && !slices.Contains(k.Allowed, text):
		return fmt.Errorf("invalid value %s: must be %s", formatValue(value), k.describeType())
	case k.Check != nil:
		return k.Check(text)
	}
	return nil
}

// formatValue formats a value for an error message, redacted and truncated to 64 characters. It
// omits the contents of a list or mapping, which may include secrets.
func formatValue(value any) string {
	switch value.(type) {
	case []any:
		return "[…]"
	case map[string]any:
		return "{…}"
	}
	data, err := json.Marshal(value)
	if err != nil {
		return fmt.Sprintf("%.64v", value)
	}
	return fmt.Sprintf("%.64s", Redacted(data))
}

// errorMessage returns an error's text without its code, because the combined error has its own
// code.
func errorMessage(err error) string {
	if e, ok := errors.AsType[*protocol.Error](err); ok {
		return e.Message
	}
	return err.Error()
}
