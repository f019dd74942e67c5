package cli

import (
	"context"
	"errors"
	"testing"
	"time"
)

func TestConfirm_InterruptDeclines(t *testing.T) {
	tty, _ := terminal(t)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if err := new(confirmFlag).confirm(&app{ctx: ctx, stdin: tty, stderr: tty}, deletion{action: "Delete"}); !errors.Is(err, errDeclined) {
		t.Errorf("got %v, want %v", err, errDeclined)
	}
}
