package cli

import (
	"errors"
	"strings"
	"testing"
)

// Workers and other users choose much of the text that an admin's terminal shows.
func TestOutput_ReplacesControlCharacters(t *testing.T) {
	const hostile = "a\x1b[2J\u009b2J\r\u202eb"
	for name, write := range map[string]func(a *app){
		"line": func(a *app) { a.printf("%s", hostile) },
		"hint": func(a *app) { a.hintf("%v", errors.New(hostile)) },
		"table": func(a *app) {
			g := newGrid("NAME")
			g.row(hostile)
			g.write(a.stdout)
		},
	} {
		var out strings.Builder
		write(&app{stdout: &out, stderr: &out, flags: &globals{}})
		if got := out.String(); got == "" || strings.ContainsAny(got, "\x1b\u009b\r\u202e") {
			t.Errorf("%s: got %q, want text without control characters", name, got)
		}
	}
}

func TestGrid_KeepsEachRowOnOneLine(t *testing.T) {
	var out strings.Builder
	g := newGrid("NAME")
	g.row("real\nforged")
	g.write(&out)
	if got, want := out.String(), "NAME\nreal forged\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
