package delivery

import (
	"fmt"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/frame"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

// prefetchFixture has a worker with one slot that accepts frames and reports timings.
type prefetchFixture struct{ *fixture }

// newPrefetchFixture returns an empty queue whose worker has just earned an allowance of 3.
func newPrefetchFixture(t *testing.T) prefetchFixture {
	t.Helper()
	f := prefetchFixture{newFixture(t, wire.Subscription{})}
	f.worker.TimeoutGrace.Store(int64(time.Minute))
	f.Queues.Lookup("q").Consumers[0].FrameSubject = "frames"
	f.Advance(time.Minute)
	for range 8 {
		f.enqueue(1)
		d := f.receive()[0]
		f.Advance(2 * time.Millisecond)
		f.send(d, frame.Outcome{Outcome: protocol.Acknowledged, Ran: time.Microsecond})
	}
	return f
}

func (f prefetchFixture) enqueue(n int) (all []*broker.Entry) {
	for i := range n {
		all = append(all, f.Enqueue("q", 0, fmt.Sprint("m", i)))
	}
	return all
}

func (f prefetchFixture) receive() (all []frame.Delivery) {
	for _, m := range f.dispatch() {
		_, items := frame.Deliveries(m.Data)
		for d := range items {
			all = append(all, *d)
		}
	}
	return all
}

func (f prefetchFixture) send(d frame.Delivery, o frame.Outcome) {
	o.Token = string(d.Token)
	f.outcomes.applyFrame(frame.AppendOutcome(nil, &o))
}

// loseWorker reports the worker as lost, and ends its backoff.
func (f prefetchFixture) loseWorker() {
	f.tracker.HandleWorkerLost(f.worker)
	f.Advance(2 * time.Second)
	f.worker.LastSeen.Store(f.Clock.Now) // the worker stands for its replacement
	f.Consumers.Tick()
}

// Without the flag, an SDK would keep a snoozed message in its worker.
func TestFrame_AnnouncesSnooze(t *testing.T) {
	f := newPrefetchFixture(t)
	f.enqueue(1)
}

func TestPrefetch_KeepsQueueGuarantees(t *testing.T) {
	for options, want := range map[protocol.QueueOptions]int{
		{}: 4, {QueueConcurrency: 2}: 2, {Type: protocol.TypeFIFO, Serial: protocol.Some(true)}: 1,
		{MaxPriority: 3}: 4, {RateLimit: "100000/1s"}: 4, {GroupRateLimit: "100000/1s"}: 4,
		{RateLimit: "1000/1s"}: 3, {RateLimit: "300/1s,burst=10"}: 1, {GroupRateLimit: "300/1s,burst=10"}: 1,
	} {
		f := newPrefetchFixture(t)
		f.Queues.SetOptions("q", wire.StoredOptions{QueueOptions: options, UpdatedAt: time.Unix(2, 0)})
		f.enqueue(10)
		got := 0
		for range 5 {
			f.Advance(time.Millisecond)
			f.Queues.ReleaseThrottled()
			got += len(f.receive())
		}
		shardtest.Equal(t, fmt.Sprintf("deliveries with %+v", options), got, want)
	}
}

func TestPrefetch_SkipsUnsuitableMessages(t *testing.T) {
	for name, change := range map[string]func(*broker.Entry){
		"large":   func(e *broker.Entry) { e.Size = 3 << 20 },
		"suspect": func(e *broker.Entry) { e.SetFailures(&broker.Meta{WorkerLost: wire.SuspectThreshold}) },
	} {
		f := newPrefetchFixture(t)
		change(f.enqueue(5)[2])
		shardtest.Equal(t, "deliveries before the message that is "+name, len(f.receive()), 2)
	}
}

func TestPrefetch_IncludesMessageWithUniqueKey(t *testing.T) {
	f := newPrefetchFixture(t)
	f.enqueue(5)[2].Unique = true
	shardtest.Equal(t, "deliveries", len(f.receive()), 4)
}

func TestPrefetch_PrefersIdleWorker(t *testing.T) {
	f := newPrefetchFixture(t)
	f.Subscribe("idle", wire.Subscription{Queue: "q", Concurrency: 3})
	f.enqueue(5)
	shardtest.Equal(t, "deliveries", f.Deliveries(), "m0>idle m1>w m2>idle m3>idle m4>w")
}

func TestPrefetch_EndsAfterIdlePeriod(t *testing.T) {
	f := newPrefetchFixture(t)
	f.Advance(200 * time.Millisecond)
	f.enqueue(5)
	shardtest.Equal(t, "deliveries", len(f.receive()), 1)
}

func TestPrefetch_EndsWithoutTimings(t *testing.T) {
	f := newPrefetchFixture(t)
	f.enqueue(10)
	for _, d := range f.receive() {
		f.send(d, frame.Outcome{Outcome: protocol.Acknowledged})
	}
	shardtest.Equal(t, "deliveries", len(f.receive()), 1)
}

func TestPrefetch_OneReadyResumesAfterManyHolds(t *testing.T) {
	f := newPrefetchFixture(t)
	f.enqueue(10)
	sent := f.receive()
	for _, d := range sent {
		f.send(d, frame.Outcome{Outcome: protocol.SignalHold})
		f.send(d, frame.Outcome{Outcome: protocol.Declined})
	}
	shardtest.Equal(t, "deliveries during the holds", f.Deliveries(), "")
	f.send(sent[0], frame.Outcome{Outcome: protocol.SignalReady})
	shardtest.Equal(t, "deliveries after the first release", f.Deliveries(), "m0>w")
	f.send(sent[3], frame.Outcome{Outcome: protocol.SignalReady})
	shardtest.Equal(t, "deliveries after another", f.Deliveries(), "")
}

func TestPrefetch_DurationExcludesWait(t *testing.T) {
	for reported, want := range map[time.Duration]time.Duration{time.Millisecond: time.Millisecond, time.Hour: time.Second} {
		f := newPrefetchFixture(t)
		var got time.Duration
		f.outcomes.OnAcknowledged = func(_ *queue.Queue, d time.Duration) { got = d }
		f.enqueue(1)
		d := f.receive()[0]
		f.Advance(time.Second)
		f.send(d, frame.Outcome{Outcome: protocol.Acknowledged, Waited: reported, Ran: reported})
		shardtest.Equal(t, "duration", got, want)
	}
}

func TestWorkerLost_BlamesOnlyStartedDeliveries(t *testing.T) {
	f := newPrefetchFixture(t)
	f.enqueue(2)
	first := f.receive()[1]
	shardtest.Equal(t, "start requested at first", first.ReportStart, false)
	counted := f.Count("q", ledger.Delivered)
	f.loseWorker()
	shardtest.Equal(t, "failures, of the message that had a slot", len(f.failed), 1)
	shardtest.Equal(t, "counted", f.Count("q", ledger.Delivered)+f.Count("q", ledger.Requeued), counted)

	shardtest.Equal(t, "start requested after the loss", f.receive()[0].ReportStart, true)
	for _, late := range []protocol.Outcome{protocol.SignalStarted, protocol.Declined, protocol.Failed} {
		f.send(first, frame.Outcome{Outcome: late})
	}
	shardtest.Equal(t, "in flight after late outcomes", f.tracker.InFlightCount(), 1)
	f.loseWorker()
	shardtest.Equal(t, "failures without a start", len(f.failed), 1)

	f.send(f.receive()[0], frame.Outcome{Outcome: protocol.SignalStarted})
	f.loseWorker()
	shardtest.Equal(t, "failures after a start", len(f.failed), 2)
}

func TestWorkerLost_EventuallyBlamesMessageThatNeverStarts(t *testing.T) {
	for reportsStarts, want := range map[bool]int{false: 1, true: maxUncountedLosses + 1} {
		f := newPrefetchFixture(t)
		f.worker.ReportsStarts.Store(reportsStarts)
		f.enqueue(1)[0].SetFailures(&broker.Meta{WorkerLost: 1})
		losses := 0
		for ; len(f.receive()) > 0; losses++ {
			f.loseWorker()
		}
		shardtest.Equal(t, "lost workers until the first counts", losses, want)
	}
}

func TestPrefetch_SkipsMessageNearItsExpiry(t *testing.T) {
	for ttl, want := range map[time.Duration]int{time.Second: 1, time.Hour: 4} {
		f := newPrefetchFixture(t)
		f.Fake.Expirer.At = f.Clock.Wall + int64(ttl)
		f.enqueue(5)
		shardtest.Equal(t, "deliveries that expire in "+ttl.String(), len(f.receive()), want)
	}
}

func TestWorkerLost_ExcusesRecentDeliveryToSharedSlot(t *testing.T) {
	for name, tc := range map[string]struct {
		survived    time.Duration
		expiry      int64
		isOldWorker bool
		want        int
	}{
		"may be waiting":           {},
		"would have been declined": {survived: 3 * time.Second, want: 1},
		"could expire":             {expiry: 1, want: 1},
		"cannot report its start":  {isOldWorker: true, want: 1},
	} {
		f := newPrefetchFixture(t)
		f.worker.Concurrency.Store(4)
		f.worker.ReportsStarts.Store(!tc.isOldWorker)
		f.Fake.Expirer.At = tc.expiry
		f.enqueue(1)
		f.receive()
		f.Advance(tc.survived)
		f.worker.LastSeen.Store(f.Clock.Now)
		f.loseWorker()
		shardtest.Equal(t, "failures of a delivery that "+name, len(f.failed), tc.want)
	}
}

func TestWorkerLost_ExcusesAdoptedDeliveryOnce(t *testing.T) {
	f := newPrefetchFixture(t)
	e := f.NewEntry(f.Builtin, "q", 0, "m")
	f.Queues.Of(e).HoldForRecovery(e)
	f.auditor.applyReport(f.worker.ID, f.Clock.Now, reportOf(t, f.tokenOf(e)))
	shardtest.Equal(t, "adopted deliveries", f.tracker.InFlightCount(), 1)
	f.loseWorker()
	shardtest.Equal(t, "failures", len(f.failed), 0)
	next := f.receive()[0]
	shardtest.Equal(t, "start requested", next.ReportStart, true)
	f.send(next, frame.Outcome{Outcome: protocol.SignalStarted})
	f.loseWorker()
	shardtest.Equal(t, "failures after a start", len(f.failed), 1)
}
