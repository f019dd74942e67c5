// Package optiontext spells and describes the queue options for each language and interface that has them.
package optiontext

import (
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Style is the notation of one language or interface.
type Style struct {
	// Name returns the name of an option.
	Name func(d protocol.OptionDefinition) string
	// IsMarkdown keeps the backticks around names and values. Otherwise names are bare, and values have quotes.
	IsMarkdown bool
}

// The styles, with their spelling of backoff_max_ms.
var (
	// JSON spells it backoff_max_ms.
	JSON = Style{Name: func(d protocol.OptionDefinition) string { return d.Name }, IsMarkdown: true}
	// Flag spells it --backoff-max.
	Flag = Style{Name: func(d protocol.OptionDefinition) string { return "--" + strings.ReplaceAll(withoutUnit(d), "_", "-") }}
	// GoField spells it BackoffMaxMs.
	GoField = Style{Name: func(d protocol.OptionDefinition) string { return goName(d.Name) }}
	// GoFunc spells it BackoffMax.
	GoFunc = Style{Name: func(d protocol.OptionDefinition) string { return goName(withoutUnit(d)) }}
	// Python spells it backoff_max.
	Python = Style{Name: withoutUnit, IsMarkdown: true}
	// TypeScript spells it backoffMaxMs.
	TypeScript = Style{Name: typeScriptName, IsMarkdown: true}
)

// Describe returns the complete description of an option: its effect, kinds of queue, values and default.
func (s Style) Describe(d protocol.OptionDefinition) string {
	var queues, values string
	if !d.AppliesTo(protocol.QueueKindListener) {
		queues = "Only for " + Queues(d) + "."
	}
	if d.Type.Form != protocol.FormBoolean && d.Type.Form != protocol.FormPayloadField {
		values = "Values: " + d.Values() + "."
	}
	return s.Text(d.Summary, d.Details, queues, values, describeDefault(d))
}

// Summarize returns the summary and the default of an option.
func (s Style) Summarize(d protocol.OptionDefinition) string {
	return s.Text(d.Summary, describeDefault(d))
}

// Text joins texts of a definition, and respells the options that they name.
func (s Style) Text(texts ...string) string {
	definitions := protocol.OptionDefinitions()
	parts := strings.Split(strings.Join(slices.DeleteFunc(texts, func(text string) bool { return text == "" }), " "), "`")
	for i := 1; i < len(parts); i += 2 {
		if j := slices.IndexFunc(definitions, func(d protocol.OptionDefinition) bool { return d.Name == parts[i] }); j >= 0 {
			parts[i] = s.Name(definitions[j])
		} else if !s.IsMarkdown {
			parts[i] = `"` + parts[i] + `"`
		}
	}
	if s.IsMarkdown {
		return strings.Join(parts, "`")
	}
	return strings.Join(parts, "")
}

// Queues lists the kinds of queue that accept an option, such as "routes and named queues".
func Queues(d protocol.OptionDefinition) string {
	words := make([]string, len(d.Queues))
	for i, kind := range d.Queues {
		words[i] = string(kind) + "s"
	}
	if last := len(words) - 1; last > 0 {
		return strings.Join(words[:last], ", ") + " and " + words[last]
	}
	return words[0]
}

func describeDefault(d protocol.OptionDefinition) string {
	if d.Default == "" {
		return ""
	}
	return "Default: " + d.Default + "."
}

func withoutUnit(d protocol.OptionDefinition) string { return strings.TrimSuffix(d.Name, "_ms") }

func goName(name string) string { return strings.ReplaceAll(pascalCase(name), "Ttl", "TTL") }

func typeScriptName(d protocol.OptionDefinition) string {
	name := d.Name[:1] + pascalCase(d.Name)[1:]
	if d.Type.Form == protocol.FormRetention { // the SDK takes milliseconds, although the wire form is text
		name += "Ms"
	}
	return name
}

func pascalCase(name string) string {
	words := strings.Split(name, "_")
	for i, word := range words {
		words[i] = strings.ToUpper(word[:1]) + word[1:]
	}
	return strings.Join(words, "")
}
