package client

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestOutcomeOf_AddsCausesAndPanicStack(t *testing.T) {
	cause := &fs.PathError{Op: "open", Path: "a", Err: fs.ErrNotExist}
	for _, c := range []struct {
		err         error
		text, stack string
	}{
		{Reject(errors.New("plain")), "plain", ""},
		{
			Reject(fmt.Errorf("load: %w", cause)), "load: open a: file does not exist",
			"*fmt.wrapError: load\ncaused by *fs.PathError: open a\ncaused by *errors.errorString: file does not exist",
		},
		{errors.Join(errors.New("first"), cause), "first\nopen a: file does not exist", "\n  caused by *fs.PathError: open a"},
		{callRecovering(func() error { panic("no card") }), "panic: no card", "failure_test.go"},
	} {
		text, stack, _ := strings.Cut(withStack(c.err.Error(), c.err), clientwire.StackSeparator)
		if text != c.text || !strings.Contains(stack, c.stack) || (stack == "") != (c.stack == "") {
			t.Errorf("got %q with the stack %q, want %q with %q", text, stack, c.text, c.stack)
		}
	}
	for _, size := range []int{4000, 4090, 5000} {
		err := fmt.Errorf("%s: %w", strings.Repeat("ä", size), cause)
		if got := outcomeOf(t.Context(), err).text; len(got) > protocol.MaxErrorText || !utf8.ValidString(got) {
			t.Errorf("got %d bytes, want at most %d of valid UTF-8", len(got), protocol.MaxErrorText)
		}
	}
}
