package triage

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestCauseOf_UsesFunctionAndIgnoresStack(t *testing.T) {
	const reason, plain = protocol.ReasonRejected, "HTTP 503 for order 17"
	stack := plain + clientwire.StackSeparator + "at send"
	long := func(id string) string {
		return message.Truncate("order "+id+strings.Repeat(" is not in the list", protocol.MaxErrorText), protocol.MaxErrorText)
	}
	for name, c := range map[string]struct {
		a, b CauseID
		same bool
	}{
		"two functions":                 {CauseOf(reason, plain, "f"), CauseOf(reason, plain, "g"), false},
		"a job with and without stack":  {CauseOf(reason, stack, "f"), CauseOf(reason, plain, "f"), true},
		"a message with and without it": {CauseOf(reason, stack, ""), CauseOf(reason, plain, ""), true},
		"truncated errors":              {CauseOf(reason, long("1"), "f"), CauseOf(reason, long("12345"), "f"), true},
	} {
		if (c.a == c.b) != c.same {
			t.Errorf("%s: got %v and %v, want equal = %t", name, c.a, c.b, c.same)
		}
	}
}

func TestNewCause_NamesFunction(t *testing.T) {
	l := protocol.DeadLetter{Reason: protocol.ReasonFailed, Function: "f", Error: "HTTP 503"}
	l.Cause = CauseOf(l.Reason, l.Error, l.Function).String()
	if got := NewCause(&l).Function; got != "f" {
		t.Errorf("got the function %q, want f", got)
	}
}
