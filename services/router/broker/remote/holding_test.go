package remote

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// exactDelays is a queue that has one holding queue for each delay.
type exactDelays struct{ driver.Queue }

func (exactDelays) HoldingDelay(meta *message.Meta, _ time.Time) int64 {
	return time.Duration(meta.Due - meta.LastFailure).Milliseconds()
}

func TestHoldingDelay_BoundsHoldingQueues(t *testing.T) {
	t.Parallel()
	p := &queueState{handle: exactDelays{}, holding: map[int64]struct{}{}}
	delay := func(ms int64) int64 {
		got := p.holdingDelay(&message.Meta{LastFailure: 1, Due: 1 + ms*int64(time.Millisecond)}, time.Time{})
		p.holding[got] = struct{}{}
		return got
	}
	delay(1001)
	for ms := time.Hour.Milliseconds(); ms > 0; ms -= 1 + ms/500 {
		if got := delay(ms); got < ms || got > ms+ms/4 {
			t.Fatalf("holding delay for %d ms: got %d, want at most 25%% more", ms, got)
		}
	}
	if got, limit := len(p.holding), maxExactDelays+83; got > limit {
		t.Errorf("got %d holding queues, want at most %d", got, limit)
	}
	if got := delay(1001); got != 1001 {
		t.Errorf("delay that has a holding queue: got %d, want 1001", got)
	}
}
