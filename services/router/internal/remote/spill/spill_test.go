package spill

import (
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/delivery"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// adoption is a message that was passed to Adopt.
type adoption struct {
	message  *message.Message
	meta     message.Meta
	transfer *Transfer
}

// fakeLedger holds adopted messages until fixture.commit. It refuses the body "huge".
type fakeLedger struct {
	*shardtest.Ledger
	staged            []adoption
	isDedupNearlyFull bool
}

func (l *fakeLedger) Adopt(m *message.Message, meta message.Meta, key *ledger.DedupKey, tag any) error {
	t, ok := tag.(*Transfer)
	if !ok || string(m.Body) == "huge" {
		return protocol.Errorf(protocol.CodePayloadTooLarge, "too large")
	}
	l.staged = append(l.staged, adoption{m, meta, t})
	return l.Ledger.Adopt(m, meta, key, tag)
}

func (l *fakeLedger) IsDedupNearlyFull() bool { return l.isDedupNearlyFull }

// fixture is a shard whose queues are on a remote broker that has a backlog.
type fixture struct {
	*shardtest.Fixture
	broker      *shardtest.Broker
	ledger      fakeLedger
	tracker     delivery.Tracker
	sender      delivery.Sender
	outcomes    delivery.Outcomes
	transferrer Transferrer
	spiller     Spiller

	replies  map[string]string // reply subjects by body
	sent     []string
	received uint16
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	f := &fixture{Fixture: shardtest.New(t), broker: shardtest.NewBroker("b"), replies: map[string]string{}}
	f.UseBroker(f.broker)
	f.broker.Held.Ready, f.ledger.Ledger, f.Queues.RegistryLoaded = 1, f.Ledger, true
	quarantine := &delivery.Quarantine{Clock: &f.Clock, Queues: &f.Queues}
	f.tracker = delivery.Tracker{Clock: &f.Clock, Queues: &f.Queues, Backlog: &f.Backlog, Consumers: &f.Consumers, Quarantine: quarantine}
	f.sender = delivery.Sender{
		Clock: &f.Clock, Log: f.Log, Ledger: f.Ledger, Stores: &f.Stores, Queues: &f.Queues, Tracker: &f.tracker,
		Quarantine: quarantine, Conn: &f.Fake.Conn,
	}
	f.Fake.Conn.OnPublish = func(m *nats.Msg) error {
		f.sent, f.replies[string(m.Data)] = append(f.sent, string(m.Data)), m.Reply
		return nil
	}
	f.outcomes = delivery.Outcomes{
		OnAcknowledged: func(*queue.Queue, time.Duration) {},
		Clock:          &f.Clock, Log: f.Log, Ledger: f.Ledger, Superseded: new(atomic.Uint64), Stores: &f.Stores, Queues: &f.Queues,
		Backlog: &f.Backlog, Consumers: &f.Consumers, Tracker: &f.tracker,
	}
	f.transferrer = Transferrer{
		Ledger: &f.ledger, Stores: &f.Stores, Queues: &f.Queues, Backlog: &f.Backlog, Tracker: &f.tracker,
		OnAdopted: func(*broker.Entry) {},
	}
	f.spiller = Spiller{
		Clock: &f.Clock, Log: f.Log, Stores: &f.Brokers, Queues: &f.Queues, Jobs: &f.Jobs, Transferrer: &f.transferrer,
		Segments: fakeSegments{&f.Fake.Remote}, Admission: &f.Fake.Admission, Builtin: &f.Fake.Builtin,
	}
	f.Fake.Builtin.Level = protocol.DurabilityInterval
	f.tracker.Open([16]byte{1})
	f.sender.Open()
	return f
}

// receive adds a message from the broker to a queue. In a job queue, its body names its function.
func (f *fixture) receive(name string, group uint64, body string) *broker.Entry {
	f.received++
	e := f.NewEntry(f.broker.Store, name, group, body)
	e.ID = protocol.MessageID{byte(f.received), byte(f.received >> 8)}
	f.broker.Store.Messages[e].Headers = map[string][]string{protocol.HeaderFunction: {body}}
	q := f.Queues.Of(e)
	q.Add(e)
	f.spiller.OnArrived(q)
	return e
}

// fill receives a prefetch window of messages of one group, with the bodies 0, 1 and so on.
func (f *fixture) fill(name string, group uint64) (first *broker.Entry) {
	first = f.receive(name, group, "0")
	for i := 1; i < f.Queues.Lookup(name).Demand().Window; i++ {
		f.receive(name, group, strconv.Itoa(i))
	}
	return first
}

// dispatch returns the bodies that one dispatch delivers.
func (f *fixture) dispatch() string {
	f.sent = nil
	f.Dispatch(f.sender.Deliver)
	return strings.Join(f.sent, " ")
}

// reply sends an outcome for the latest delivery of a body.
func (f *fixture) reply(body string, o protocol.Outcome) {
	f.outcomes.Handle(&nats.Msg{Subject: f.replies[body], Header: nats.Header{protocol.HeaderOutcome: {string(o)}}})
}

// finish acknowledges the only running delivery and advances its group.
func (f *fixture) finish(body string) {
	e := f.tracker.Deliveries()[0].Entry
	f.reply(body, protocol.Acknowledged)
	f.Queues.Of(e).MarkFinished(e)
}

// run lets the given number of seconds pass, and returns the number of messages that are being transferred.
func (f *fixture) run(seconds int) int {
	for range seconds {
		f.Advance(time.Second)
		f.dispatch()
		f.spiller.Tick()
		f.RunPosted()
		f.spiller.Tick()
	}
	return len(f.ledger.staged)
}

// commit commits the adopted messages and returns their new entries.
func (f *fixture) commit() (all []*broker.Entry) {
	for _, a := range f.ledger.staged {
		from := a.transfer.entry
		e := f.NewEntry(f.Builtin, from.Queue.Name, a.meta.Group, string(a.message.Body))
		e.ID, e.Due, f.Builtin.Messages[e] = from.ID, from.Due, a.message
		e.Queue.Counters.Add(ledger.HandoversReceived, 1)
		f.transferrer.Committed(a.transfer, &ledger.Commit{Entries: []*broker.Entry{e}})
		all = append(all, e)
	}
	f.ledger.staged = nil
	return all
}

// serve defines the named queue "jobs" and registers a worker that runs one job per function at a time.
func (f *fixture) serve(functions ...string) (name string) {
	d := wire.DefaultQueueDefinition().QueueOptions
	f.Jobs.ApplyDefinition("jobs", &d)
	w := workers.JobWorker{Worker: &workers.Worker{ID: "w"}, Namespace: protocol.DefaultNamespace}
	for _, id := range functions {
		spec := clientwire.FunctionSpec{Namespace: protocol.DefaultNamespace, ID: id}
		w.Functions = append(w.Functions, clientwire.ServedFunction{FunctionSpec: spec, Concurrency: 1, Deliver: "d." + id})
	}
	f.Jobs.SyncWorker(w)
	return scope.JobsQueue("jobs")
}

func (f *fixture) receiveMany(n int, name, body string) {
	for range n {
		f.receive(name, 0, body)
	}
}

func (f *fixture) fillFIFO() *broker.Entry {
	f.Subscribe("w", shardtest.FIFO("q", protocol.DeadLetterBlock))
	return f.fill("q", 1)
}

func TestSpiller_MovesOnlyBlockedMessages(t *testing.T) {
	const window, jobs = 2 * queue.RemotePrefetch, 200
	for name, c := range map[string]struct {
		setUp         func(f *fixture)
		seconds, want int
	}{
		"function without a worker": {func(f *fixture) { f.receiveMany(jobs, f.serve("f"), "g") }, 1, jobs},
		"busy function":             {func(f *fixture) { f.receiveMany(jobs, f.serve("f", "g"), "g") }, 3, jobs - 1},
		"briefly busy function":     {func(f *fixture) { f.receiveMany(jobs, f.serve("f", "g"), "g") }, 2, 0},
		"busy only function":        {func(f *fixture) { f.receiveMany(jobs, f.serve("g"), "g") }, 9, 0},
		"no job worker":             {func(f *fixture) { f.receiveMany(jobs, f.serve(), "g") }, 9, 0},
		"few jobs":                  {func(f *fixture) { f.receiveMany(jobs/2, f.serve("f"), "g") }, 9, 0},
		"jobs of another mesh": {func(f *fixture) {
			f.Jobs.Namespace.OfWorker = true
			f.receiveMany(jobs, f.serve("f"), "g")
		}, 9, 0},
		"busy filter": {func(f *fixture) {
			for _, k := range []string{"1", "2"} {
				f.Subscribe(k, wire.Subscription{Queue: "q", Filters: []byte(`{"input.k":{"$eq":` + k + `}}`)})
			}
			f.receiveMany(jobs, "q", `{"k":1}`)
		}, 3, jobs - 1},
		"plain backlog": {func(f *fixture) {
			f.Subscribe("w", wire.Subscription{Queue: "q"})
			f.receiveMany(jobs, "q", "m")
		}, 9, 0},
		"retry in place": {func(f *fixture) {
			f.Subscribe("w", wire.Subscription{Queue: "q"})
			f.backOff(f.fill("q", 0))
		}, 1, 1},
		"suspect": {func(f *fixture) {
			f.Subscribe("w", wire.Subscription{Queue: "q"})
			e := f.fill("q", 0)
			f.Backlog.Unlink(e)
			f.Queues.DeferSuspect(f.Queues.Of(e), e)
		}, 1, 1},
		"busy group":         {func(f *fixture) { f.fillFIFO() }, 3, window},
		"briefly busy group": {func(f *fixture) { f.fillFIFO() }, 2, 0},
		"group in backoff":   {func(f *fixture) { f.backOff(f.fillFIFO()) }, 1, window},
		"group behind a dead letter": {func(f *fixture) {
			f.Subscribe("w", shardtest.FIFO("q", protocol.DeadLetterBlock))
			f.Queues.Lookup("q").Block(1, protocol.MessageID{15: 1})
			f.fill("q", 1)
		}, 1, window},
		"initial delay": {func(f *fixture) {
			e := f.fillFIFO()
			f.backOff(e)
			e.SetFailures(&broker.Meta{})
		}, 9, 0},
		"empty broker": {func(f *fixture) { f.fillFIFO(); f.broker.Held.Ready = 0 }, 9, 0},
		"paused queue": {func(f *fixture) { f.backOff(f.fillFIFO()); f.Queues.Lookup("q").SetPaused(true) }, 9, 0},
		"migration":    {func(f *fixture) { f.fillFIFO(); f.Fake.Remote.Awaited = "old" }, 9, 0},
		"in-memory mesh": {func(f *fixture) {
			f.fillFIFO()
			f.Fake.Builtin.Level = protocol.DurabilityMemory
		}, 9, 0},
		"full mesh": {func(f *fixture) {
			f.fillFIFO()
			f.Fake.Admission.Refusal = errors.New("full")
		}, 9, 0},
	} {
		f := newFixture(t)
		c.setUp(f)
		shardtest.Equal(t, name, f.run(c.seconds), c.want)
	}
}

// backOff delays a ready entry in place for an hour, as after a failure.
func (f *fixture) backOff(e *broker.Entry) {
	f.Backlog.Unlink(e)
	e.Due = f.Clock.Wall + int64(time.Hour)
	e.SetFailures(&broker.Meta{FirstFailure: f.Clock.Wall})
	f.Queues.Of(e).MarkOutstanding(e)
	f.Backlog.Pause(e)
}

func TestSpillToTail_IgnoresLimitsOfSpilling(t *testing.T) {
	for name, setUp := range map[string]func(*fixture){
		"in-memory mesh": func(f *fixture) {
			f.Fake.Builtin.Level = protocol.DurabilityMemory
		},
		"half a quota": func(f *fixture) {
			f.Fake.Admission.Refusal = errors.New("full")
		},
		"many ids": func(f *fixture) { f.ledger.isDedupNearlyFull = true },
	} {
		f := newFixture(t)
		setUp(f)
		f.Subscribe("w", shardtest.FIFO("q", ""))
		e := f.receive("q", 1, "redriven")
		f.spiller.SpillToTail(f.Queues.Of(e), []*broker.Entry{e})
		shardtest.Equal(t, name, len(f.ledger.staged), 1)
	}
}

func TestSpiller_LeavesAdvancingGroupOnBroker(t *testing.T) {
	f := newFixture(t)
	f.fillFIFO()
	for i := range 10 {
		shardtest.Equal(t, "transferred", f.run(1), 0)
		f.finish(strconv.Itoa(i))
	}
}

// The oversized message exceeds a batch, and precedes the other blocked messages.
func TestSpiller_MovesMessagesBehindOversizedOne(t *testing.T) {
	const jobs = 200
	f := newFixture(t)
	name := f.serve("f")
	f.receive(name, 0, "huge").Size = maxBatchBytes
	f.receiveMany(jobs, name, "g")
	shardtest.Equal(t, "transferred jobs", f.run(1), jobs)

	f = newFixture(t)
	f.Subscribe("w", shardtest.FIFO("q", ""))
	f.receive("q", 1, "huge").Size = maxBatchBytes
	f.receive("q", 1, "successor")
	f.receive("q", 2, "other")
	f.run(3)
	f.commit()
	shardtest.Equal(t, "transferred FIFO messages", f.broker.Store.Ops(), "transferred other")
}

func TestSpiller_ReportsOversizedMessageWhileItFillsWindow(t *testing.T) {
	f := newFixture(t)
	f.Subscribe("w", shardtest.FIFO("q", ""))
	f.receive("q", 1, "huge")
	f.fill("q", 1)
	f.run(3)
	for range 2 * spillPeriod / checkInterval {
		shardtest.Equal(t, "reported error", protocol.CodeOf(f.broker.Store.SpillErr), protocol.CodePayloadTooLarge)
		f.Advance(time.Second)
		f.spiller.Tick()
	}
	f.finish("huge")
	f.run(1)
	shardtest.Equal(t, "reported error once the group advances", f.broker.Store.SpillErr, nil)
}

func TestSpiller_StopsWithoutRemoteEntries(t *testing.T) {
	f := newFixture(t)
	f.fillFIFO()
	f.run(3)
	f.commit()
	f.run(11)
	shardtest.Equal(t, "deadline", f.spiller.NextDeadline(), clock.Never)
}

// start transfers entries of the FIFO queue "q" whose first message is in flight.
func start(t *testing.T, bodies ...string) (*fixture, []*broker.Entry) {
	t.Helper()
	f := newFixture(t)
	f.Subscribe("w", shardtest.FIFO("q", ""))
	entries := make([]*broker.Entry, len(bodies))
	for i, body := range bodies {
		entries[i] = f.receive("q", 1, body)
	}
	f.dispatch()
	if n, err := f.transferrer.Start(f.Queues.Lookup("q"), entries, 0); n != len(entries) || err != nil {
		t.Fatalf("got %d, %v; want %d transfers", n, err, len(entries))
	}
	return f, entries
}

// The first message is in flight. Its outcome must apply to the ledger's copy, whenever it arrives.
func TestTransferrer_KeepsGroupOrderAndRunningDelivery(t *testing.T) {
	for outcome, want := range map[protocol.Outcome]string{protocol.Acknowledged: "b c d", protocol.Cancelled: "a b c d"} {
		for _, early := range []bool{false, true} {
			f, entries := start(t, "a", "b", "c")
			f.receive("q", 1, "d")
			if early {
				f.reply("a", outcome)
			}
			shardtest.Equal(t, "discarded during the transfer", f.tracker.Discard(entries[0]), false)
			shardtest.Equal(t, "broker before the commit", f.broker.Store.Ops(), "")
			first := f.commit()[0]
			shardtest.Equal(t, "broker after the commit", f.broker.Store.Ops(), "transferred a, transferred b, transferred c")
			if !early {
				shardtest.Equal(t, "delivered while the first runs", f.dispatch(), "")
				f.reply("a", outcome)
			}
			if outcome == protocol.Acknowledged {
				shardtest.Equal(t, "ledger", f.Builtin.Ops(), "sync acknowledged a")
				f.Queues.Of(first).MarkFinished(first)
			}
			f.Advance(time.Second) // ends the consumer's backoff
			f.Consumers.Tick()
			var order []string
			for body := f.dispatch(); body != ""; body = f.dispatch() {
				order = append(order, body)
				f.finish(body)
			}
			shardtest.Equal(t, "order", strings.Join(order, " "), want)
			shardtest.Equal(t, "entry with the former key", f.Stores.Entry(entries[0].Key), nil)
			shardtest.Equal(t, "counted as sent", f.Count("q", ledger.HandoversSent), 3)
		}
	}
}

// A worker that stops sends its last outcomes just before it deregisters.
func TestTransferrer_AppliesOutcomeBeforeWorkerLoss(t *testing.T) {
	for _, acknowledged := range []bool{true, false} {
		f, _ := start(t, "a")
		lost := false
		f.tracker.OnFailed = func(d *delivery.Delivery) { lost = d.Outcome == protocol.WorkerLost }
		if acknowledged {
			f.reply("a", protocol.Acknowledged)
		}
		f.tracker.HandleWorkerLost(f.tracker.Deliveries()[0].Consumer.Worker)
		f.commit()
		shardtest.Equal(t, "settled", f.Builtin.Ops() == "sync acknowledged a", acknowledged)
		shardtest.Equal(t, "lost", lost, !acknowledged)
	}
}

func TestTransferrer_KeepsDeliveryThatIsRequeuedMeanwhile(t *testing.T) {
	f, _ := start(t, "a", "b")
	f.outcomes.Handle(&nats.Msg{Subject: f.replies["a"], Header: nats.Header{protocol.HeaderStatus: {"503"}}})
	f.Advance(time.Second)
	shardtest.Equal(t, "delivered during the transfer", f.dispatch(), "")
	first := f.commit()[0]
	shardtest.Equal(t, "delivered", f.dispatch(), "a")
	shardtest.Equal(t, "delivered entry", f.tracker.Deliveries()[0].Entry, first)
}

func TestTransferrer_KeepsBackoff(t *testing.T) {
	f := newFixture(t)
	f.backOff(f.fillFIFO())
	f.run(1)
	f.commit()
	shardtest.Equal(t, "delivered during the backoff", f.dispatch(), "")
	f.Advance(time.Hour)
	f.Backlog.ResumeDue()
	shardtest.Equal(t, "delivered after the backoff", f.dispatch(), "0")
}

func TestTransferrer_StopsGroupAtOversizedMessage(t *testing.T) {
	f := newFixture(t)
	f.Subscribe("w", shardtest.FIFO("q", ""))
	entries := []*broker.Entry{f.receive("q", 1, "a"), f.receive("q", 1, "huge"), f.receive("q", 1, "b"), f.receive("q", 2, "c")}
	_, err := f.transferrer.Start(f.Queues.Lookup("q"), entries, 0)
	shardtest.Equal(t, "error", protocol.CodeOf(err), protocol.CodePayloadTooLarge)
	f.commit()
	shardtest.Equal(t, "broker", f.broker.Store.Ops(), "transferred a, transferred c")
}

func TestTransferrer_SettlesRedeliveryOfTransferredMessage(t *testing.T) {
	f, entries := start(t, "a")
	f.commit()
	f.broker.Store.Ops()
	again, other := f.NewEntry(f.broker.Store, "q", 1, "a"), f.NewEntry(f.broker.Store, "q", 1, "b")
	again.ID = entries[0].ID
	settled := slices.DeleteFunc([]*broker.Entry{again, other}, func(e *broker.Entry) bool { return !f.transferrer.SettleIfTransferred(f.Queues.Of(e), e) })
	shardtest.Equal(t, "recognized", len(settled), 1)
	shardtest.Equal(t, "broker before the commit", f.broker.Store.Ops(), "")
	f.Ledger.Commit()
	shardtest.Equal(t, "broker after the commit", f.broker.Store.Ops(), "transferred a")
}

// fakeSegments allows a spill unless the queue awaits another broker.
type fakeSegments struct{ remote *shardtest.Remote }

func (s fakeSegments) SpillTag(*queue.Queue, []*broker.Entry) (ledger.Key, bool) {
	return 0, s.remote.Awaited == ""
}
func (fakeSegments) IsBlocked(*queue.Queue) bool                      { return false }
func (fakeSegments) IsInOpenSegment(*queue.Queue, *broker.Entry) bool { return true }
func (fakeSegments) PrecedeBlocked(*queue.Queue) ledger.Key           { return 0 }
