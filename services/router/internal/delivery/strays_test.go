package delivery

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

const stageQueue = "/queue/run-1/shop.pay"

// newStageFixture returns a shard whose worker has received one message of the execution run-1, with a timeout of a minute.
func newStageFixture(t *testing.T, grace time.Duration) (*fixture, *broker.Entry, *nats.Msg) {
	t.Helper()
	f := newFixture(t, wire.Subscription{})
	f.worker = f.Subscribe("stage", wire.Subscription{Queue: stageQueue, TimeoutMs: time.Minute.Milliseconds()})
	f.worker.TimeoutGrace.Store(int64(grace))
	e := f.Enqueue(stageQueue, 0, "order")
	return f, e, &f.dispatch()[0]
}

// reportAfter applies a report of the worker that is requested after the time d.
func (f *fixture) reportAfter(t *testing.T, d time.Duration, running ...string) {
	t.Helper()
	f.Advance(d)
	f.auditor.Tick()
	f.auditor.applyReport(f.worker.ID, f.Clock.Now, reportOf(t, running...))
}

func TestStrays_OutliveEveryEarlyEndOfDelivery(t *testing.T) {
	for name, end := range map[string]func(*fixture, *broker.Entry){
		"cancellation":       func(f *fixture, e *broker.Entry) { f.tracker.Cancel(e) },
		"purge":              func(f *fixture, e *broker.Entry) { f.tracker.Discard(e) },
		"loss on the broker": func(f *fixture, e *broker.Entry) { f.tracker.Drop(e) },
		"outcome of the run": func(f *fixture, _ *broker.Entry) { f.tracker.Watch("run-1") },
		"late acknowledgment": func(f *fixture, e *broker.Entry) {
			f.Queues.RegistryLoaded = true
			f.reply(&nats.Msg{Reply: string(f.tracker.signer.Append(nil, tokenFor(e, workerHash("other"))))}, protocol.Acknowledged)
		},
	} {
		f, e, sent := newStageFixture(t, 0)
		end(f, e)
		f.reply(sent, protocol.SignalStarted)
		f.reportAfter(t, time.Second, sent.Reply)
		shardtest.Equal(t, name+": strays", [2]int{f.tracker.Strays.Count("run-1"), f.tracker.Strays.Count("run-2")}, [2]int{1, 0})
		f.reply(sent, protocol.Revoked)
		shardtest.Equal(t, name+": strays after the reply", f.tracker.Strays.Count("run-1"), 0)
	}
}

func TestStrays_EndWithoutOutcome(t *testing.T) {
	const grace = 20 * time.Second
	tickAfter := func(d time.Duration) func(*fixture, *nats.Msg) {
		return func(f *fixture, _ *nats.Msg) { f.Advance(d); f.auditor.Tick() }
	}
	omit := func(f *fixture, _ *nats.Msg) { f.reportAfter(t, time.Second) }
	list := func(f *fixture, sent *nats.Msg) { f.reportAfter(t, time.Second, sent.Reply) }
	for name, steps := range map[string][]func(*fixture, *nats.Msg){ // only the last step ends the stray
		"timeout of a started handler": {list, tickAfter(time.Minute - 1), tickAfter(1)},
		"timeout without a report":     {tickAfter(time.Minute + grace - 1), tickAfter(1)},
		"overdue signal":               {func(f *fixture, sent *nats.Msg) { f.reply(sent, protocol.SignalOverdue) }},
		"two omissions in a row":       {omit, list, omit, omit},
		"lost worker":                  {func(f *fixture, _ *nats.Msg) { f.worker = nil }, tickAfter(time.Second)},
	} {
		f, e, sent := newStageFixture(t, grace)
		f.tracker.Cancel(e)
		for _, step := range steps {
			shardtest.Equal(t, name+": strays before the last step", f.tracker.Strays.Count("run-1"), 1)
			step(f, sent)
		}
		shardtest.Equal(t, name+": strays and changes", [2]int{f.tracker.Strays.Count("run-1"), int(f.tracker.Strays.Changes())}, [2]int{0, 1})
	}
}

func TestInventory_AdoptsHandlersOfPreviousOwner(t *testing.T) {
	_, _, sent := newStageFixture(t, 0)
	f := newFixture(t, wire.Subscription{})
	f.worker = f.Subscribe("stage", wire.Subscription{Queue: stageQueue, TimeoutMs: time.Minute.Milliseconds()})
	f.Subscribe("silent", wire.Subscription{Queue: "/queue/run-2/mail.send"})
	covered := func() [3]bool {
		f.inventory.Tick()
		return [3]bool{f.inventory.Covers([]string{"shop"}), f.inventory.Covers([]string{"shop", "mail"}), f.inventory.Covers([]string{"unserved"})}
	}
	f.Queues.RegistryLoaded = false
	f.inventory.Begin()
	f.Advance(time.Second)
	shardtest.Equal(t, "covered without the registry", covered(), [3]bool{})
	f.Queues.RegistryLoaded = true
	shardtest.Equal(t, "covered before the reports", covered(), [3]bool{})
	shardtest.Equal(t, "requests", f.requests, 2)

	f.reportAfter(t, time.Second, sent.Reply, f.tokenOf(f.Enqueue("q", 0, "job")))
	shardtest.Equal(t, "covered after one report", covered(), [3]bool{true, false, false})
	shardtest.Equal(t, "strays of the run and in total", [2]int{f.tracker.Strays.Count("run-1"), len(f.tracker.Strays.byToken)}, [2]int{1, 1})
	f.Advance(time.Duration(workers.Timeout))
	shardtest.Equal(t, "covered after the liveness timeout", covered(), [3]bool{true, true, true})
	shardtest.Equal(t, "active", f.inventory.IsActive(), false)
	f.reportAfter(t, time.Minute, sent.Reply)
	shardtest.Equal(t, "strays after the timeout", f.tracker.Strays.Count("run-1"), 0)
}
