package router_test

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestOutcome_EarlierAttemptIsSuperseded(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", nil)
	// A FIFO message is retried in place and keeps its storage key, so the tokens of the two
	// deliveries differ only in the attempt number.
	p := f.startWorker(queueOf("r"), func(s *wire.Subscription) { s.Type = protocol.TypeFIFO })
	f.mustPublish("r")
	first := p.next()
	p.reply(first, protocol.Failed)
	second := p.next()
	p.reply(first, protocol.Acknowledged)
	p.reply(second, protocol.Rejected)
	if got := f.awaitEmpty("r").Counters; got[wire.CountAcknowledged] != 0 || got[wire.CountRejected] != 1 {
		t.Errorf("counters = %v, want 0 acknowledged and 1 rejected", got)
	}
}
