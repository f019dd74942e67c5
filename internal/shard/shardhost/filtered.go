package shardhost

import (
	"context"
	"slices"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// filteredSubscriptions returns the subscriptions whose filters excluded a topic message. Filtering
// is not recorded at publish time, so it re-evaluates the filters of the subscriptions that have
// been registered unchanged since before the publish. It returns nil if the registry is
// unavailable.
func filteredSubscriptions(ctx context.Context, conn *nats.Conn, found []*ledger.EntryHistory) []wire.FilteredSubscription {
	reached, topic := map[string]bool{}, ""
	for _, t := range found {
		reached[t.Meta.Queue] = true
		if name, ok := scope.ParseSubscriber(t.Meta.Queue); ok {
			topic = name.Topic
		}
	}
	if topic == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	message := found[0].Message
	var document filter.Document
	payload := document.Input(message.Body)
	var out []wire.FilteredSubscription
	wanted := map[string]bool{} // queues with a subscription that matches the message
	for offset := 0; ; {
		page, err := mesh.Call(ctx, conn, wire.OpSubscription, wire.SubscriptionsRequest{Topic: topic, Offset: offset})
		if err != nil {
			return nil
		}
		for i := range page.Subscriptions {
			s := &page.Subscriptions[i]
			f, err := filter.Compile(s.Filters)
			switch {
			case reached[s.Queue] || s.Since.UnixNano() > message.PublishedAt:
			case len(s.Filters) == 0, err != nil, f.Match(payload):
				wanted[s.Queue] = true
			default:
				out = append(out, wire.FilteredSubscription{Queue: s.Queue, Subscription: s.ID, Worker: s.WorkerName, WorkerID: s.Worker, Filters: s.Filters})
			}
		}
		if offset += len(page.Subscriptions); !page.More || len(page.Subscriptions) == 0 {
			return slices.DeleteFunc(out, func(s wire.FilteredSubscription) bool { return wanted[s.Queue] })
		}
	}
}
