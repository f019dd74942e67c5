package delivery

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue/concurrency"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

// shareLimit gives the stage of newStageFixture a shared limit. It returns a function that counts the permits in the
// shard's reports.
func (f *fixture) shareLimit() (permits func() int) {
	held := 0
	f.Queues.Tracker = &f.tracker
	f.Queues.Concurrency = concurrency.Holder{
		Clock: &f.Clock, Lease: &f.Fake.Shard, HasCounted: func(string) bool { return true },
		Send: func(r concurrency.Report) {
			for _, u := range r.Groups {
				held += u.Change
			}
		},
	}
	f.Queues.Concurrency.Handle(&concurrency.Grant{Key: "*/shop.pay", Session: concurrency.Stamp{Epoch: 1}})
	f.Queues.Stages.Replace(wire.Declarations{"*/shop.pay": {Applied: protocol.QueueOptions{QueueConcurrency: 5}}})
	f.Queues.ShareConcurrency()
	return func() int {
		f.Queues.Concurrency.Flush()
		return held
	}
}

func TestPermit_IsHeldUntilHandlerStops(t *testing.T) {
	for name, end := range map[string]func(*fixture, *broker.Entry, *nats.Msg){
		"cancellation":       func(f *fixture, e *broker.Entry, _ *nats.Msg) { f.tracker.Watch("run-1"); f.tracker.Cancel(e) },
		"purge":              func(f *fixture, e *broker.Entry, _ *nats.Msg) { f.tracker.Discard(e); f.tracker.Watch("run-1") },
		"loss on the broker": func(f *fixture, e *broker.Entry, _ *nats.Msg) { f.tracker.Drop(e) },
		"timeout":            func(f *fixture, _ *broker.Entry, sent *nats.Msg) { f.reply(sent, protocol.SignalOverdue) },
	} {
		f, e, sent := newStageFixture(t, time.Second)
		permits := f.shareLimit()
		shardtest.Equal(t, name+": permits of the running handler", permits(), 1)
		end(f, e, sent)
		shardtest.Equal(t, name+": permits afterwards", permits(), 1)
		f.reply(sent, protocol.Revoked)
		f.reportAfter(t, time.Minute)
		f.reportAfter(t, time.Second)
		shardtest.Equal(t, name+": permits after the handler", permits(), 0)
	}
}

func TestInventory_IdentifiesOnlyResumedHandlers(t *testing.T) {
	for _, hasMessage := range []bool{true, false} {
		f, e, sent := newStageFixture(t, 0)
		if !hasMessage { // as on a remote broker
			f.tracker.Drop(e)
			f.tracker.Strays = Strays{}
		}
		f.Queues.RegistryLoaded = true
		f.inventory.Begin()
		f.inventory.Tick()
		shardtest.Equal(t, "before the report", f.inventory.HasIdentified("shop"), false)
		f.reportAfter(t, time.Second, sent.Reply)
		f.Advance(time.Second)
		f.inventory.Tick()
		shardtest.Equal(t, "while the handler runs", f.inventory.HasIdentified("shop"), hasMessage)
		f.reply(sent, protocol.Revoked)
		shardtest.Equal(t, "after the handler", f.inventory.HasIdentified("shop"), true)
	}
}
