package cli

import (
	"encoding/json"
	"errors"
	"log/slog"
	"strings"
	"testing"
)

const hostileText = "ä\x1b[2J\u009b2J\r\x7f\u202eb"

func hasUnprintable(s string) bool { return printable(s) != s }

func TestTerminalFilter_ReplacesControlCharactersAcrossWrites(t *testing.T) {
	for split := range len(hostileText) {
		var out strings.Builder
		f := &terminalFilter{tty: &out}
		_, _ = f.Write([]byte(hostileText[:split]))
		_, _ = f.Write([]byte(hostileText[split:]))
		if got, want := out.String(), printable(hostileText); got != want {
			t.Errorf("split at %d: got %q, want %q", split, got, want)
		}
	}
}

func TestJSON_EscapesControlCharactersWithoutLoss(t *testing.T) {
	raw, _ := json.Marshal(hostileText)
	var out strings.Builder
	var got []string
	err := errors.Join(newJSONEncoder(&out).Encode([]any{hostileText, json.RawMessage(raw)}), json.Unmarshal([]byte(out.String()), &got))
	if err != nil || hasUnprintable(out.String()) || got[0] != hostileText || got[1] != hostileText {
		t.Errorf("got %q and the error %v, want %q twice with escapes", out.String(), err, hostileText)
	}
}

func TestLog_ReplacesControlCharactersOnTerminal(t *testing.T) {
	var out strings.Builder
	a := &app{stderr: &terminalFilter{tty: &out}}
	a.log(slog.LevelInfo).Info(hostileText, "name", hostileText, "error", errors.New(hostileText))
	if got := out.String(); strings.Count(got, printable(hostileText)) != 3 {
		t.Errorf("got %q, want %q three times", got, printable(hostileText))
	}
}
