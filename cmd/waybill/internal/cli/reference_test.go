package cli

import (
	"flag"
	"fmt"
	"maps"
	"math"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/alecthomas/kong"
	"github.com/google/go-cmp/cmp"

	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

var update = flag.Bool("update", false, "rewrite the generated pages in docs/reference")

const regenerate = "go test ./cmd/waybill/internal/cli -run TestReference -update"

func TestReference_CLIIsCurrent(t *testing.T) {
	root := mustParser(t).Model.Node
	p := newPage("CLI reference")
	p.text("This page lists every command of `waybill`. For the meaning and the default of each argument and flag, and for examples, " +
		"run `waybill help COMMAND`. The CLI calls a run an *execution*, and the queue of a stage a *route*.")
	p.text("Every command accepts these flags, most of which are [connection options](connection.md): " +
		strings.Join(flagNames(root.Flags), ", ") + ".")
	p.text("The rules that also apply outside the CLI are in [Rules of delivery](delivery.md) and [Rules of runs](runs.md).")
	p.heading(2, "Connection, queue names and exit codes")
	footer := slices.DeleteFunc(strings.Split(strings.TrimSpace(helpFooter), "\n\n"), func(paragraph string) bool {
		return strings.HasPrefix(paragraph, "Terms:") // the glossary has them
	})
	p.code("text", strings.Join(footer, "\n\n"))
	p.text("A command that selects several queues also takes an execution's id or a topic. " +
		"If a bare name such as `orders` matches more than one of an execution, a named queue and a topic, " +
		"a command that changes messages requires the explicit form, such as `/jobs/orders`.")
	p.commands(root)
	for _, path := range explainedCommands {
		if details[path] == "" {
			t.Errorf("got no long help for %q, want one, because explainedCommands lists it", path)
		}
	}
	p.heading(2, "Shared flags")
	for _, set := range flagSets {
		if p.shared[set.title] == nil {
			t.Errorf("got no command with the %s, want one", set.title)
		}
		p.flagSet(set)
	}
	p.compare(t, "cli.md")
}

// explainedCommands lists the commands whose long help has rules that no other reference page has.
var explainedCommands = []string{
	"init", "work", "relay", "message wait", "execution wait", "execution result", "webhook rotate",
	"mesh diagnose", "mesh reconcile", "user add", "user limits", "user rotate", "user rm", "user permissions",
	"config apply", "backup", "restore", "cluster status", "cluster verify", "cluster remove",
}

// flagSet names a struct of flags that several commands embed.
type flagSet struct {
	title  string
	fields reflect.Type
	// isElsewhere reports whether another page describes a flag, and seeAlso is the sentence that links to that page.
	isElsewhere func(*kong.Flag) bool
	seeAlso     string
}

var flagSets = []flagSet{
	{
		title: "Node flags", fields: reflect.TypeFor[nodeFlags](), isElsewhere: isProcessKey,
		seeAlso: "Each sets the [configuration key](configuration.md#process-keys) of the same name. The other flags have no key:",
	},
	{
		title: "Delivery flags", fields: reflect.TypeFor[deliveryFlags](), isElsewhere: anyFlag,
		seeAlso: "Each sets a [publish header](protocol.md#publish-headers).",
	},
	{title: "Handler flags", fields: reflect.TypeFor[handlerFlags]()},
	{
		title: "Queue option flags", fields: optionFlagsType(), isElsewhere: anyFlag,
		seeAlso: "See [Queue options](queue-options.md#options).",
	},
	{
		title: "Run flags", fields: reflect.TypeFor[runFlags](), isElsewhere: anyFlag,
		seeAlso: "See [Options of a start](runs.md#options-of-a-start).",
	},
	{title: "Selector flags", fields: reflect.TypeFor[dlqSelector]()},
	{
		title: "Restriction flags", fields: reflect.TypeFor[restrictionFlags](), isElsewhere: anyFlag,
		seeAlso: "See [Restrictions](access.md#restrictions).",
	},
	{title: "Watch flags", fields: reflect.TypeFor[watchFlags]()},
}

func anyFlag(*kong.Flag) bool { return true }

func isProcessKey(f *kong.Flag) bool {
	name := strings.ReplaceAll(f.Name, "-", "_")
	return slices.ContainsFunc(up.Keys(new(up.Options)), func(k config.Key) bool { return k.Name == name })
}

// find returns the members of the set among flags, or nil unless flags has all of them.
func (s flagSet) find(flags []*kong.Flag) (members []*kong.Flag) {
	for _, field := range reflect.VisibleFields(s.fields) {
		help := field.Tag.Get("help")
		if _, isArgument := field.Tag.Lookup("arg"); isArgument || help == "" {
			continue
		}
		i := slices.IndexFunc(flags, func(f *kong.Flag) bool { return f.OrigHelp == help })
		if i < 0 {
			return nil
		}
		members = append(members, flags[i])
	}
	return members
}

func TestReference_ConfigurationIsCurrent(t *testing.T) {
	process := up.Keys(new(up.Options))
	p := newPage("Configuration reference")
	p.text("A configuration file is a YAML mapping, or a list with exactly one mapping. A dot in a key below means nesting. " +
		"`waybill config check FILE` validates a file, and `waybill config schema` prints its JSON Schema. " +
		"Durations and sizes take a number or a [unit](value-formats.md), so `max_age_ms: 14d` equals `max_age_ms: 1209600000`. " +
		"[Aliases and ignored keys](aliases.md#configuration) are listed separately.")
	p.text("A key's environment variable is `WAYBILL_` and the key in uppercase, with `_` for each dot. " +
		"For example, `WAYBILL_TLS_CERT_FILE` sets `tls.cert_file`. Commas separate the entries of a list. " +
		"The keys under `queue_configs`, `brokers` and `routes` have no variables.")
	p.heading(2, "Process keys")
	p.text("`waybill up` reads these keys at every start, from the `--config` file, the environment and its flags, " +
		"in increasing order of precedence. They are not stored in the mesh. In the file, a relative path is relative to the file. " +
		"In `listen` and `http`, port 0 selects a free port.")
	p.keys("", process)
	p.heading(2, "Mesh keys")
	p.text("These keys are stored in the mesh. The `--config` file sets them only if the mesh has no configuration yet; " +
		"change them later with `waybill config apply`. Environment variables are applied at every start.")
	keys := config.Keys()
	p.keys("", keys)
	p.text("Each entry of `queue_configs` takes the [options](queue-options.md#options) of a named queue. " +
		"[Two of them](aliases.md#named-queues) have other names there: " +
		"`group_field` is `message_group_field`, and `queue_concurrency` is `concurrency`.")
	p.heading(2, "Adapter keys")
	p.text("These keys go under `adapter.config` or `brokers.NAME.config`. Environment variables set only `adapter.config`, " +
		"as in `WAYBILL_ADAPTER_CONFIG_AMQP_URL`.")
	adapter := keys[slices.IndexFunc(keys, func(k config.Key) bool { return k.Name == "adapter" })]
	p.adapters(adapter.Choices)
	for _, name := range slices.Concat(p.ignored, slices.Collect(maps.Keys(adapter.Aliases))) {
		requireInAliases(t, quote(name))
	}
	supported := envVars(process)
	for _, name := range p.variables {
		if !slices.Contains(supported, name) {
			t.Errorf("got no variable %s, want one, because the page's rule promises it", name)
		}
	}
	p.compare(t, "configuration.md")
}

// requireInAliases checks that the page of compatibility functions and aliases has text, which a generated page omits.
func requireInAliases(t *testing.T, text string) {
	t.Helper()
	aliases, err := os.ReadFile("../../../../docs/reference/aliases.md")
	if !strings.Contains(string(aliases), text) {
		t.Errorf("docs/reference/aliases.md lacks %q (%v)", text, err)
	}
}

// page builds a Markdown page.
type page struct {
	blocks    []string
	variables []string                // the environment variables of the listed keys, by the rule that the page states
	shared    map[string][]*kong.Flag // the members of each flag set that a command has used, by title
	ignored   []string                // the omitted configuration keys, which have no effect
}

func newPage(title string) *page {
	p := &page{shared: map[string][]*kong.Flag{}}
	p.heading(1, title)
	p.blocks = append(p.blocks, "<!-- Generated; do not edit. Run: "+regenerate+" -->")
	return p
}

// compare checks that the named reference page equals p. With -update it rewrites the page.
func (p *page) compare(t *testing.T, name string) {
	t.Helper()
	path, want := "../../../../docs/reference/"+name, strings.Join(p.blocks, "\n\n")+"\n"
	if *update {
		if err := os.WriteFile(path, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	got, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(want, string(got)); diff != "" {
		t.Errorf("docs/reference/%s is stale; run %s (-want +got):\n%s", name, regenerate, diff)
	}
}

func (p *page) heading(level int, title string) {
	p.blocks = append(p.blocks, strings.Repeat("#", level)+" "+title)
}

// text adds a paragraph, wrapped at 120 columns. It ignores empty text.
func (p *page) text(text string) {
	var lines []string
	for word := range strings.FieldsSeq(text) {
		if last := len(lines) - 1; last >= 0 && len(lines[last])+len(word) < 120 {
			lines[last] += " " + word
		} else {
			lines = append(lines, word)
		}
	}
	if lines != nil {
		p.blocks = append(p.blocks, strings.Join(lines, "\n"))
	}
}

func (p *page) code(language, text string) {
	p.blocks = append(p.blocks, "```"+language+"\n"+text+"\n```")
}

// table adds a table, unless there are no rows.
func (p *page) table(rows [][]string, header ...string) {
	if len(rows) == 0 {
		return
	}
	lines := []string{"| " + strings.Join(header, " | ") + " |", strings.Repeat("|---", len(header)) + "|"}
	for _, row := range rows {
		for i := range row {
			row[i] = strings.ReplaceAll(row[i], "|", `\|`)
		}
		lines = append(lines, "| "+strings.Join(row, " | ")+" |")
	}
	p.blocks = append(p.blocks, strings.Join(lines, "\n"))
}

// escape protects plain text from being rendered as Markdown.
var escape = strings.NewReplacer("*", `\*`, "<", `\<`).Replace

func quote(value any) string { return fmt.Sprintf("`%v`", value) }

// commands adds a section for each group of top-level commands, with a table and the long help of explainedCommands.
func (p *page) commands(root *kong.Node) {
	var titles []string
	groups := map[string][]*kong.Node{}
	for _, c := range root.Children {
		title := strings.TrimSuffix(c.Group.Title, ":")
		if groups[title] == nil {
			titles = append(titles, title)
		}
		groups[title] = appendCommands(groups[title], c)
	}
	for _, title := range titles {
		var rows [][]string
		for _, c := range groups[title] {
			usage := []string{pathOf(c)}
			for _, a := range c.Positional {
				usage = append(usage, a.ShortSummary())
			}
			rows = append(rows, []string{quote(strings.Join(usage, " ")), escape(c.Help), p.flags(c)})
		}
		p.heading(2, title)
		p.table(rows, "Command", "Purpose", "Flags")
		for _, c := range groups[title] {
			if path := pathOf(c); slices.Contains(explainedCommands, path) {
				p.text(fmt.Sprintf("**%#q**: %s", path, escape(details[path])))
			}
		}
	}
}

// appendCommands appends c and its subcommands to list. It omits a command that only groups others.
func appendCommands(list []*kong.Node, c *kong.Node) []*kong.Node {
	if c.Leaf() || len(c.Flags) > 0 {
		list = append(list, c)
	}
	for _, child := range c.Children {
		list = appendCommands(list, child)
	}
	return list
}

// flags names a command's own flags and links to its shared ones.
func (p *page) flags(c *kong.Node) string {
	own := slices.Clone(c.Flags)
	var links []string
	for _, set := range flagSets {
		if members := set.find(own); members != nil {
			p.shared[set.title] = members
			own = slices.DeleteFunc(own, func(f *kong.Flag) bool { return slices.Contains(members, f) })
			name := strings.ToLower(set.title)
			links = append(links, fmt.Sprintf("[%s](#%s)", name, strings.ReplaceAll(name, " ", "-")))
		}
	}
	return strings.Join(append(flagNames(own), links...), ", ")
}

func flagNames(flags []*kong.Flag) (names []string) {
	for _, f := range flags {
		name := quote("--" + f.Name)
		if f.Required {
			name += " (required)"
		}
		names = append(names, name)
	}
	return names
}

// flagSet adds the section of a set, which describes the flags that no other page does.
func (p *page) flagSet(set flagSet) {
	var elsewhere []*kong.Flag
	var rows [][]string
	for _, f := range p.shared[set.title] {
		if set.isElsewhere != nil && set.isElsewhere(f) {
			elsewhere = append(elsewhere, f)
		} else {
			rows = append(rows, []string{quote(f.String()), escape(kong.DefaultHelpValueFormatter(f.Value))})
		}
	}
	p.heading(3, set.title)
	if elsewhere != nil {
		p.text(strings.Join(flagNames(elsewhere), ", ") + ". " + set.seeAlso)
	}
	p.table(rows, "Flag", "Description")
}

// adapters adds a section for each adapter, and one for the keys that several adapters define in the same way.
func (p *page) adapters(choices map[string][]config.Key) {
	uses := map[string]int{}
	for _, keys := range choices {
		for i := range keys {
			uses[keys[i].Name+keys[i].Doc]++
		}
	}
	var common []config.Key
	for _, name := range slices.Sorted(maps.Keys(choices)) {
		var own []config.Key
		var names []string
		for i := range choices[name] {
			k := &choices[name][i]
			if uses[k.Name+k.Doc] == 1 {
				own = append(own, *k)
				continue
			}
			names = append(names, quote(k.Name))
			if !slices.ContainsFunc(common, func(c config.Key) bool { return c.Name == k.Name }) {
				common = append(common, *k)
			}
		}
		p.heading(3, name)
		p.keys("adapter.config.", own)
		if names != nil {
			p.text("[Shared keys](#shared-keys): " + strings.Join(names, ", ") + ".")
		}
	}
	p.heading(3, "Shared keys")
	p.keys("adapter.config.", common)
}

// inCollection matches the path of a key that has no environment variable.
var inCollection = regexp.MustCompile(`^(brokers|routes)\b`)

// keys adds a table of configuration keys. parent is the path above them, which the table omits.
func (p *page) keys(parent string, keys []config.Key) {
	var rows [][]string
	var add func(prefix string, keys []config.Key)
	add = func(prefix string, keys []config.Key) {
		for i := range keys {
			k := &keys[i]
			if strings.HasPrefix(k.Doc, "Accepted for compatibility and ignored") {
				p.ignored = append(p.ignored, k.Name)
				continue
			}
			if strings.HasPrefix(prefix, "queue_configs.") {
				continue // queue-options.md describes these keys
			}
			if nestedKeys(k) == nil && k.Kind != config.Section && !inCollection.MatchString(prefix) {
				p.variables = append(p.variables, config.EnvVar(parent+prefix+k.Name))
			}
			rows = append(rows, []string{quote(prefix + k.Name), keyValues(k), keyDefault(k), escape(k.Doc)})
			entry := map[config.Kind]string{config.Named: ".NAME", config.List: "[]"}[k.Kind]
			add(prefix+k.Name+entry+".", nestedKeys(k))
		}
	}
	add("", keys)
	p.table(rows, "Key", "Values", "Default", "Description")
}

// nestedKeys returns the keys under k, including the name and config of an adapter.
func nestedKeys(k *config.Key) []config.Key {
	if k.Choices == nil {
		return k.Keys
	}

	return append([]config.Key{
		{Name: "name", Allowed: slices.Sorted(maps.Keys(k.Choices)), Default: k.Default, Required: k.Default == nil, Doc: "Kind of broker."},
		{Name: "config", Kind: config.Section, Doc: "Settings for that kind of broker; see [Adapter keys](#adapter-keys)."},
	}, k.Keys...)
}

func keyValues(k *config.Key) string {
	switch {
	case len(k.Allowed) > 0:
		return quote(strings.Join(k.Allowed, "`, `"))
	case k.Kind == config.Number && k.Max == math.MaxInt64:
		return fmt.Sprintf("%d or more", k.Min)
	case k.Kind == config.Number && strings.HasSuffix(k.Name, "_ms"):
		return typed.FormatDuration(time.Duration(k.Min)*time.Millisecond) + " to " + typed.FormatDuration(time.Duration(k.Max)*time.Millisecond)
	case k.Kind == config.Number && strings.HasSuffix(k.Name, "_bytes"):
		return typed.FormatSize(k.Min) + " to " + typed.FormatSize(k.Max)
	case k.Kind == config.Number:
		return typed.FormatInt(k.Min) + " to " + typed.FormatInt(k.Max)
	case k.Kind == config.Flag:
		return "`true`, `false`"
	case k.Kind == config.Text:
		return "string"
	case k.Kind == config.Texts:
		return "list of strings"
	case k.Kind == config.List:
		return "list"
	default:
		return "mapping"
	}
}

func keyDefault(k *config.Key) string {
	switch {
	case k.Required:
		return "required"
	case k.Default == nil, k.Default == "", k.Choices != nil:
		return ""
	default:
		return quote(k.Default)
	}
}

// envVars returns the sorted names of the variables that config.ReadEnv reads.
func envVars(extraKeys []config.Key) (names []string) {
	_, _ = config.ReadEnv(func(name string) (string, bool) { // fails only for a variable that is set
		names = append(names, name)
		return "", false
	}, extraKeys)
	slices.Sort(names)
	return slices.Compact(names)
}
