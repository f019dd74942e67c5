package cli

import (
	"slices"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
	"github.com/google/go-cmp/cmp"
)

func TestExamples_ParseAndCoverEveryCommand(t *testing.T) {
	t.Parallel()
	missing := map[string]bool{}
	for _, command := range mustParser(t).Model.Leaves(true) {
		missing[pathOf(command)] = true
	}
	for path, text := range examples {
		if !missing[path] {
			t.Errorf("examples exist for unknown command %q", path)
		}
		delete(missing, path)
		for line := range strings.Lines(text) {
			args := words(line)
			context, err := mustParser(t, onlyNamedCommand(args)).Parse(args)
			if err != nil {
				t.Errorf("%s: %v (%q)", strings.TrimSpace(line), err, args)
				continue
			}
			if got := pathOf(context.Selected()); got != path {
				t.Errorf("example %s: want command %q, got %q", line, path, got)
			}
		}
	}
	for path := range missing {
		t.Errorf("%q has no example: add one to help.go", path)
	}
}

func TestHelp_EveryCommandHasOneShortLine(t *testing.T) {
	const width, padding = 80, 6
	var visit func(parent *kong.Node)
	visit = func(parent *kong.Node) {
		longest := 0
		for _, command := range parent.Children {
			longest = max(longest, len(pathOf(command)))
		}
		for _, command := range parent.Children {
			if limit := width - padding - longest; len(command.Help) > limit || !strings.HasSuffix(command.Help, ".") || strings.Contains(command.Help, ". ") {
				t.Errorf("%s: got summary %q, want one sentence of at most %d characters", pathOf(command), command.Help, limit)
			}
			if group := command.ClosestGroup(); group == nil || !slices.Contains(commandGroups, *group) {
				t.Errorf("%s: got group %v, want one of commandGroups", pathOf(command), group)
			}
			visit(command)
		}
	}
	visit(mustParser(t).Model.Node)
}

func mustParser(t *testing.T, options ...kong.Option) *kong.Kong {
	t.Helper()
	parser, err := newParser(&commands{}, "v1.2.3", append(options, kong.Exit(func(int) {}))...)
	if err != nil {
		t.Fatal(err)
	}
	return parser
}

// words extracts the waybill arguments from a shell line, ignoring any text before the command and
// any redirection.
func words(line string) (args []string) {
	_, line, _ = strings.Cut(strings.TrimSpace(line), "waybill ")
	line, _, _ = strings.Cut(line, " > ")
	line = strings.TrimSuffix(line, ")")
	for i, part := range strings.Split(line, "'") {
		if quoted := i%2 == 1; quoted {
			args = append(args, part)
		} else {
			args = append(args, strings.Fields(part)...)
		}
	}
	return args
}

func TestWords_SplitsShellLine(t *testing.T) {
	for line, want := range map[string][]string{
		`waybill pub topic t '{"a": 1}'`:               {"pub", "topic", "t", `{"a": 1}`},
		"echo hello | waybill pub queue e r -":         {"pub", "queue", "e", "r", "-"},
		"source <(waybill --completion bash)":          {"--completion", "bash"},
		"waybill --completion fish > ~/waybill.fish":   {"--completion", "fish"},
		"waybill work e r --exec './do it' --count 1 ": {"work", "e", "r", "--exec", "./do it", "--count", "1"},
	} {
		if diff := cmp.Diff(want, words(line)); diff != "" {
			t.Errorf("%s: %s", line, diff)
		}
	}
}

func TestCommands_StayFewAndConsistent(t *testing.T) {
	root := mustParser(t).Model
	if n := len(root.Children); n > 25 {
		t.Errorf("got %d top-level commands, want at most 25", n)
	}
	isSwitch := map[string]bool{}
	for _, command := range root.Leaves(true) {
		for _, f := range command.Flags {
			if strings.HasSuffix(f.Name, "-ms") || len(f.Aliases) > 0 {
				t.Errorf("%s --%s: want a duration instead of milliseconds, and no alias", pathOf(command), f.Name)
			}
			if other, seen := isSwitch[f.Name]; seen && other != f.IsBool() {
				t.Errorf("%s --%s: the flag takes a value in only some commands", pathOf(command), f.Name)
			}
			isSwitch[f.Name] = f.IsBool()
		}
	}
}

func TestOptionFlags_KeepReleasedNames(t *testing.T) {
	const released = "type group-field serial on-dead-letter max-priority priority-field once-field queue-concurrency " +
		"group-concurrency rate-limit group-rate-limit backpressure max-failed delay timeout max-retries backoff backoff-type " +
		"backoff-max backoff-jitter incompatible-grace result-ttl result-max-bytes retention"
	commands := mustParser(t).Model.Leaves(true)
	for _, path := range []string{"work", "observe", "queue define", "webhook add"} {
		command := commands[slices.IndexFunc(commands, func(c *kong.Node) bool { return pathOf(c) == path })]
		for name := range strings.FieldsSeq(released) {
			if !slices.ContainsFunc(command.Flags, func(f *kong.Flag) bool { return f.Name == name && f.Group.Key == optionsGroup }) {
				t.Errorf("%s: got no queue option --%s, want one", path, name)
			}
		}
	}
}
