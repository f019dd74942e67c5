package router_test

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// minimalBroker accepts publishes and supports no optional feature.
type minimalBroker struct{ broker.Remote }

func (minimalBroker) Info() driver.Info {
	return driver.Info{ID: "minimal", Capabilities: driver.Capabilities{Delay: driver.DelayNone}, Defaults: driver.Defaults{MaxRetries: protocol.DefaultMaxRetries, Concurrency: protocol.DefaultConcurrency}}
}
func (minimalBroker) Health() driver.Health     { return driver.Health{} }
func (minimalBroker) ValidateName(string) error { return nil }
func (minimalBroker) Durability(string) string  { return protocol.DurabilityFsync }

func (minimalBroker) CheckAccess(context.Context, string) error { return nil }
func (minimalBroker) Open(context.Context) error                { return nil }
func (minimalBroker) Close(context.Context) error               { return nil }
func (b minimalBroker) Attach(_ *ledger.Ledger, shard broker.Shard) broker.RemoteStore {
	return &minimalStore{shard: shard, info: b.Info(), queues: make(map[string][]int64)}
}

// Depth reports one delayed message in every queue.
func (minimalBroker) Depth(context.Context, string, []int64) (driver.Depth, error) {
	return driver.Depth{Delayed: 1}, nil
}

func (minimalBroker) VisitDeadLetters(context.Context, string, driver.Visit) (driver.VisitResult, error) {
	panic("minimalBroker has no DLQ")
}

func (minimalBroker) PurgeDelayed(context.Context, string, []int64, func(driver.CopyID)) (int64, error) {
	return 0, errors.ErrUnsupported
}

type minimalStore struct {
	broker.RemoteStore
	shard  broker.Shard
	info   driver.Info
	queues map[string][]int64
}

func (s *minimalStore) Publish(p broker.Publish) error {
	s.queues[p.Queue] = nil
	if p.Done != nil {
		s.shard.Post(func() { p.Done(nil) })
		return nil
	}
	s.shard.Post(func() { s.shard.Stored(p.Tag, broker.Receipt{ID: p.Message.ID}) })
	return nil
}

func (s *minimalStore) Demand(string, broker.Demand)                   {}
func (s *minimalStore) Message(*broker.Entry) *broker.Message          { return nil }
func (s *minimalStore) Load([]*broker.Entry)                           {}
func (s *minimalStore) Meta(*broker.Entry) broker.Meta                 { return broker.Meta{} }
func (s *minimalStore) Settle(*broker.Entry, broker.Counter)           {}
func (s *minimalStore) SettleSync(*broker.Entry, broker.Counter)       {}
func (s *minimalStore) Return(*broker.Entry, broker.Meta) bool         { return false }
func (s *minimalStore) Retry(*broker.Entry, broker.Meta) bool          { return false }
func (s *minimalStore) Transfer(*broker.Entry, func(func()) bool) bool { return false }
func (s *minimalStore) MaxPriority(string) (uint8, bool)               { return 0, true }
func (s *minimalStore) IsDuplicate(broker.Publish) bool                { return false }
func (s *minimalStore) Close()                                         {}
func (s *minimalStore) Requeue(*broker.Entry)                          {}
func (s *minimalStore) Segment(*broker.Entry) ledger.Key               { return 0 }
func (s *minimalStore) Entry(ledger.Key) *broker.Entry                 { return nil }
func (s *minimalStore) Entries() iter.Seq[*broker.Entry]               { return func(func(*broker.Entry) bool) {} }
func (s *minimalStore) EntriesOf(string) []*broker.Entry               { return nil }
func (s *minimalStore) LiveCount(string) int                           { return 0 }
func (s *minimalStore) Queues() iter.Seq2[string, []int64]             { return maps.All(s.queues) }
func (s *minimalStore) HasQueue(queue string) bool                     { _, has := s.queues[queue]; return has }
func (s *minimalStore) InTransit(string) int                           { return 0 }
func (s *minimalStore) Pause(_ string, done func(bool))                { done(true) }
func (s *minimalStore) Bind(_, _ string, done func())                  { done() }
func (s *minimalStore) Unbind(_, _ string)                             {}
func (s *minimalStore) Activity(string) broker.Activity                { return broker.Activity{} }
func (s *minimalStore) ClearTransit(string)                            {}
func (s *minimalStore) SetSpillError(string, error)                    {}
func (s *minimalStore) DeleteQueue(queue string)                       { delete(s.queues, queue) }
func (s *minimalStore) DeadLetter(*broker.Entry, broker.Meta) bool     { return false }

