package shard

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

func TestTick_DeliversOnlyWithLease(t *testing.T) {
	t.Parallel()
	f := newFixture(t, nil)
	id, _ := f.publish(orders, "order")
	held := f.env.Leases
	f.run(func(*shard) {
		f.env.Leases = lease.NewManager(lease.Options{Conn: f.conn, Service: "router", Ledgers: 1})
	})
	deliveries := f.subscribe(orders)
	f.run(func(sh *shard) { sh.Tick(time.Now()) })
	f.wantCounts("without the lease", orders, counts{ready: 1, published: 1})

	f.run(func(*shard) { f.env.Leases = held })
	wantDelivery(t, f.receive(deliveries), id, "order")
}

// The retry service may hold earlier scheduled messages of the queue, which one that is due must not overtake.
func TestTick_HandsOverScheduledMessageThatIsAlreadyDue(t *testing.T) {
	t.Parallel()
	f := newFixture(t, nil)
	due, replies := time.Now().Add(time.Minute), f.newInbox()
	f.must(f.Submit(&publish.Request{
		Message: message.Message{ID: protocol.MessageID{1}, PublishedAt: time.Now().UnixNano()},
		Route:   &publish.Route{Queue: orders}, Reply: replies.Subject, Due: due.UnixNano(),
	}))
	f.receive(replies)

	f.must(f.Commit(meshtest.Context(t), func() error {
		f.env.HandoverTargets.retry.Store(1)
		f.env.HandoverTargets.dlq.Store(1)
		f.shard.Tick(due.Add(time.Second))
		return nil
	}))
	f.run(func(sh *shard) {
		q := sh.queues.Lookup(orders)
		shardtest.Equal(t, "ready", q.ReadyCount(), 0)
		shardtest.Equal(t, "in handover", q.InHandover(), 1)
	})
}
