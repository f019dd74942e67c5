package cli

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestConfirm_InterruptDeclines(t *testing.T) {
	tty, _ := terminal(t)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if err := new(confirmFlag).confirm(&app{ctx: ctx, stdin: tty, stderr: tty}, deletion{action: "Delete"}); !errors.Is(err, errDeclined) {
		t.Errorf("got %v, want %v", err, errDeclined)
	}
}

func TestConfirm_WarnsIfDeletionIsNotLimitedToItsCount(t *testing.T) {
	var stderr strings.Builder
	d := deletion{
		action: "Delete",
		pin:    func() (int64, error) { return 0, protocol.Errorf(protocol.CodeUnsupported, "remote broker") },
		count:  func(context.Context) (int64, error) { return 10, nil },
	}
	const want = "Delete (currently 10 messages)? This includes any that arrive before you confirm, and cannot be undone."
	if got, _ := d.question(&app{ctx: t.Context(), stderr: &stderr}); got != want || stderr.String() != "warning: remote broker\n" {
		t.Errorf("got %q after %q, want %q after a warning with the cause", got, stderr.String(), want)
	}
}
