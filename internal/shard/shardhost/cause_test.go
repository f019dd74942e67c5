package shardhost

import (
	"context"
	"fmt"
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestCauseOf_ReportsStopAsUnknownResult(t *testing.T) {
	if got := CauseOf(fmt.Errorf("request: %w", context.Canceled)); got.Code != protocol.CodeTimeout {
		t.Errorf("got %v, want TIMEOUT", got)
	}
}
