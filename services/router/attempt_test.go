package router_test

import (
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestOutcome_EarlierAttemptIsSuperseded(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.router("a", nil)
	// A FIFO retry keeps its ledger key, so the two tokens differ only in the attempt.
	p := f.program(queueOf("r"), func(s *protocol.Subscription) { s.Type = protocol.TypeFIFO })
	f.published("r")
	first := p.next()
	p.end(first, protocol.Failed)
	second := p.next()
	p.end(first, protocol.Acknowledged)
	p.end(second, protocol.Rejected)
	if got := f.empty("r").Counters; got[protocol.CountAcknowledged] != 0 || got[protocol.CountRejected] != 1 {
		t.Errorf("counters = %v, want 0 acknowledged and 1 rejected", got)
	}
}
