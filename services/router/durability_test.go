package router_test

import (
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router"
)

func TestReceipt_UnstoredTopicPublishHasNoDurability(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.router("a", nil)
	if ack, refused := f.publishTopic("t", nil); ack.Durability != protocol.DurabilityNone {
		t.Errorf("without subscribers: got %q (%v), want none", ack.Durability, refused)
	}
	f.subscriber("t", "t::observer:a", protocol.KindObserve)
	if ack, refused := f.publishTopic("t", nil); ack.Durability != protocol.DurabilityInterval {
		t.Errorf("with an observer: got %q (%v), want interval", ack.Durability, refused)
	}
}

// The fixture's NATS is a single server that syncs at an interval.
func TestReceipt_DescribesStorageInsteadOfOptions(t *testing.T) {
	t.Parallel()
	inMemory := func(o *router.Options) { o.InMemory = true }
	for name, c := range map[string]struct {
		first, restart func(*router.Options)
		want           string
	}{
		"replicas raised":        {nil, func(o *router.Options) { o.Replicas = 3 }, protocol.DurabilityInterval},
		"fsync declared wrongly": {nil, func(o *router.Options) { o.ExternalSyncAlways = true }, protocol.DurabilityInterval},
		"stream on disk":         {nil, inMemory, protocol.DurabilityInterval},
		"stream in memory":       {inMemory, nil, protocol.DurabilityMemory},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixtureAlone(t)
			f.must(f.router("a", c.first).Stop(f.guarded()))
			f.router("a", c.restart)
			if got := f.published("r").Durability; got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}
