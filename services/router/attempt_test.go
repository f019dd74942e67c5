package router_test

import (
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestOutcome_EarlierAttemptIsSuperseded(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", nil)
	// A FIFO retry keeps its ledger key, so the two tokens differ only in the attempt.
	p := f.startWorker(queueOf("r"), func(s *protocol.Subscription) { s.Type = protocol.TypeFIFO })
	f.mustPublish("r")
	first := p.next()
	p.reply(first, protocol.Failed)
	second := p.next()
	p.reply(first, protocol.Acknowledged)
	p.reply(second, protocol.Rejected)
	if got := f.awaitEmpty("r").Counters; got[protocol.CountAcknowledged] != 0 || got[protocol.CountRejected] != 1 {
		t.Errorf("counters = %v, want 0 acknowledged and 1 rejected", got)
	}
}
