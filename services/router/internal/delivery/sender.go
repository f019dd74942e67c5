package delivery

import (
	"errors"
	"log/slog"
	"maps"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

const (
	dispatchStallDelay = 100 * time.Millisecond // pause after a failed send or without the lease
	stallLogInterval   = time.Minute            // minimum time between log lines about failed sends
)

// Sender sends deliveries to workers, singly or in frames (batches in one NATS message).
type Sender struct {
	ShardName string
	Clock     *clock.Tick
	Log       *slog.Logger
	Traces    Traces
	Ledger    Ledger
	// OutcomePrefix starts the reply subject of each delivery.
	OutcomePrefix string
	Stores        *stores.Set
	Queues        *queue.Table
	Tracker       *Tracker
	Quarantine    *Quarantine
	Conn          shardenv.Conn
	// JoinRoute is join.Table.RouteOf.
	JoinRoute func(memberQueue string, number uint64) string
	// JoinResults is join.Table.CachedPage.
	JoinResults func(queueName string, number uint64, room int) string
	// PayloadLimit and BuiltinPayloadLimit are the maximum payload sizes in bytes, on any broker and on builtin.
	PayloadLimit, BuiltinPayloadLimit uint32

	buffer       deliveryBuffer
	frames       frameBatcher
	unflushed    int   // bytes of the messages delivered since the last Flush
	stalledUntil int64 // nothing is dispatched before this time
	nextStallLog int64 // earliest time to log another failed send
}

// Open prepares the sender for use.
func (sn *Sender) Open() {
	sn.buffer.header = make(nats.Header, 16)
}

// Deliver sends e to c's worker. If e is suspected of crashing workers, the quarantine may defer it
// instead.
func (sn *Sender) Deliver(e *broker.Entry, c *queue.Consumer, m *broker.Message) {
	if queue.IsSuspect(e) && !sn.Quarantine.admit(e, c) {
		return
	}
	d := sn.Tracker.start(e, c.Source, c)
	d.observeDispatch(m)
	d.function = c.FunctionLatencies
	if e.Attempt > 1 && d.Queue.KeepsResults() {
		d.history = message.JoinHistories(m.History, sn.Stores.Of(e).Meta(e).History)
	}
	sn.unflushed += int(e.Size)
	if d.Consumer.FrameSubject != "" {
		sn.addToFrame(d, m)
		return
	}
	sn.sendUnframed(d, m)
}

// HistoryOf returns the encoded events that precede the current delivery of e, for its result. It returns nil if the
// queue keeps no results, or if a previous owner of the shard has sent the delivery.
func HistoryOf(e *broker.Entry) []byte {
	if d, ok := DeliveryOf(e); ok {
		return d.history
	}
	return nil
}

// sendUnframed sends a delivery as a NATS message of its own.
func (sn *Sender) sendUnframed(d *Delivery, m *broker.Message) {
	o, e, c := &sn.buffer, d.Entry, d.Consumer
	clear(o.header)
	maps.Copy(o.header, sn.Traces.start(d, m))
	o.setHeader(slotAttempt, protocol.HeaderAttempt, strconv.FormatUint(uint64(e.Attempt), 10))
	o.setHeader(slotMessageID, protocol.HeaderMessageID, e.ID.String())
	o.setHeader(slotTimeout, protocol.HeaderTimeout, c.TimeoutText)
	o.setHeader(slotMaxRetries, protocol.HeaderMaxRetries, c.MaxAttemptsText)
	o.setHeader(slotEpoch, protocol.HeaderEpoch, strconv.FormatUint(sn.Ledger.WorkerEpoch(), 10))
	if e.Generation > 0 {
		o.setHeader(slotGeneration, protocol.HeaderGeneration, strconv.FormatUint(uint64(e.Generation), 10))
	}
	if c.ServesAllExecutions() {
		o.setHeader(slotExecution, protocol.HeaderExecution, c.Execution)
	}
	if m.Group != "" {
		o.setHeader(slotGroup, protocol.HeaderGroup, m.Group)
	}
	if m.Priority > 0 {
		o.setHeader(slotPriority, protocol.HeaderPriority, strconv.Itoa(int(m.Priority)))
	}
	if sn.isUnsampled(o.header) {
		o.setHeader(slotTraceparent, protocol.HeaderTraceparent, tracing.NewUnsampledParent())
	}
	o.reply = sn.Tracker.signer.Append(append(o.reply[:0], sn.OutcomePrefix...), d.token)
	o.msg = nats.Msg{Subject: c.Deliver, Reply: string(o.reply), Header: o.header, Data: m.Body}
	err := sn.Conn.PublishMsg(&o.msg)
	if err == nil {
		return // the delivery is counted only when it ends, because it may reach no worker
	}
	if errors.Is(err, nats.ErrMaxPayload) || errors.Is(err, nats.ErrBadHeaderMsg) {
		sn.rejectUnsendable(d, err)
		return
	}
	if sn.Clock.Now >= sn.nextStallLog {
		sn.nextStallLog = sn.Clock.Now + int64(stallLogInterval)
		sn.Log.Warn("failed to send delivery; retrying", "queue", d.Queue.Name, "subscription", c.ID, "error", err)
	}
	sn.Stall()
	d.dropSpan()
	sn.Tracker.requeue(d)
}

// rejectUnsendable rejects a message that NATS cannot carry, for example because max_payload was
// lowered after the publish. Retrying it would block the queue.
func (sn *Sender) rejectUnsendable(d *Delivery, err error) {
	sn.Queues.EntryLogger(d.Entry).Warn("rejecting message that cannot be sent to a worker", "error", err)
	sn.Tracker.releaseCapacity(d)
	sn.Tracker.fail(d, protocol.Rejected, "failed to send the message to a worker: "+err.Error())
}

// Unflushed returns the size, in bytes, of the messages delivered since the last Flush.
func (sn *Sender) Unflushed() int { return sn.unflushed }

// Stall suspends dispatching briefly.
func (sn *Sender) Stall() { sn.stalledUntil = sn.Clock.Now + int64(dispatchStallDelay) }

// IsStalled reports whether dispatching is suspended.
func (sn *Sender) IsStalled() bool { return sn.Clock.Now < sn.stalledUntil }

// NextDeadline returns when dispatching resumes, if it is suspended.
func (sn *Sender) NextDeadline() int64 {
	if sn.IsStalled() {
		return sn.stalledUntil
	}
	return clock.Never
}

// isUnsampled reports whether tracing is enabled and a delivery has no traceparent header, which means that
// its message was not sampled when it was published.
func (sn *Sender) isUnsampled(headers map[string][]string) bool {
	return sn.Traces.Tracer != nil && len(headers[protocol.HeaderTraceparent]) == 0
}

// deliveryBuffer holds reusable memory for sending deliveries. The NATS connection copies the data
// before its publish call returns.
type deliveryBuffer struct {
	msg    nats.Msg
	header nats.Header
	values [numHeaderSlots]string
	reply  []byte
}

// Indexes into deliveryBuffer.values, one for each header that the router adds.
const (
	slotAttempt = iota
	slotMessageID
	slotTimeout
	slotMaxRetries
	slotEpoch
	slotGeneration
	slotExecution
	slotGroup
	slotPriority
	slotTraceparent
	numHeaderSlots
)

// setHeader sets a header without allocating, using slot i for its value.
func (o *deliveryBuffer) setHeader(i int, name, value string) {
	o.values[i] = value
	o.header[name] = o.values[i : i+1 : i+1]
}
