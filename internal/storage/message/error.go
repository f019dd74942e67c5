package message

import (
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// errorMark ends an error text whose cause depends on the message's function and not on the stack. An error without it
// keeps the cause id that 0.2.0 derives, which stored tasks may select. The mark and the stack are parts of Meta.Error,
// so that every ledger and broker keeps them.
const errorMark = "\n--- end ---"

// SplitError returns the error and the stack in the value of a Meta.Error.
func SplitError(text string) (summary, stack string) {
	summary, stack, _ = strings.Cut(strings.TrimSuffix(text, errorMark), clientwire.StackSeparator)
	return summary, stack
}

// MarkError returns text with the mark that IsErrorMarked detects, within protocol.MaxErrorText.
func MarkError(text string) string {
	return Truncate(strings.TrimSuffix(text, errorMark), protocol.MaxErrorText-len(errorMark)) + errorMark
}

// IsErrorMarked reports whether text is a result of MarkError.
func IsErrorMarked(text string) bool { return strings.HasSuffix(text, errorMark) }
