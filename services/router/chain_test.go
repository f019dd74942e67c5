package router_test

import (
	"context"
	"log/slog"
	"strconv"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/drivertest/memory"
	"github.com/waybill-mq/waybill/services/router/broker/remote"
)

func (f *fixture) newChainClient() *client.Client {
	f.Helper()
	c, err := client.Connect(f.timeoutContext(), f.url)
	f.must(err)
	f.Cleanup(func() { f.must(c.Close(context.Background())) })
	return c
}

// chainTo returns 40 messages, which are enough to travel in frames.
func chainTo(to client.Destination) []client.Message {
	messages := make([]client.Message, 40)
	for i := range messages {
		messages[i] = client.Message{To: to, Group: "g", DedupID: strconv.Itoa(i)}
	}
	return messages
}

// wantChain publishes a chain, and compares the result.
func (f *fixture) wantChain(c *client.Client, name string, messages []client.Message, succeeded int, code protocol.Code) {
	f.Helper()
	if got, err := c.PublishChain(f.timeoutContext(), messages); got != succeeded || protocol.CodeOf(err) != code || (err == nil) != (code == "") {
		f.Errorf("%s: got %d and %v, want %d and %q", name, got, err, succeeded, code)
	}
}

// wantNoRefusals checks the counter on which an alert depends.
func (f *fixture) wantNoRefusals() {
	f.Helper()
	all, err := meshtest.Gather[wire.Stats](f.timeoutContext(), f.nc, wire.OpStats.Subject, protocol.Empty{}, 50*time.Millisecond)
	if err != nil || len(all) != 1 || all[0].Counters[ledger.Refused.String()] != 0 {
		f.Errorf("got %+v and %v, want one router without refused publishes", all, err)
	}
}

func TestPublishChain_StoresNothingAfterFailure(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", func(o *router.Options) { o.Shards, o.Limits.QueueBytes = 1, 1<<16 })
	c := f.newChainClient()
	for route, test := range map[string]struct {
		at    int
		spoil client.Message
		want  protocol.Code
	}{
		"first":      {0, client.Message{Headers: map[string]string{protocol.HeaderPriority: "256"}}, protocol.CodeInvalidArgs},
		"by-client":  {20, client.Message{Delay: -1}, protocol.CodeInvalidArgs},
		"by-ingress": {20, client.Message{Headers: map[string]string{protocol.HeaderPriority: "256"}}, protocol.CodeInvalidArgs},
		"by-shard":   {20, client.Message{Data: make([]byte, 1<<17)}, protocol.CodeQuotaExceeded},
	} {
		messages := chainTo(client.Queue("e1", route))
		test.spoil.To = messages[0].To
		messages[test.at], messages[test.at+1].DedupID = test.spoil, "0" // a duplicate must not restart the chain
		f.wantChain(c, route, messages, test.at, test.want)
		_, err := c.Publish(f.timeoutContext(), messages[0].To, nil) // it follows the whole chain
		f.must(err)
		if got := f.queue(route).Ready; got != int64(test.at)+1 {
			t.Errorf("%s: got %d messages, want %d", route, got, test.at+1)
		}
	}
	f.wantChain(c, "two destinations", append(chainTo(client.Topic("a")), chainTo(client.Topic("b"))...), 0, protocol.CodeInvalidArgs)
}

func TestPublishChain_ContinuesAfterMessagesThatStoreNothing(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", withOneShard)
	c, messages := f.newChainClient(), chainTo(client.Queue("e1", "r"))
	messages[5].DedupID, messages[10].UniqueKey, messages[11].UniqueKey = "0", "k", "k"
	f.wantChain(c, "queue", messages, len(messages), "")
	f.wantChain(c, "topic without subscribers", chainTo(client.Topic("t")), len(messages), "")
	if got := f.queue("r").Ready; got != int64(len(messages))-2 {
		t.Errorf("got %d messages, want %d", got, len(messages)-2)
	}
}

func TestPublishChain_IsUnsupportedOnRemoteBroker(t *testing.T) {
	t.Parallel()
	b := memory.NewBroker(0)
	t.Cleanup(b.Close)
	f := newFixture(t)
	f.configure(func(c *wire.StoredConfig) {
		c.Placement = wire.Placement{Adapter: "memory", Brokers: []wire.PlacedBroker{{ID: "memory", Name: "memory", State: wire.BrokerActive}}}
	})
	f.startRouter("a", func(o *router.Options) {
		o.Shards = 1
		o.NewBroker = func(p wire.PlacedBroker, log *slog.Logger) (broker.Remote, error) {
			d, err := memory.Adapter(b.NewLink()).New(driver.Config{ID: p.ID, Name: p.Name, Logger: log})
			if err != nil {
				return nil, err
			}
			return remote.New(d, log), nil
		}
	})
	c, messages := f.newChainClient(), chainTo(client.Queue("e1", "r"))
	f.wantChain(c, "new queue", messages, 0, protocol.CodeUnsupported)
	if receipt, err := c.PublishAs(f.timeoutContext(), "", messages[0]); err != nil || receipt.Duplicate || receipt.Broker != "memory" {
		t.Errorf("got %+v and %v, want a new message on the remote broker", receipt, err)
	}
	messages[1].Delay = time.Hour // the ledger would store it, but not its successor
	f.wantChain(c, "scheduled message", messages[1:], 0, protocol.CodeUnsupported)
	f.wantNoRefusals()
}

func TestPublishChain_IsUnsupportedBeforeFinalizing(t *testing.T) {
	t.Parallel()
	f := newFixtureWithoutSinks(t)
	js, err := jetstream.New(f.nc)
	f.must(err)
	record, err := layout.Open(f.timeoutContext(), js, layout.Options{})
	f.must(err)
	record.Level = format.Oldest
	f.must(layout.Write(f.timeoutContext(), js, record))
	f.startRouter("a", withOneShard)
	f.wantChain(f.newChainClient(), "level 6", chainTo(client.Queue("e1", "r")), 0, protocol.CodeUnsupported)
	f.wantNoRefusals()
}
