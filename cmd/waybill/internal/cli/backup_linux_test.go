package cli

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestBackup_RefusesTerminal(t *testing.T) {
	tty, _ := terminal(t)
	a := &app{ctx: t.Context(), stdin: tty, stdout: tty, stderr: tty, flags: &globals{}}
	for stream, run := range map[string]func(*app) error{"stdout": (&backupCmd{File: "-"}).Run, "stdin": (&restoreCmd{File: "-"}).Run} {
		if err := run(a); protocol.CodeOf(err) != protocol.CodeInvalidArgs || !strings.Contains(err.Error(), stream+" is a terminal") {
			t.Errorf("got %v, want INVALID_ARGS because %s is a terminal", err, stream)
		}
	}
}
