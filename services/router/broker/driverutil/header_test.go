package driverutil

import (
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestIsPublisherHeader_DropsExternalCompletionHeaders(t *testing.T) {
	for _, name := range []string{protocol.HeaderCompletedExecution, protocol.HeaderExecutionOutcome, clientwire.HeaderSkipped} {
		for _, own := range []bool{false, true} {
			if got := IsPublisherHeader(name, "x", own); got != own {
				t.Errorf("%s of a message with own %v: got %v, want %v", name, own, got, own)
			}
		}
	}
}
