package message

import (
	"strings"

	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// SplitError returns the error and the stack in the value of a Meta.Error.
func SplitError(text string) (summary, stack string) {
	summary, stack, _ = strings.Cut(text, clientwire.StackSeparator)
	return summary, stack
}
