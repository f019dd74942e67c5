package triage

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestCauseOf_UsesFunctionAndIgnoresStackOfMarkedError(t *testing.T) {
	const reason, plain = protocol.ReasonRejected, "HTTP 503 for order 17"
	stack := plain + clientwire.StackSeparator + "at send"
	long := func(id string) string {
		return message.MarkError("order " + id + strings.Repeat(" is not in the list", protocol.MaxErrorText))
	}
	for name, c := range map[string]struct {
		a, b CauseID
		same bool
	}{
		"two functions":                 {CauseOf(reason, message.MarkError(plain), "f"), CauseOf(reason, message.MarkError(plain), "g"), false},
		"a job with and without stack":  {CauseOf(reason, message.MarkError(stack), "f"), CauseOf(reason, message.MarkError(plain), "f"), true},
		"a message with and without it": {CauseOf(reason, message.MarkError(stack), ""), CauseOf(reason, plain, ""), true},
		"truncated errors":              {CauseOf(reason, long("1"), "f"), CauseOf(reason, long("12345"), "f"), true},
		"a job that 0.2.0 has stored":   {CauseOf(reason, plain, "f"), 0x6d10ee7ef918, true},
	} {
		if (c.a == c.b) != c.same {
			t.Errorf("%s: got %v and %v, want equal = %t", name, c.a, c.b, c.same)
		}
	}
}

func TestStoredError_RestoresExportedError(t *testing.T) {
	stack := "HTTP 503" + clientwire.StackSeparator + "at send"
	for _, stored := range []string{"HTTP 503", stack, message.MarkError("HTTP 503"), message.MarkError(stack)} {
		l := protocol.DeadLetter{Reason: protocol.ReasonFailed, Function: "f", Cause: CauseOf(protocol.ReasonFailed, stored, "f").String()}
		l.Error, l.Stack = message.SplitError(stored)
		if got, want := NewCause(&l).Function == "f", message.IsErrorMarked(stored); got != want {
			t.Errorf("%q: got a cause with a function = %t, want %t", stored, got, want)
		}
		JoinStack(&l)
		if got := StoredError(l, "f"); got != stored {
			t.Errorf("got %q, want %q", got, stored)
		}
	}
}
