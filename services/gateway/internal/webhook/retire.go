package webhook

import (
	"context"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// retireTimeout limits the request that ends the retention of a webhook's queue.
const retireTimeout = 10 * time.Second

// ownQueue returns the topic queue that only this webhook consumes. It returns "" if rec is nil, consumes a route, or has
// joined a consumer group that other workers may share.
func ownQueue(rec *record) string {
	if rec == nil || rec.Topic == "" || rec.Group != "" && rec.Group != defaultGroup(rec.Name) {
		return ""
	}
	name := scope.GroupName(rec.Topic, defaultGroup(rec.Name))
	if rec.ObserverID != "" {
		name = scope.ObserverName(rec.Topic, rec.ObserverID)
	}
	queue, _ := scope.Ledger{}.Format(name) // an invalid name has no queue
	return queue
}

// retire ends the retention of sub's own queue once sub has stopped, unless the webhook's next record uses the same queue. next
// is nil if the webhook was removed. Every gateway sends the request, which takes effect when the last one has unsubscribed.
func (d *Dispatcher) retire(ctx context.Context, sub *subscription, next *record) {
	if sub == nil {
		return
	}
	queue := ownQueue(sub.doc.Load())
	if queue == "" || queue == ownQueue(next) {
		return
	}
	d.wg.Go(func() {
		<-sub.done
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), retireTimeout)
		defer cancel()
		_, err := mesh.Call(ctx, d.nc, wire.OpObserverExpire, wire.ObserverExpireRequest{Queue: queue, Actor: "gateway"})
		if err != nil && protocol.CodeOf(err) != protocol.CodeNotFound {
			d.log.Warn("failed to expire the queue of a removed webhook; run `waybill observer expire`", "queue", queue, "error", err)
		}
	})
}
