package router_test

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router"
)

func TestReceipt_UnstoredTopicPublishHasNoDurability(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", nil)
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
		"fsync declared wrongly": {nil, func(o *router.Options) { o.ExternalSyncAlways = true }, protocol.DurabilityInterval},
		"stream on disk":         {nil, inMemory, protocol.DurabilityInterval},
		"stream in memory":       {inMemory, nil, protocol.DurabilityMemory},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixtureWithoutSinks(t)
			f.must(f.startRouter("a", c.first).Stop(f.timeoutContext()))
			f.startRouter("a", c.restart)
			if got := f.mustPublish("r").Durability; got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

func TestStart_MeasuresStorageBeforeShardsAcceptPublishes(t *testing.T) {
	t.Parallel()
	f := newFixtureWithoutSinks(t)
	inbox := nats.NewInbox()
	replies, err := f.nc.SubscribeSync(inbox + ".>")
	f.must(err)
	publish := sync.OnceFunc(func() {
		stamp := clientwire.PublishStamp{Producer: inbox, ExpiresMs: time.Now().Add(clientwire.PublishTTL).UnixMilli()}
		subject := clientwire.ShardSubject(0, clientwire.PublishQueueSubject("e1", "r"))
		f.check(f.nc.PublishRequest(subject, string(stamp.AppendReply(nil))+"1", nil))
		if m, err := replies.NextMsgWithContext(f.timeoutContext()); err == nil {
			t.Errorf("got %s before the first measurement, want no responders", m.Data)
		} else if !errors.Is(err, nats.ErrNoResponders) {
			t.Error(err)
		}
	})
	f.startRouter("a", func(o *router.Options) {
		o.Shards = 1
		o.Space = func() (wire.DiskSpace, error) {
			publish()
			return wire.DiskSpace{Free: 1 << 30, Total: 1 << 30}, nil
		}
	})
}
