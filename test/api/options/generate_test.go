package options

import (
	"bytes"
	"flag"
	"go/format"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"text/template"

	"github.com/google/go-cmp/cmp"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/optiontext"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness/repo"
)

var update = flag.Bool("update", false, "rewrite the generated files")

const header = "Code generated from pkg/protocol/option_definitions.go by `make generate`. DO NOT EDIT."

// outputs lists each template in testdata with the file that it generates.
var outputs = []struct{ template, file string }{
	{"protocol.go", "pkg/protocol/options_generated.go"},
	{"client.go", "pkg/client/queue_option_generated.go"},
	{"options.py", "sdk/python/src/waybill/_wire/_queue_options.py"},
	{"options.ts", "sdk/typescript/src/client/queue-options.ts"},
	{"table.md", "docs/reference/queue-options.md"},
	{"SubscriptionSpec.yaml", "docs/reference/asyncapi.yaml"},
	{"QueueDefinition.yaml", "docs/reference/asyncapi.yaml"},
}

func TestGeneratedFiles_AreCurrent(t *testing.T) {
	for _, output := range outputs {
		file, want := repo.Path(output.file), render(t, output.template)
		got, err := os.ReadFile(file)
		if err != nil && !*update {
			t.Fatalf("%v; run `make generate`", err)
		}
		if strings.HasPrefix(output.file, "docs/") {
			want = replaceSection(t, string(got), want)
		}
		if *update {
			if err := os.WriteFile(file, []byte(want), 0o644); err != nil {
				t.Fatal(err)
			}
		} else if diff := cmp.Diff(want, string(got)); diff != "" {
			t.Errorf("%s is out of date; run `make generate` (-want +got):\n%s", output.file, diff)
		}
	}
}

// replaceSection replaces the part of a handwritten page that has the same first and last line as section.
func replaceSection(t *testing.T, page, section string) string {
	t.Helper()
	lines := slices.Collect(strings.Lines(section))
	first, last := lines[0], lines[len(lines)-1]
	before, rest, hasFirst := strings.Cut(page, first)
	_, after, hasLast := strings.Cut(rest, last)
	if !hasFirst || !hasLast {
		t.Fatalf("got a page without its generated section, want these lines around it:\n%s%s", first, last)
	}
	return before + section + after
}

func render(t *testing.T, name string) string {
	t.Helper()
	parsed, err := template.New(name + ".tmpl").Funcs(functions).ParseFiles("testdata/" + name + ".tmpl")
	if err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	err = parsed.Execute(&out, protocol.OptionDefinitions())
	text := out.Bytes()
	if err == nil && path.Ext(name) == ".go" {
		text, err = format.Source(text)
	}
	if err != nil {
		t.Fatalf("%s: %v", name, err)
	}
	return string(text)
}

var functions = template.FuncMap{
	"header":     func() string { return header },
	"json":       style(optiontext.JSON),
	"goField":    style(optiontext.GoField),
	"goFunc":     style(optiontext.GoFunc),
	"python":     style(optiontext.Python),
	"typeScript": style(optiontext.TypeScript),
	"queues":     optiontext.Queues,
	"wrap":       wrap,
	"lowerFirst": func(text string) string { return strings.ToLower(text[:1]) + text[1:] },
	"upperFirst": func(text string) string { return strings.ToUpper(text[:1]) + text[1:] },
	"trimPrefix": func(prefix, text string) string { return strings.TrimPrefix(text, prefix) },
	"quoteAll":   quoteAll[string],
	"quoteKinds": quoteAll[protocol.QueueKind],
	"isNumber":   func(k config.Key) bool { return k.Kind == config.Number },
	"isFlag":     func(k config.Key) bool { return k.Kind == config.Flag },
	"queueKeys": func() []config.Key {
		keys := config.Keys()
		return keys[slices.IndexFunc(keys, func(k config.Key) bool { return k.Name == "queue_configs" })].Keys
	},
}

// styled is an option's name and description in one style.
type styled struct{ Name, Description string }

func style(s optiontext.Style) func(protocol.OptionDefinition) styled {
	return func(d protocol.OptionDefinition) styled { return styled{s.Name(d), s.Describe(d)} }
}

// commentLine matches the longest run of words that fits in 120 columns after an indentation and a comment marker.
var commentLine = regexp.MustCompile(`(.{1,110})(?: |$)`)

// wrap breaks text into lines, and starts each line except the first with prefix.
func wrap(prefix, text string) string {
	return strings.TrimSuffix(commentLine.ReplaceAllString(text, "${1}\n"+prefix), "\n"+prefix)
}

func quoteAll[T ~string](separator string, words []T) string {
	quoted := make([]string, len(words))
	for i, word := range words {
		quoted[i] = `"` + string(word) + `"`
	}
	return strings.Join(quoted, separator)
}
