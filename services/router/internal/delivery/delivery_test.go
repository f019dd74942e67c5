package delivery

import (
	"bytes"
	"encoding/json"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/telemetry/latency"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

type fixture struct {
	*shardtest.Fixture
	tracker    Tracker
	sender     Sender
	outcomes   Outcomes
	auditor    Auditor
	inventory  Inventory
	quarantine Quarantine

	worker   *workers.Worker
	sent     []nats.Msg
	sendErr  error
	failed   []protocol.Outcome
	requests int
}

// newFixture returns a shard with one worker, whose deliveries time out after a minute.
func newFixture(t *testing.T, sub wire.Subscription) *fixture {
	t.Helper()
	f := &fixture{Fixture: shardtest.New(t)}
	f.quarantine = Quarantine{Clock: &f.Clock, Queues: &f.Queues, Conn: new(shardtest.Conn)}
	f.tracker = Tracker{
		Clock: &f.Clock, Queues: &f.Queues, Backlog: &f.Backlog, Consumers: &f.Consumers, Quarantine: &f.quarantine,
		OnFailed: func(d *Delivery) { f.failed = append(f.failed, d.Outcome) },
	}
	f.sender = Sender{
		Clock: &f.Clock, Log: f.Log, Ledger: f.Ledger, Stores: &f.Stores, Queues: &f.Queues, Tracker: &f.tracker,
		Quarantine: &f.quarantine, Conn: &f.Fake.Conn,
	}
	f.Fake.Conn.OnPublish = func(m *nats.Msg) error {
		f.sent = append(f.sent, nats.Msg{Reply: m.Reply, Data: slices.Clone(m.Data)})
		return f.sendErr
	}
	f.outcomes = Outcomes{
		Clock: &f.Clock, Log: f.Log, Ledger: f.Ledger, Superseded: new(atomic.Uint64), Stores: &f.Stores, Queues: &f.Queues,
		Backlog: &f.Backlog, Consumers: &f.Consumers, Tracker: &f.tracker,
		OnAcknowledged: func(*queue.Queue, time.Duration) {},
	}
	f.auditor = Auditor{
		Clock: &f.Clock, Ledger: f.Ledger, Stores: &f.Stores, Queues: &f.Queues, Consumers: &f.Consumers, Tracker: &f.tracker,
		Outcomes: &f.outcomes, Workers: f, Inventory: &f.inventory,
		Request: func(string, int64, clientwire.InFlightRequest) error {
			f.requests++
			return nil
		},
	}
	f.inventory = Inventory{Clock: &f.Clock, Queues: &f.Queues, Consumers: &f.Consumers, Auditor: &f.auditor, Conn: &f.Fake.Conn}
	f.tracker.Open([16]byte{1})
	f.sender.Open()
	sub.Queue, sub.TimeoutMs = "q", time.Minute.Milliseconds()
	f.worker = f.Subscribe("w", sub)
	return f
}

func (f *fixture) Worker(string) *workers.Worker { return f.worker }

// anyWorker is a registry that has a worker with every id.
type anyWorker struct{}

func (anyWorker) Worker(id string) *workers.Worker { return &workers.Worker{ID: id} }

func (f *fixture) newRecovery() *Recovery {
	return &Recovery{Clock: &f.Clock, Queues: &f.Queues, Jobs: &f.Jobs, Auditor: &f.auditor, Conn: &f.Fake.Conn}
}

// dispatch returns the NATS messages that one dispatch sends.
func (f *fixture) dispatch() []nats.Msg {
	f.sent = nil
	f.Dispatch(func(e *broker.Entry, c *queue.Consumer, m *broker.Message) {
		f.sender.Deliver(e, c, m)
		for f.sender.IsStalled() && f.Queues.NextInRound() != nil {
			c.Draining = true // ends the dispatch, as the shard does
		}
	})
	f.sender.Flush()
	return f.sent
}

func (f *fixture) reply(to *nats.Msg, outcome protocol.Outcome) {
	f.outcomes.Handle(&nats.Msg{Subject: to.Reply, Header: nats.Header{protocol.HeaderOutcome: {string(outcome)}}})
}

func (f *fixture) tokenOf(e *broker.Entry) string {
	return string(f.tracker.signer.Append(nil, tokenFor(e, workerHash(f.worker.ID))))
}

func reportOf(t *testing.T, running ...string) *nats.Msg {
	t.Helper()
	data, err := json.Marshal(clientwire.InFlightReport{Running: running})
	if err != nil {
		t.Fatal(err)
	}
	return &nats.Msg{Data: data}
}

func TestOutcomes_OnlyFirstOutcomeCounts(t *testing.T) {
	f := newFixture(t, wire.Subscription{Concurrency: 2})
	f.Enqueue("q", 0, "good")
	f.Enqueue("q", 0, "bad")
	sent := f.dispatch()
	f.outcomes.Handle(&nats.Msg{Subject: "forged"})
	shardtest.Equal(t, "in flight", f.tracker.InFlightCount(), 2)
	f.reply(&sent[0], protocol.Acknowledged)
	f.reply(&sent[0], protocol.Failed)
	f.reply(&sent[1], protocol.Failed)
	f.reply(&sent[1], protocol.Acknowledged)
	shardtest.Equal(t, "store", f.Builtin.Ops(), "acknowledged good")
	shardtest.Equal(t, "failures", fmt.Sprint(f.failed), fmt.Sprint([]protocol.Outcome{protocol.Failed}))
	shardtest.Equal(t, "superseded", f.Count("q", ledger.Superseded)+f.outcomes.Superseded.Load(), 2)
	shardtest.Equal(t, "in flight at the worker", f.worker.InFlight.Load(), 0)
	shardtest.Equal(t, "unsettled", f.tracker.UnsettledCount(), 1)
}

func TestOutcomes_OtherWorkerCannotEndFIFODelivery(t *testing.T) {
	f := newFixture(t, shardtest.FIFO("q", ""))
	e := f.Enqueue("q", 1, "m")
	f.dispatch()
	late := &nats.Msg{Reply: string(f.tracker.signer.Append(nil, tokenFor(e, workerHash("other"))))}
	for _, outcome := range []protocol.Outcome{protocol.Cancelled, protocol.Failed, protocol.Acknowledged} {
		f.reply(late, outcome)
		shardtest.Equal(t, "in flight after "+string(outcome), f.tracker.InFlightCount(), 1)
	}
}

func TestOutcomes_EarlierAttemptOrGenerationHasNoEffect(t *testing.T) {
	for _, advance := range []func(*broker.Entry){func(e *broker.Entry) { e.Attempt++ }, func(e *broker.Entry) { e.Generation++ }, func(e *broker.Entry) { e.ID[15]++ }} {
		f := newFixture(t, wire.Subscription{})
		e := f.Enqueue("q", 0, "m")
		earlier := &nats.Msg{Reply: f.tokenOf(e)}
		advance(e)
		f.dispatch()
		f.reply(earlier, protocol.Failed)
		f.reply(earlier, protocol.Acknowledged)
		shardtest.Equal(t, "in flight", f.tracker.InFlightCount(), 1)
		shardtest.Equal(t, "superseded", f.Count("q", ledger.Superseded)+f.outcomes.Superseded.Load(), 2)
	}
}

func TestOutcomes_CancellationRedeliversWithNewToken(t *testing.T) {
	f := newFixture(t, wire.Subscription{})
	f.Enqueue("q", 0, "m")
	first := f.dispatch()[0]
	f.reply(&first, protocol.Cancelled)
	shardtest.Equal(t, "deliveries during the backoff", len(f.dispatch()), 0)
	f.Advance(time.Second)
	f.Consumers.Tick()
	shardtest.Equal(t, "token is reused", f.dispatch()[0].Reply == first.Reply, false)
	f.reply(&first, protocol.Failed)
	shardtest.Equal(t, "failures after a stale outcome", len(f.failed), 0)
}

func TestTracker_PostponesTimeoutAfterProcessStall(t *testing.T) {
	f := newFixture(t, wire.Subscription{})
	f.Enqueue("q", 0, "m")
	f.dispatch()
	shardtest.Equal(t, "deadline", f.tracker.NextDeadline(), f.Clock.Now+int64(time.Minute))
	f.tracker.PlanWakeup(f.Clock.Now)
	f.Advance(time.Minute)
	f.tracker.Expire()
	shardtest.Equal(t, "timeouts just after the stall", len(f.failed), 0)
	f.Advance(time.Duration(stallGrace))
	f.tracker.PlanWakeup(f.Clock.Now)
	f.tracker.Expire()
	shardtest.Equal(t, "timeouts after the grace period", len(f.failed), 1)
}

func TestTracker_TimedOutFIFODeliveryWaitsForItsHandler(t *testing.T) {
	f := newFixture(t, shardtest.FIFO("q", ""))
	f.Enqueue("q", 1, "m")
	sent := f.dispatch()[0]
	f.Advance(time.Minute)
	f.tracker.Expire()
	f.auditor.Tick()
	f.reportTwice("w", reportOf(t, sent.Reply))
	shardtest.Equal(t, "report requests", f.requests, 1)
	shardtest.Equal(t, "failures while it runs", len(f.failed), 0)
	f.reply(&sent, protocol.Acknowledged)
	shardtest.Equal(t, "failures", fmt.Sprint(f.failed), fmt.Sprint([]protocol.Outcome{protocol.Timeout}))
	shardtest.Equal(t, "store", f.Builtin.Ops(), "")
}

func TestTracker_LostWorkerFailsItsDeliveries(t *testing.T) {
	f := newFixture(t, wire.Subscription{})
	f.Subscribe("other", wire.Subscription{Queue: "q"})
	f.Enqueue("q", 0, "a")
	f.Enqueue("q", 0, "b")
	f.dispatch()
	f.tracker.HandleWorkerLost(f.worker)
	shardtest.Equal(t, "failures", fmt.Sprint(f.failed), fmt.Sprint([]protocol.Outcome{protocol.WorkerLost}))
	shardtest.Equal(t, "in flight", f.tracker.InFlightCount(), 1)
}

func TestSender_RequeuesAfterSendErrorUnlessTooLarge(t *testing.T) {
	for err, want := range map[error]queue.State{nats.ErrConnectionClosed: queue.StateReady, nats.ErrMaxPayload: queue.StateInFlight} {
		f := newFixture(t, wire.Subscription{})
		e := f.Enqueue("q", 0, "m")
		f.sendErr = err
		f.dispatch()
		shardtest.Equal(t, "state", queue.StateOf(e), want)
		shardtest.Equal(t, "stalled", f.sender.IsStalled(), want == queue.StateReady)
		shardtest.Equal(t, "rejected", slices.Contains(f.failed, protocol.Rejected), want != queue.StateReady)
	}
}

func TestSender_FrameWithoutRespondersIsRequeued(t *testing.T) {
	f := newFixture(t, wire.Subscription{Concurrency: 2})
	f.Queues.Lookup("q").Consumers[0].FrameSubject = "frames"
	f.Enqueue("q", 0, "a")
	f.Enqueue("q", 0, "b")
	sent := f.dispatch()
	shardtest.Equal(t, "frames", len(sent), 1)
	shardtest.Equal(t, "in flight", f.tracker.InFlightCount(), 2)
	f.outcomes.Handle(&nats.Msg{Subject: sent[0].Reply, Header: nats.Header{protocol.HeaderStatus: {"503"}}})
	shardtest.Equal(t, "unsettled after no responders", f.tracker.UnsettledCount(), 0)
}

// reportTwice applies a report and its recheck.
func (f *fixture) reportTwice(worker string, report *nats.Msg) {
	f.auditor.applyReport(worker, f.Clock.Now, report)
	f.Advance(recheckMargin)
	f.auditor.applyReport(worker, f.Clock.Now, report)
}

// The delivery and two requests were buffered during an outage, and the worker reads the requests first.
func TestAuditor_RechecksOmissionBeforeRequeueing(t *testing.T) {
	f := newFixture(t, wire.Subscription{})
	e := f.Enqueue("q", 0, "m")
	f.dispatch()
	f.Advance(2 * auditMargin)
	f.auditor.Tick()
	f.auditor.applyReport("w", f.Clock.Now-int64(time.Second), reportOf(t))
	f.auditor.applyReport("w", f.Clock.Now, reportOf(t))
	f.requests = 0
	f.Advance(recheckMargin)
	f.auditor.Tick()
	shardtest.Equal(t, "rechecks", f.requests, 1)
	f.auditor.applyReport("w", f.Clock.Now, reportOf(t, f.tokenOf(e)))
	shardtest.Equal(t, "state", queue.StateOf(e), queue.StateInFlight)
}

func TestAuditor_RequeuesOnlyOldUnreportedDeliveries(t *testing.T) {
	f := newFixture(t, wire.Subscription{Concurrency: 3})
	running, lost := f.Enqueue("q", 0, "running"), f.Enqueue("q", 0, "lost")
	f.dispatch()
	f.Advance(auditMargin + 1)
	young := f.Enqueue("q", 0, "young")
	f.dispatch()
	f.reportTwice("w", reportOf(t, f.tokenOf(running)))
	got := [...]queue.State{queue.StateOf(running), queue.StateOf(lost), queue.StateOf(young)}
	shardtest.Equal(t, "states", got, [...]queue.State{queue.StateInFlight, queue.StateReady, queue.StateInFlight})
}

func TestAuditor_RequestsReportUntilAnsweredAndThenRarely(t *testing.T) {
	f := newFixture(t, wire.Subscription{})
	running := f.Enqueue("q", 0, "running")
	f.dispatch()
	requestsWithin := func(d time.Duration) int {
		f.requests = 0
		for range d / auditPollInterval {
			f.Advance(auditPollInterval)
			f.auditor.Tick()
		}
		return f.requests
	}
	shardtest.Equal(t, "requests for a young delivery", requestsWithin(auditMargin), 0)
	shardtest.Equal(t, "requests without a reply", requestsWithin(3*auditPollInterval), 3)
	f.auditor.applyReport("w", f.Clock.Now, reportOf(t, f.tokenOf(running)))
	shardtest.Equal(t, "requests after a report", requestsWithin(auditInterval), 1)
	d, _ := DeliveryOf(running)
	d.graceUntil = f.Clock.Now
	shardtest.Equal(t, "requests after a revalidation", requestsWithin(auditInterval), 1)
}

func TestAuditor_RequeuesDeliveriesLostWithConnectionEarly(t *testing.T) {
	f := newFixture(t, wire.Subscription{Concurrency: 3})
	running, lost := f.Enqueue("q", 0, "running"), f.Enqueue("q", 0, "lost")
	f.dispatch()
	f.Advance(time.Millisecond)
	f.auditor.AuditAfterReconnect(f.worker)
	later := f.Enqueue("q", 0, "later")
	f.dispatch()
	f.Advance(reconnectMargin)
	f.auditor.Tick()
	shardtest.Equal(t, "report requests", f.requests, 1)
	f.reportTwice("w", reportOf(t, f.tokenOf(running)))
	got := [...]queue.State{queue.StateOf(running), queue.StateOf(lost), queue.StateOf(later)}
	shardtest.Equal(t, "states", got, [...]queue.State{queue.StateInFlight, queue.StateReady, queue.StateInFlight})
}

func TestRecovery_RedeliversOnlyWhatNoWorkerRuns(t *testing.T) {
	f := newFixture(t, wire.Subscription{Concurrency: 5})
	rec := f.newRecovery()
	running, idle := f.NewEntry(f.Builtin, "q", 0, "running"), f.NewEntry(f.Builtin, "q", 0, "idle")
	rec.Hold(f.Queues.Of(running), running)
	rec.Hold(f.Queues.Of(idle), idle)
	f.Queues.MarkRegistryLoaded()
	rec.Begin()
	rec.Tick()
	rec.Tick()
	shardtest.Equal(t, "report requests", f.requests, 1)
	shardtest.Equal(t, "deliveries before the report", f.Deliveries(), "")
	rec.HandleReport("w", f.Clock.Now, reportOf(t, f.tokenOf(running)))
	rec.Tick()
	shardtest.Equal(t, "deliveries after the report", f.Deliveries(), "idle>w")
	shardtest.Equal(t, "resumed deliveries", f.tracker.InFlightCount(), 1)
}

func TestRecovery_SilentWorkerDelaysOutcomeBriefly(t *testing.T) {
	f := newFixture(t, shardtest.FIFO("q", ""))
	rec := f.newRecovery()
	e := f.NewEntry(f.Builtin, "q", 1, "m")
	rec.Hold(f.Queues.Of(e), e)
	f.Queues.MarkRegistryLoaded()
	rec.Begin()
	f.reply(&nats.Msg{Reply: string(f.tracker.signer.Append(nil, tokenFor(e, workerHash("other"))))}, protocol.Acknowledged)
	for _, want := range []string{"", "sync acknowledged m"} {
		f.Advance(time.Duration(maxClaimDelay / 2))
		rec.Tick()
		shardtest.Equal(t, "store", f.Builtin.Ops(), want)
	}
}

func TestRecovery_PollsLargeShardInBatches(t *testing.T) {
	f := newFixture(t, wire.Subscription{})
	rec := f.newRecovery()
	const batches = 3
	for i := range batches * pollBatch {
		e := f.NewEntry(f.Builtin, "idle-"+strconv.Itoa(i), 0, "m")
		rec.Hold(f.Queues.Of(e), e)
	}
	served := f.NewEntry(f.Builtin, "q", 0, "served")
	rec.Hold(f.Queues.Of(served), served)
	f.Queues.MarkRegistryLoaded()
	rec.Begin()
	runPass := func() (ticks int) {
		for ticks == 0 || rec.NextDeadline() == f.Clock.Now {
			rec.Tick()
			ticks++
		}
		return ticks
	}
	shardtest.Equal(t, "ticks of the first pass", runPass(), batches+1)
	shardtest.Equal(t, "ticks after an unrelated event", runPass(), 1)
	rec.HandleReport("w", f.Clock.Now, reportOf(t))
	runPass()
	shardtest.Equal(t, "deliveries after the report", f.Deliveries(), "served>w")
	f.Advance(time.Duration(workers.Timeout))
	shardtest.Equal(t, "ticks of the last pass", runPass(), batches)
	shardtest.Equal(t, "released queues", f.Fake.Remote.Recovered, batches*pollBatch+1)
	shardtest.Equal(t, "deadline", rec.NextDeadline(), clock.Never)
}

func TestQuarantine_DeliversOneSuspectPerWorker(t *testing.T) {
	f := newFixture(t, wire.Subscription{Concurrency: 5})
	for range 2 {
		f.Enqueue("q", 0, "suspect").SetFailures(&broker.Meta{WorkerLost: wire.SuspectThreshold})
	}
	f.Enqueue("q", 0, "healthy")
	shardtest.Equal(t, "first delivery", string(f.dispatch()[0].Data), "healthy")
	for range 10 {
		f.Advance(time.Second)
		f.quarantine.Tick()
		f.dispatch()
	}
	shardtest.Equal(t, "in flight", f.tracker.InFlightCount(), 2)
}

// A new shard receives the registered workers one by one. A worker that it has not received yet may be
// running a recovered message.
func TestRecovery_WaitsUntilShardKnowsAllWorkers(t *testing.T) {
	f := newFixture(t, wire.Subscription{})
	rec := f.newRecovery()
	e := f.NewEntry(f.Builtin, "q", 0, "m")
	rec.Hold(f.Queues.Of(e), e)
	rec.Begin()
	rec.HandleReport("w", f.Clock.Now, reportOf(t))
	rec.Tick()
	shardtest.Equal(t, "deliveries while workers are missing", f.Deliveries(), "")
	f.Queues.MarkRegistryLoaded()
	rec.Tick()
	shardtest.Equal(t, "deliveries before the report is repeated", f.Deliveries(), "")
	rec.HandleReport("w", f.Clock.Now, reportOf(t))
	rec.Tick()
	shardtest.Equal(t, "deliveries once all workers are known", f.Deliveries(), "m>w")
}

// runQuarantine advances the clock by d and returns the number of deliveries in that time.
func (f *fixture) runQuarantine(d time.Duration) (deliveries int) {
	for range d / time.Second {
		f.Advance(time.Second)
		f.quarantine.Tick()
		deliveries += len(f.dispatch())
	}
	return deliveries
}

// The router of another shard delivers a suspect to the worker and fails. No router renews its
// reservation until that shard has a new owner.
func TestQuarantine_ReservationOutlastsFailover(t *testing.T) {
	const longestFailover = 15 * time.Second
	f := newFixture(t, wire.Subscription{Concurrency: 5})
	f.worker.Suspect.Renew(f.Clock.Now)
	f.Enqueue("q", 0, "suspect").SetFailures(&broker.Meta{WorkerLost: wire.SuspectThreshold})
	shardtest.Equal(t, "deliveries during the failover", f.runQuarantine(longestFailover), 0)
	shardtest.Equal(t, "deliveries after the reservation has expired", f.runQuarantine(longestFailover), 1)
}

func TestQuarantine_CountsRecoveredSuspect(t *testing.T) {
	f := newFixture(t, wire.Subscription{Concurrency: 5})
	rec := f.newRecovery()
	var announced []string
	f.quarantine.Instance, f.quarantine.Conn = "a", &shardtest.Conn{OnPublish: func(m *nats.Msg) error {
		announced = append(announced, string(m.Data))
		return nil
	}}
	running, waiting := f.NewEntry(f.Builtin, "q", 0, "running"), f.NewEntry(f.Builtin, "q", 0, "waiting")
	for _, e := range []*broker.Entry{running, waiting} {
		e.SetFailures(&broker.Meta{WorkerLost: wire.SuspectThreshold})
		rec.Hold(f.Queues.Of(e), e)
	}
	f.Queues.MarkRegistryLoaded()
	rec.Begin()
	rec.HandleReport("w", f.Clock.Now, reportOf(t, f.tokenOf(running)))
	rec.Tick()
	shardtest.Equal(t, "deliveries beside the recovered suspect", f.runQuarantine(30*time.Second), 0)
	f.reply(&nats.Msg{Reply: f.tokenOf(running)}, protocol.Acknowledged)
	shardtest.Equal(t, "deliveries after its outcome", f.runQuarantine(time.Second), 1)
	shardtest.Equal(t, "announcements", fmt.Sprintf("%q", slices.Compact(announced)), `["w a" "w a ended" "w a"]`)
}

func TestRevalidator_KeepsDeliveryFromErasedMemoryStore(t *testing.T) {
	old := string(newTokenSigner([16]byte{9}).Append(nil, Token{Key: 1}))
	for durability, want := range map[string]assignment{
		protocol.DurabilityMemory: assignmentValid,
		protocol.DurabilityFsync:  assignmentRevoked,
	} {
		f := newFixture(t, wire.Subscription{})
		rv := Revalidator{Stores: &f.Stores, Tracker: &f.tracker, Builtin: &shardtest.Builtin{Level: durability}}
		shardtest.Equal(t, durability, rv.assignmentOf(nil, old, true), want)
	}
}

func TestRevalidator_ConfirmsOnlyTheAssignedWorker(t *testing.T) {
	f := newFixture(t, wire.Subscription{})
	running, waiting := f.Enqueue("q", 0, "running"), f.Enqueue("q", 0, "waiting")
	f.dispatch()
	rv := Revalidator{Clock: &f.Clock, Stores: &f.Stores, Tracker: &f.tracker}
	shardtest.Equal(t, "own delivery", rv.assignmentOf(f.worker, f.tokenOf(running), true), assignmentValid)
	shardtest.Equal(t, "another worker's delivery", rv.assignmentOf(new(workers.Worker), f.tokenOf(running), true), assignmentRevoked)
	shardtest.Equal(t, "entry that is not in flight", rv.assignmentOf(f.worker, f.tokenOf(waiting), true), assignmentUndecided)
}

// A redrive resets the attempt number, so only the generation (the redrive count) distinguishes the
// old delivery's token from the new one's.
func TestOutcomes_EarlierGenerationIsSuperseded(t *testing.T) {
	f := newFixture(t, wire.Subscription{})
	e := f.Enqueue("q", 0, "m")
	stale := nats.Msg{Reply: f.tokenOf(e)}
	e.Generation++
	current := f.dispatch()[0]
	f.reply(&stale, protocol.Failed)
	f.reply(&stale, protocol.Acknowledged)
	shardtest.Equal(t, "failures", len(f.failed), 0)
	shardtest.Equal(t, "superseded", f.Count("q", ledger.Superseded), 2)
	shardtest.Equal(t, "store after the stale outcomes", f.Builtin.Ops(), "")
	f.reply(&current, protocol.Acknowledged)
	shardtest.Equal(t, "store after the current outcome", f.Builtin.Ops(), "acknowledged m")
}

func TestOutcomes_ForgedAndMalformedHaveNoEffect(t *testing.T) {
	f := newFixture(t, wire.Subscription{})
	var log bytes.Buffer
	f.outcomes.Log = slog.New(slog.NewTextHandler(&log, nil))
	e := f.Enqueue("q", 0, "m")
	f.dispatch()
	forged := string(newTokenSigner([16]byte{2}).Append(nil, tokenFor(e, workerHash(f.worker.ID))))
	ownFrame := string(f.tracker.signer.Append(nil, frameToken(uint64(e.Key), f.Ledger.Epoch())))
	f.outcomes.Handle(&nats.Msg{Subject: forged})
	f.outcomes.Handle(&nats.Msg{Subject: forged, Header: nats.Header{protocol.HeaderStatus: {"503"}}})
	f.outcomes.Handle(&nats.Msg{Subject: ownFrame})
	for range 100 {
		f.outcomes.Handle(&nats.Msg{Subject: clientwire.OutcomeFrame, Data: []byte("garbage")})
	}
	shardtest.Equal(t, "in flight", f.tracker.InFlightCount(), 1)
	shardtest.Equal(t, "superseded", f.Count("q", ledger.Superseded)+f.outcomes.Superseded.Load(), 0)
	shardtest.Equal(t, "log lines", bytes.Count(log.Bytes(), []byte("\n")), 7)
}

func TestAuditor_ReportDoesNotAffectOtherWorkers(t *testing.T) {
	f := newFixture(t, wire.Subscription{})
	f.Enqueue("q", 0, "m")
	f.dispatch()
	f.auditor.Workers = anyWorker{}
	f.Advance(2 * auditMargin)
	f.reportTwice("mallory/w", reportOf(t))
	shardtest.Equal(t, "in flight at the other worker", f.worker.InFlight.Load(), 1)
}

func TestLatencies_MeasureQueueAndHandlerTime(t *testing.T) {
	f := newFixture(t, wire.Subscription{Concurrency: 4})
	for range 4 {
		f.Enqueue("q", 0, "m")
	}
	f.Advance(3 * time.Second)
	sent := f.dispatch()
	f.Advance(time.Second)
	f.reply(&sent[0], protocol.Acknowledged)
	f.reply(&sent[0], protocol.Acknowledged) // superseded
	f.reply(&sent[1], protocol.Failed)
	f.reply(&sent[2], protocol.Cancelled)
	f.tracker.HandleWorkerLost(f.worker)
	got := f.Queues.Latencies.Report().Routes["q"]
	shardtest.Equal(t, "total queue time", got[latency.Queue].SumMicros, 4*3e6)
	shardtest.Equal(t, "total handler time", got[latency.Handler].SumMicros, 2*1e6)
}

func TestLatencies_DoNotAllocate(t *testing.T) {
	f := newFixture(t, wire.Subscription{})
	e := f.Enqueue("q", 0, "m")
	m := f.Builtin.Messages[e]
	m.Headers = map[string][]string{protocol.HeaderTraceparent: {"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"}}
	d := f.tracker.newDelivery(e, f.Queues.Of(e))
	shardtest.Equal(t, "allocations", testing.AllocsPerRun(100, func() {
		d.observeDispatch(m)
		d.observeQueueTime(&f.Clock)
		d.observeOutcome(&f.Clock)
	}), 0)
}

func TestEstimateRemoteAge_UsesDeliveriesDuringBacklog(t *testing.T) {
	f := newFixture(t, wire.Subscription{})
	q := f.Queues.Of(f.Enqueue("q", 0, "m"))
	f.Advance(time.Hour)
	before := f.Clock.Now - int64(time.Second)
	shardtest.Equal(t, "age without deliveries", q.LastDispatch.EstimateRemoteAge(f.Clock.Now, before), time.Second)
	f.dispatch()
	f.Advance(time.Minute)
	shardtest.Equal(t, "age after a delivery from the backlog", q.LastDispatch.EstimateRemoteAge(f.Clock.Now, before), time.Hour+time.Minute)
	shardtest.Equal(t, "age of a later backlog", q.LastDispatch.EstimateRemoteAge(f.Clock.Now, f.Clock.Now-int64(time.Second)), time.Second)
}

func TestRecovery_IgnoresReportForEarlierOwnership(t *testing.T) {
	f := newFixture(t, wire.Subscription{})
	rec := f.newRecovery()
	e := f.NewEntry(f.Builtin, "q", 0, "running")
	rec.Hold(f.Queues.Of(e), e)
	f.Queues.MarkRegistryLoaded()
	rec.Begin()
	for deliveries, requested := range []int64{f.Clock.Now - 1, f.Clock.Now} {
		rec.HandleReport("w", requested, reportOf(t))
		rec.Tick()
		shardtest.Equal(t, "deliveries", len(f.dispatch()), deliveries)
	}
}

func TestRecovery_RestartsDeadlineAfterOutage(t *testing.T) {
	f := newFixture(t, wire.Subscription{})
	f.Fake.Conn.IsDown = true
	rec := f.newRecovery()
	e := f.NewEntry(f.Builtin, "q", 0, "m")
	rec.Hold(f.Queues.Of(e), e)
	f.Queues.MarkRegistryLoaded()
	rec.Begin()
	for _, want := range []string{"", "", "m>w"} {
		f.Advance(clientwire.KeepaliveTimeout - time.Second)
		rec.Tick()
		shardtest.Equal(t, "deliveries", f.Deliveries(), want)
		f.Fake.Conn.IsDown = false
	}
}
