package delivery

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

func TestDecideItem_RetriesWebhookForADay(t *testing.T) {
	const day = 24 * time.Hour
	webhook, limited := wire.Subscription{Name: "webhook:w"}, protocol.QueueOptions{MaxRetries: 5}
	for name, c := range map[string]struct {
		sub        wire.Subscription
		failingFor time.Duration // 0 for the first failure
		wantLimit  int
		wantJitter protocol.Jitter
	}{
		"first failure":        {webhook, 0, protocol.MaxMaxRetries, protocol.JitterEqual},
		"within the day":       {webhook, day - time.Second, protocol.MaxMaxRetries, protocol.JitterEqual},
		"after the day":        {webhook, day, 1, protocol.JitterEqual},
		"own jitter":           {wire.Subscription{Name: "webhook:w", BackoffJitter: protocol.JitterNone}, 0, protocol.MaxMaxRetries, ""},
		"own limit":            {wire.Subscription{Name: "webhook:w", QueueOptions: limited}, 2 * day, 5, ""},
		"limit of the queue":   {wire.Subscription{Name: "webhook:w", Stored: wire.StoredOptions{QueueOptions: limited, UpdatedAt: time.Unix(1, 0)}}, 0, 5, ""},
		"webhook of a route":   {wire.Subscription{Name: "webhook:w:run-1", Execution: "run-1"}, 0, protocol.MaxMaxRetries, protocol.JitterEqual},
		"route named webhook":  {wire.Subscription{Name: "webhook:run-1", Execution: "run-1"}, 0, protocol.DefaultMaxRetries, ""},
		"topic named webhook:": {wire.Subscription{Name: "webhook:w", Topic: "webhook:w"}, 0, protocol.DefaultMaxRetries, ""},
		"webhook of that topic": {
			wire.Subscription{Name: "webhook:w", Topic: "webhook:w", Group: "webhook:w"}, 0, protocol.MaxMaxRetries, protocol.JitterEqual,
		},
	} {
		t.Run(name, func(t *testing.T) {
			c.sub.Concurrency = 1
			f := newFixture(t, c.sub)
			e := f.Enqueue("q", 0, "m")
			if c.failingFor > 0 {
				e.SetFailures(&message.Meta{FirstFailure: f.Clock.Wall - int64(c.failingFor)})
			}
			f.reply(&f.dispatch()[0], protocol.Failed)
			d, _ := DeliveryOf(e)
			item := d.DecideItem()
			shardtest.Equal(t, "attempt limit", item.MaxRetries, c.wantLimit)
			shardtest.Equal(t, "jitter", item.BackoffJitter, c.wantJitter)

			d.Consumer = nil
			if c.wantJitter != "" {
				shardtest.Equal(t, "attempt limit after a failover", d.DecideItem().MaxRetries, c.wantLimit)
			}
		})
	}
}