// An unsupported feature that would change how a message is handled is refused with an error that
// names the broker and a remedy. An unsupported tuning option causes only a warning.
func TestCapabilities_UnsupportedFeaturesAreRefused(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.configure(func(c *wire.StoredConfig) {
		c.Placement = wire.Placement{Adapter: "minimal", Brokers: []wire.PlacedBroker{{ID: "minimal", Name: "minimal", State: wire.BrokerActive}}}
	})
	f.startRouter("a", func(o *router.Options) {
		o.Shards = 1
		o.NewBroker = func(wire.PlacedBroker, *slog.Logger) (broker.Remote, error) { return minimalBroker{}, nil }
	})
	refused := func(what string, err error) {
		t.Helper()
		if protocol.CodeOf(err) != protocol.CodeUnsupported || !strings.Contains(err.Error(), "minimal") || !strings.Contains(err.Error(), ": ") {
			t.Errorf("%s: %v", what, err)
		}
	}
	publish := func(header ...string) error {
		m := &nats.Msg{Subject: clientwire.PublishQueueSubject("run", "r"), Header: nats.Header{}}
		for i := 0; i < len(header); i += 2 {
			m.Header.Set(header[i], header[i+1])
		}
		reply, err := f.nc.RequestMsgWithContext(f.timeoutContext(), m)
		f.must(err)
		if e := protocol.ParseErrorBody(reply.Data); e != nil {
			return e
		}
		return nil
	}
	f.await("a publish", func() bool { return publish() == nil })
	refused("relative delay", publish(protocol.HeaderDelayMs, "1000"))
	refused("delivery time", publish(protocol.HeaderDeliverAt, time.Now().Add(time.Hour).Format(time.RFC3339)))
	refused("deduplication id", publish(protocol.HeaderDedup, "once"))

	shard := wire.SubjectRouterShard + shardmap.Name("router", 0) + "."
	grant := func(sub wire.Subscription) ([]string, error) {
		sub.Queue = "/queue/run/r"
		granted, err := mesh.Request[wire.ValidateReply](f.timeoutContext(), f.nc, shard+wire.VerbValidate, wire.ValidateRequest{Subscriptions: []wire.Subscription{sub}})
		return granted.Warnings, err
	}
	plain := wire.Subscription{}
	for what, change := range map[string]func(*wire.Subscription){
		"fifo":    func(s *wire.Subscription) { s.Type = protocol.TypeFIFO },
		"retries": func(s *wire.Subscription) { s.MaxRetries = 3 },
		"backoff": func(s *wire.Subscription) { s.BackoffMs++ },
		"delay":   func(s *wire.Subscription) { s.DelayMs = protocol.Some[int64](1) },
	} {
		sub := plain
		change(&sub)
		_, err := grant(sub)
		refused(what, err)
	}
	if warnings, err := grant(plain); err != nil || len(warnings) > 0 {
		t.Errorf("plain subscription: got %v, %v, want no warning or error", warnings, err)
	}
	urgent := plain
	urgent.MaxPriority = 5
	if warnings, err := grant(urgent); err != nil || len(warnings) != 1 || !strings.Contains(warnings[0], "max_priority 5") {
		t.Errorf("max_priority: got %v, %v, want one warning", warnings, err)
	}

	_, err := mesh.Request[protocol.Empty](f.timeoutContext(), f.nc, shard+wire.VerbDelayedPurge, wire.QueuesRequest{Queue: "/queue/run/r"})
	refused("purge of delayed messages", err)
	search := wire.DLQSearchRequest{Selector: wire.DLQSelector{Queue: "/queue/run/r"}, Limit: 1, Direct: true}
	page, err := mesh.Request[triage.Page](f.timeoutContext(), f.nc, shard+shardhost.VerbDLQSearch, search)
	if err != nil || page.Unsupported == nil {
		t.Errorf("listing the queue's dead letters: got %+v, %v, want the reason why it has none", page, err)
	}
	search.Selector.Queue = ""
	page, err = mesh.Request[triage.Page](f.timeoutContext(), f.nc, shard+shardhost.VerbDLQSearch, search)
	if err != nil || page.Total != 0 {
		t.Errorf("listing all dead letters: got %+v, %v, want an empty page", page, err)
	}
	waiting, err := mesh.Request[wire.BrokerDelayedReply](f.timeoutContext(), f.nc, shard+wire.VerbDelayedCount, wire.QueuesRequest{})
	if err != nil || waiting.Count != 1 || waiting.Unpurgeable != 1 {
		t.Errorf("counting delayed messages: got %+v, %v, want 1 that cannot be purged", waiting, err)
	}
}

func (s *minimalStore) Delays(string) []int64 { return nil }

func (*minimalStore) IsIdle() bool { return true }

func (s *minimalStore) CheckSupport(p broker.Publish) error {
	return broker.CheckSupport(s.info, p.RequiredFeatures()...)
}
