package delivery

import (
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// Revalidator tells a worker that was disconnected which of its deliveries it may still run.
type Revalidator struct {
	Clock     *clock.Tick
	Stores    *stores.Set
	Queues    *queue.Table
	Consumers *queue.Consumers
	Tracker   *Tracker
	Auditor   *Auditor
	Lease     shardenv.Lease
	Workers   Workers
	Builtin   shardenv.Builtin
}

// Revalidate reports which of a worker's deliveries are still assigned to it.
func (rv *Revalidator) Revalidate(r clientwire.RevalidateRequest) clientwire.RevalidateReply {
	var reply clientwire.RevalidateReply
	if !rv.Lease.HoldsLease() || !rv.Queues.RegistryLoaded {
		return reply // the shard's state may be stale or incomplete
	}
	w := rv.Workers.Worker(r.WorkerID)
	if w != nil {
		w.LastSeen.Store(rv.Clock.Now) // do not declare the worker lost just after confirming its deliveries
	}
	unstarted := make(map[string]bool, len(r.Unstarted))
	for _, text := range r.Unstarted {
		unstarted[text] = true
	}
	for _, text := range r.Tokens {
		switch rv.assignmentOf(w, text, !unstarted[text]) {
		case assignmentValid:
			reply.Valid = append(reply.Valid, text)
		case assignmentRevoked:
			reply.Revoked = append(reply.Revoked, text)
		case assignmentUndecided:
		}
	}
	return reply
}

// assignment is the result of revalidating one delivery.
type assignment uint8

const (
	assignmentUndecided assignment = iota
	assignmentValid
	assignmentRevoked
)

// assignmentOf revalidates one token for w, which is nil if the worker is not registered.
func (rv *Revalidator) assignmentOf(w *workers.Worker, text string, hasStarted bool) assignment {
	t, ok := rv.Tracker.signer.Verify(text)
	if !ok {
		// A NATS restart erases an in-memory store, including the signing key. Unless a remote
		// broker can redeliver the message, the worker holds the only copy.
		if len(rv.Stores.Remotes) == 0 && rv.Builtin.Durability("") == protocol.DurabilityMemory {
			return assignmentValid
		}
		return assignmentRevoked
	}
	e := rv.Stores.Entry(t.Key)
	if e == nil && rv.isOnlyCopy(w, t) {
		return assignmentValid
	}
	if e == nil || e.Decided || queue.StateOf(e) == queue.StateSettled || !isCurrent(t, e) {
		return assignmentRevoked
	}
	switch d, inFlight := DeliveryOf(e); {
	case !inFlight:
		// After a failover the same token may still be assigned to w.
		return assignmentUndecided
	case d.stage != stageRunning || d.Consumer.Worker != w:
		return assignmentRevoked
	case hasStarted:
		d.graceUntil = rv.Clock.Now + w.TimeoutGrace.Load()
	case w.TimeoutGrace.Load() > 0 && rv.Clock.Now > d.Started+w.TimeoutGrace.Load():
		// The handler could outlast the backstop. Only a report requeues d, because the worker may have sent this
		// request twice and started the handler after the first reply.
		rv.Auditor.scheduleReport(w, reconnectMargin)
		return assignmentRevoked
	}
	return assignmentValid
}

// isOnlyCopy reports whether a previous shard owner may have delivered t from a
// broker that stores no messages. Such a message is never redelivered, so
// revoking the delivery would lose it.
func (rv *Revalidator) isOnlyCopy(w *workers.Worker, t Token) bool {
	return rv.Stores.IsFromPreviousOwner(t.Key) && rv.Consumers.ConsumesEphemeral(w)
}
