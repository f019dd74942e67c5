package cli

import (
	"fmt"
	"testing"

	"github.com/alecthomas/kong"
	"github.com/google/go-cmp/cmp"
)

func TestOnlyNamedCommand_KeepsTheCommandAndGlobalFlags(t *testing.T) {
	t.Parallel()
	full := mustParser(t).Model
	for _, command := range full.Children {
		want := *full.Node
		want.Children = []*kong.Node{command}
		got := mustParser(t, onlyNamedCommand([]string{command.Name, "--help"})).Model.Node
		if diff := cmp.Diff(describeGrammar(t, &want), describeGrammar(t, got)); diff != "" {
			t.Errorf("%s (-want +got):\n%s", command.Name, diff)
		}
	}
}

func TestOnlyNamedCommand_KeepsAllCommandsForOtherArguments(t *testing.T) {
	t.Parallel()
	want := len(mustParser(t).Model.Children)
	for _, args := range [][]string{nil, {""}, {"--help"}, {"queu"}, {"Queue"}, {"--nats", "up", "queue", "ls"}, {"waybill", "up"}} {
		if got := len(mustParser(t, onlyNamedCommand(args)).Model.Children); got != want {
			t.Errorf("%q: got %d commands, want all %d", args, got, want)
		}
	}
}

// describeGrammar returns a line for each command, flag and argument of root.
func describeGrammar(t *testing.T, root *kong.Node) (lines []string) {
	t.Helper()
	err := kong.Visit(root, func(node kong.Visitable, next kong.Next) error {
		switch node := node.(type) {
		case *kong.Node:
			lines = append(lines, fmt.Sprintln(node.Path(), node.Help, node.Detail))
		case *kong.Value:
			lines = append(lines, fmt.Sprintln(node.Summary(), node.Help, node.Default, node.Enum, node.Tag.Envs))
		}
		return next(nil)
	})
	if err != nil {
		t.Fatal(err)
	}
	return lines
}
