package stall

import (
	"errors"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// fixture is a shard whose fields supply the inputs of its observer.
type fixture struct {
	*shardtest.Fixture

	observer Observer
	broker   *shardtest.Broker
	sample   brokerpool.DepthSample
	overdue  *broker.Entry
	storage  Storage
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	f := &fixture{Fixture: shardtest.New(t)}
	f.observer = Observer{
		Clock: &f.Clock, Stores: &f.Brokers, Queues: &f.Queues, Backlog: &f.Backlog, Depths: f, Emitter: f,
		IsOverdue: func(e *broker.Entry) bool { return e == f.overdue },
		Storage:   func() Storage { return f.storage },
	}
	return f
}

func (f *fixture) Get(string, string) brokerpool.DepthSample { return f.sample }

func (*fixture) Err(*queue.Queue) error { return nil }

// cause returns the causes of all symptoms, or "" if there are none. The previous check was a second ago.
func (f *fixture) cause() (all wire.StallCause) {
	for s := range f.observer.Symptoms(f.Clock.Now - int64(time.Second)) {
		all += s.Cause
	}
	return all
}

// stuck creates the queue "q" with an idle worker and a message that is never dispatched.
func (f *fixture) stuck() *queue.Queue {
	f.Subscribe("w", wire.Subscription{Queue: "q"})
	return f.Queues.Of(f.Enqueue("q", 0, "a"))
}

// fifo creates the FIFO queue "q" with idle workers and two messages in one group. It returns the first.
func (f *fixture) fifo() *broker.Entry {
	f.Subscribe("w", shardtest.FIFO("q", protocol.DeadLetterBlock))
	first := f.Enqueue("q", 1, "a")
	f.Enqueue("q", 1, "b")
	return first
}

// remote creates the queue "q" with an idle worker, on a broker that reports ready messages.
func (f *fixture) remote(sub wire.Subscription) *shardtest.Store {
	f.broker = shardtest.NewBroker("b")
	f.UseBroker(f.broker)
	sub.Queue = "q"
	f.Subscribe("w", sub)
	f.sample = brokerpool.DepthSample{Ready: 5, Active: 1, PolledAt: f.Clock.Now}
	f.broker.Store.Declared["q"], f.broker.Store.Traffic.Prefetch = true, 10
	return f.broker.Store
}

// receive adds a message from the remote broker to "q".
func (f *fixture) receive(group uint64) {
	e := f.NewEntry(f.broker.Store, "q", group, "x")
	f.Queues.Of(e).Add(e)
}

// jobs defines a named queue, registers a worker that runs one job of "served" at a time, and enqueues a
// job for each of the functions.
func (f *fixture) jobs(functions ...string) {
	served := clientwire.ServedFunction{Deliver: "deliver.f"}
	served.FunctionSpec, served.Concurrency = clientwire.FunctionSpec{Namespace: protocol.DefaultNamespace, ID: "served"}, 1
	f.Jobs.ApplyDefinition("j", new(wire.DefaultQueueDefinition().QueueOptions))
	f.Jobs.SyncWorker(workers.JobWorker{Worker: &workers.Worker{ID: "w"}, Functions: []clientwire.ServedFunction{served}})
	for _, function := range functions {
		f.Builtin.Messages[f.Enqueue(scope.JobsQueue("j"), 0, "x")].Headers = map[string][]string{protocol.HeaderFunction: {function}}
	}
	f.Deliveries()
}

func TestObserver_ReportsMostSpecificCause(t *testing.T) {
	plain := wire.Subscription{}
	for _, c := range []struct {
		name  string
		want  wire.StallCause
		setUp func(f *fixture)
	}{
		{"undelivered message", wire.StallUnknown, func(f *fixture) { f.stuck() }},
		{"message in no list", wire.StallUnknown, func(f *fixture) {
			f.Subscribe("w", wire.Subscription{Queue: "q"})
			f.Queues.Of(f.NewEntry(f.Builtin, "q", 0, "a"))
		}},
		{"full disk", wire.StallStorageFull, func(f *fixture) { f.stuck(); f.storage = Storage{Full: true, Err: os.ErrClosed} }},
		{"failing commits", wire.StallStorageUnavailable, func(f *fixture) { f.stuck(); f.storage.Err = os.ErrClosed }},
		{"no retry decision", wire.StallRetryUnavailable, func(f *fixture) { f.stuck().BeginDecision() }},
		{"requeued deliveries", wire.StallWorkerRefusing, func(f *fixture) {
			q := f.stuck()
			q.RecordDispatch(f.NewEntry(f.Builtin, "other", 0, "x"), &broker.Message{})
			f.Consumers.BackOff(q.Consumers[0])
		}},
		{"full user window", wire.StallUserLimit, func(f *fixture) {
			f.Subscribe("u/w", wire.Subscription{Queue: "q", Concurrency: 2}).WindowBytes.Store(1)
			e := f.Enqueue("q", 0, "a")
			f.Queues.Of(e).Consumers[0].Occupy(e)
			f.Deliveries()
		}},
		{"corrupt message", wire.StallMessageUnreadable, func(f *fixture) {
			e := f.fifo()
			e.OwnerTag = uint8(queue.StateLoading)
			f.Backlog.OnLoaded(e, nil, os.ErrInvalid)
		}},
		{"blocked group", wire.StallGroupBlocked, func(f *fixture) {
			f.Subscribe("w", shardtest.FIFO("q", protocol.DeadLetterBlock))
			f.Queues.Lookup("q").Block(1, protocol.MessageID{9})
			f.Enqueue("q", 1, "a")
		}},
		{"overdue handler", wire.StallHandlerOverdue, func(f *fixture) { f.overdue = f.fifo(); f.Deliveries() }},
		{"parked message", wire.StallMigrationWaiting, func(f *fixture) {
			f.Fake.Remote.Awaited = "old"
			f.fifo()
		}},
		{"function without worker", wire.StallFunctionUnserved, func(f *fixture) { f.jobs("served", "other") }},
		{"removed definition", wire.StallQueueUndefined, func(f *fixture) { f.jobs("other"); f.Jobs.ApplyDefinition("j", nil) }},
		{"broker sends nothing", wire.StallUnknown, func(f *fixture) { f.remote(plain) }},
		{"later segment on broker", wire.StallMigrationWaiting, func(f *fixture) { f.remote(plain).Traffic.Prefetch, f.Fake.Remote.Awaited = 0, "old" }},
		{"unreachable broker", wire.StallBrokerUnavailable, func(f *fixture) {
			f.remote(plain)
			f.broker.State.QueryErr, f.sample, f.Fake.Accounts.Expected = os.ErrClosed, brokerpool.DepthSample{}, 1
		}},
		{"failing poll", wire.StallBrokerUnavailable, func(f *fixture) { f.remote(plain); f.sample.Err, f.Fake.Accounts.Expected = os.ErrClosed, 5 }},
		{"refused consumer", wire.StallConsumerRefused, func(f *fixture) { f.remote(plain).Traffic.ConsumeErr = os.ErrPermission }},
		{"exclusive consumer", wire.StallExternalConsumer, func(f *fixture) { f.remote(plain).Traffic.ConsumeErr = errors.New("queue in exclusive use") }},
		{"second consumer", wire.StallExternalConsumer, func(f *fixture) { f.remote(plain); f.sample.Active = 2 }},
		{"single active consumer", wire.StallExternalConsumer, func(f *fixture) { f.remote(shardtest.FIFO("q", "")) }},
		{"external delivery", wire.StallExternalConsumer, func(f *fixture) { f.remote(plain); f.sample.Unacked = 1 }},
		{"other consumers", wire.StallExternalConsumer, func(f *fixture) { f.remote(plain); f.sample.OtherConsumers = 1 }},
		{"no space for a busy group", wire.StallPrefetchFull, func(f *fixture) {
			f.remote(shardtest.FIFO("q", ""))
			f.receive(1)
			f.Deliveries()
			f.Fake.Remote.Refusal = os.ErrInvalid
		}},
		{"unconfirmed copy", wire.StallCopyRefused, func(f *fixture) {
			store := f.remote(plain)
			store.Traffic.Prefetch, store.Traffic.PendingCopies = 1, 1
			f.NewEntry(store, "q", 0, "a")
		}},
	} {
		f := newFixture(t)
		c.setUp(f)
		shardtest.Equal(t, c.name, f.cause(), c.want)
	}
}

func TestObserver_IgnoresIntentionalStates(t *testing.T) {
	for name, setUp := range map[string]func(f *fixture){
		"no worker":       func(f *fixture) { f.Enqueue("q", 0, "a") },
		"no message":      func(f *fixture) { f.Subscribe("w", wire.Subscription{Queue: "q"}) },
		"paused queue":    func(f *fixture) { f.stuck().SetPaused(true) },
		"held queue":      func(f *fixture) { f.stuck().SetHold(queue.HoldPurge) },
		"router shutdown": func(f *fixture) { f.stuck(); f.Queues.Draining = true },
		"draining worker": func(f *fixture) { f.stuck().Consumers[0].Draining = true },
		"busy worker":     func(f *fixture) { f.stuck(); f.Enqueue("q", 0, "b"); f.Deliveries() },
		"recent delivery": func(f *fixture) { f.stuck().RecordDispatch(f.NewEntry(f.Builtin, "other", 0, "x"), &broker.Message{}) },
		"busy group":      func(f *fixture) { f.fifo(); f.Deliveries() },
		"group in backoff": func(f *fixture) {
			e := f.fifo()
			f.Deliveries()
			f.Queues.Of(e).EndDelivery(e)
			f.Backlog.Pause(e)
		},
		"blocked group without messages": func(f *fixture) {
			f.Subscribe("w", shardtest.FIFO("q", protocol.DeadLetterBlock))
			f.Queues.Lookup("q").Block(1, protocol.MessageID{9})
		},
		"migration behind busy group": func(f *fixture) {
			f.fifo()
			f.Deliveries()
			f.Fake.Remote.Awaited = "old"
			f.Enqueue("q", 2, "c")
		},
		"busy function":  func(f *fixture) { f.jobs("served", "served") },
		"no job workers": func(f *fixture) { f.Enqueue(scope.JobsQueue("j"), 0, "x") },
		"empty broker":   func(f *fixture) { f.remote(wire.Subscription{}); f.sample.Ready = 0 },
		"unreachable broker with only dead and delayed messages": func(f *fixture) {
			f.remote(wire.Subscription{})
			f.broker.State.QueryErr, f.sample.Depth, f.Fake.Accounts.Expected = os.ErrClosed, driver.Depth{Dead: 2, Delayed: 1}, 3
		},
		"broker backlog behind busy group": func(f *fixture) {
			f.remote(shardtest.FIFO("q", ""))
			f.receive(1)
			f.Deliveries()
		},
		"broker backlog behind full prefetch": func(f *fixture) {
			f.remote(wire.Subscription{Concurrency: 2}).Traffic.Prefetch = 1
			f.receive(0)
			f.Deliveries()
		},
	} {
		f := newFixture(t)
		setUp(f)
		shardtest.Equal(t, name, f.cause(), "")
	}
}

func TestObserver_DatesBrokerBacklogByItsPoll(t *testing.T) {
	f := newFixture(t)
	f.remote(wire.Subscription{}).Traffic.ConsumeErr = errors.New("amqp://u:s3cret@host refused " + strings.Repeat("é", 1000))
	f.Advance(time.Hour)
	got := slices.Collect(f.observer.Symptoms(0))[0]
	shardtest.Equal(t, "seen at", got.SeenAt, f.sample.PolledAt)
	if strings.Contains(got.Detail, "s3cret") || len(got.Detail) > maxDetailBytes+len("…") {
		t.Errorf("got the detail %q, want a short one without the password", got.Detail)
	}
}

func TestObserver_DoesNotAllocateForHealthyQueues(t *testing.T) {
	f := newFixture(t)
	f.remote(wire.Subscription{})
	f.sample.Ready = 0
	for i := range 10_000 {
		name := strconv.Itoa(i)
		f.Subscribe(name, wire.Subscription{Queue: name})
		f.broker.Store.Declared[name] = i%2 == 0
	}
	if n := testing.AllocsPerRun(1, func() { f.cause() }); n > 100 {
		t.Errorf("got %v allocations for 10,000 queues, want at most 100", n)
	}
}

func TestCauses_HaveRunbookSections(t *testing.T) {
	page, err := os.ReadFile("../../../../../docs/how-to/stalled-queues.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, cause := range wire.StallCauses() {
		if !strings.Contains(string(page), "\n### "+string(cause)+"\n") {
			t.Errorf("stalled-queues.md has no section for %s", cause)
		}
	}
}

func TestObserver_IgnoresMessageThatWaitsOutsideItsGroup(t *testing.T) {
	f := newFixture(t)
	f.fifo()
	f.Deliveries()
	f.Advance(time.Minute)
	f.NewEntry(f.Builtin, "q", 1, "edited")
	shardtest.Equal(t, "stalled while the message is unaccounted for", f.cause() != "", true)
	f.Fake.Remote.Held = 1
	shardtest.Equal(t, "cause", f.cause(), "")
}
