package cli

import (
	"log/slog"
	"strings"
	"testing"
)

func TestConsoleHandler_LabelsWarningOnce(t *testing.T) {
	var out strings.Builder
	log := slog.New(consoleHandler{a: &app{stderr: &out}})
	log.Warn("router warning", "warning", "slow")
	log.Warn("registry warning", "queue", "mail", "warning", "no effect")
	if want := "router warning: slow\nregistry warning: no effect; queue: mail\n"; out.String() != want {
		t.Errorf("got %q, want %q", out.String(), want)
	}
}
