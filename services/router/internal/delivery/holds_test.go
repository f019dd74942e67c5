package delivery

import (
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/telemetry/latency"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

func TestDeclined_DoesNotCountAsDelivery(t *testing.T) {
	limited := wire.Subscription{Stored: wire.StoredOptions{QueueOptions: protocol.QueueOptions{RateLimit: "1/1h"}}}
	limited.Stored.UpdatedAt = time.Unix(1, 0)
	f := newFixture(t, limited)
	e := f.Enqueue("q", 0, "first")
	f.Enqueue("q", 0, "second")
	f.Advance(time.Second)
	first := f.dispatch()[0]
	shardtest.Equal(t, "throttled", f.Queues.Of(e).Limiter.IsThrottled(), true)
	f.reply(&first, protocol.SignalHold)
	f.reply(&first, protocol.Declined)
	shardtest.Equal(t, "deliveries during the hold", len(f.dispatch()), 0)
	shardtest.Equal(t, "counted", f.Count("q", ledger.Delivered)+f.Count("q", ledger.Requeued), 0)
	shardtest.Equal(t, "requeues, which end the expiry", f.tracker.Requeues(e), 0)
	f.reply(&first, protocol.SignalReady)
	again := f.dispatch()[0]
	shardtest.Equal(t, "next message", string(again.Data), "first")
	f.reply(&first, protocol.Declined)
	shardtest.Equal(t, "in flight after a repeated outcome", f.tracker.InFlightCount(), 1)
	f.reply(&again, protocol.Acknowledged)
	shardtest.Equal(t, "failures", len(f.failed), 0)
	shardtest.Equal(t, "total queue time", f.Queues.Latencies.Report().Routes["q"][latency.Queue].SumMicros, 1e6)
}

func TestDeclined_BacksOffWithoutHold(t *testing.T) {
	f := newFixture(t, wire.Subscription{})
	f.Enqueue("q", 0, "m")
	f.reply(&f.dispatch()[0], protocol.Declined)
	shardtest.Equal(t, "deliveries during the backoff", len(f.dispatch()), 0)
	f.Subscribe("idle", wire.Subscription{Queue: "q"})
	shardtest.Equal(t, "deliveries", f.Deliveries(), "m>idle")
}

func TestHold_ExpiresAndIgnoresRepeatedSignals(t *testing.T) {
	f := newFixture(t, wire.Subscription{})
	for range 3 {
		f.Enqueue("q", 0, "m")
	}
	sent := f.dispatch()[0]
	f.reply(&sent, protocol.SignalHold)
	f.reply(&sent, protocol.SignalHold)
	f.reply(&sent, protocol.Acknowledged)
	shardtest.Equal(t, "deliveries during the hold", len(f.dispatch()), 0)
	shardtest.Equal(t, "deadline", f.tracker.NextDeadline(), f.Clock.Now+int64(clientwire.HoldTimeout))
	f.Advance(clientwire.HoldTimeout)
	f.tracker.Expire()
	shardtest.Equal(t, "deliveries after the hold", len(f.dispatch()), 1)
	f.reply(&sent, protocol.SignalReady)
	shardtest.Equal(t, "deliveries after a late release", len(f.dispatch()), 0)
}

func TestTimeout_RouterIsBackstopForWorkerThatEnforcesIt(t *testing.T) {
	f := newFixture(t, wire.Subscription{})
	f.worker.TimeoutGrace.Store(int64(time.Minute))
	f.Enqueue("q", 0, "m")
	for range 2 * maxUncountedLosses {
		f.dispatch()
		for _, want := range []int64{1, 0} {
			f.Advance(time.Minute)
			f.tracker.Expire()
			shardtest.Equal(t, "in flight", f.tracker.InFlightCount(), want)
		}
		f.Advance(time.Minute)
		f.Consumers.Tick()
	}
	shardtest.Equal(t, "failures", len(f.failed), 0)
}

func TestTimeout_FIFOBackstopCountsOnlyIfWorkerConfirmsIt(t *testing.T) {
	for reply, want := range map[protocol.Outcome]string{
		protocol.Revoked: "[worker_lost]", protocol.Timeout: "[timeout]", protocol.SignalOverdue: "[timeout]",
	} {
		f := newFixture(t, shardtest.FIFO("q", ""))
		f.worker.TimeoutGrace.Store(int64(time.Minute))
		f.Enqueue("q", 1, "m")
		sent := f.dispatch()[0]
		f.Advance(time.Hour)
		f.tracker.Expire()
		f.Enqueue("q", 2, "another group")
		other := f.dispatch()[0]
		shardtest.Equal(t, "next delivery", string(other.Data), "another group")
		f.reply(&other, protocol.Acknowledged)
		shardtest.Equal(t, "deliveries while it may run", len(f.dispatch()), 0)
		f.reply(&sent, reply)
		f.tracker.HandleWorkerLost(f.worker)
		shardtest.Equal(t, "failures", fmt.Sprint(f.failed), want)
		shardtest.Equal(t, "unsettled", f.tracker.UnsettledCount(), int64(len(f.failed)))
		shardtest.Equal(t, "in flight at the worker", f.worker.InFlight.Load(), 0)
	}
}

func TestTimeout_RevalidationPostponesBackstop(t *testing.T) {
	for grace, want := range map[time.Duration]string{0: "[0 0 0 0]", 20 * time.Second: "[1 1 1 0]"} {
		f := newFixture(t, wire.Subscription{})
		f.worker.TimeoutGrace.Store(int64(grace))
		e := f.Enqueue("q", 0, "m")
		f.dispatch()
		rv, token := Revalidator{Clock: &f.Clock, Stores: &f.Stores, Tracker: &f.tracker}, f.tokenOf(e)
		var inFlight []int64
		f.Advance(65 * time.Second)
		for i := range 4 {
			if i < 3 {
				rv.assignmentOf(f.worker, token, true)
			}
			f.Advance(16 * time.Second)
			f.tracker.Expire()
			inFlight = append(inFlight, f.tracker.InFlightCount())
		}
		shardtest.Equal(t, "in flight", fmt.Sprint(inFlight), want)
	}
}

func TestOverdue_FailsAtOnceUnlessFIFO(t *testing.T) {
	for want, sub := range []wire.Subscription{shardtest.FIFO("q", ""), {}} {
		f := newFixture(t, sub)
		f.Enqueue("q", 1, "m")
		sent := f.dispatch()[0]
		f.reply(&sent, protocol.SignalOverdue)
		f.reply(&sent, protocol.SignalOverdue)
		shardtest.Equal(t, "failures while it runs", len(f.failed), want)
		f.reply(&sent, protocol.Timeout)
		shardtest.Equal(t, "failures", fmt.Sprint(f.failed), "[timeout]")
	}
}

func TestTimeout_KeepsReportedStack(t *testing.T) {
	const stack = clientwire.StackSeparator + "at sleep"
	for _, sub := range []wire.Subscription{shardtest.FIFO("q", ""), {}} {
		for _, first := range []protocol.Outcome{protocol.SignalOverdue, protocol.Timeout} {
			f := newFixture(t, sub)
			e := f.Enqueue("q", 1, "m")
			sent := f.dispatch()[0]
			d, _ := DeliveryOf(e)
			header := nats.Header{protocol.HeaderOutcome: {string(first)}}
			f.outcomes.Handle(&nats.Msg{Subject: sent.Reply, Header: header, Data: []byte("too slow" + stack)})
			f.reply(&sent, protocol.Timeout)
			shardtest.Equal(t, "error", d.errorText, "TIMEOUT: no reply within 1m0s"+stack)
		}
	}
}
