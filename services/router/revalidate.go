package router

import (
	"context"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// serveRevalidation subscribes to the workers' revalidation requests for a shard.
func serveRevalidation(o *openShard) error {
	sub, err := mesh.Serve(o.s.mesh, "revalidate-"+o.at.name, protocol.SubjectRevalidate+o.at.name,
		func(ctx context.Context, r protocol.RevalidateRequest) (protocol.RevalidateReply, error) {
			return ask(ctx, o, func(l *shard) protocol.RevalidateReply { return revalidate(l, r) })
		})
	if err == nil {
		o.subs = append(o.subs, sub)
	}
	return err
}

// revalidate reports which of a worker's deliveries are still assigned to it.
func revalidate(l *shard, r protocol.RevalidateRequest) protocol.RevalidateReply {
	var reply protocol.RevalidateReply
	if !l.s.keeper.Holds(l.slot.name) || !l.everyone {
		return reply // the shard's state may be stale or incomplete
	}
	w := l.s.directory.worker(r.WorkerID)
	if w != nil {
		w.seen.Store(l.now) // do not declare the worker lost just after confirming its deliveries
	}
	for _, text := range r.Tokens {
		switch assignmentOf(l, w, text) {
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
func assignmentOf(l *shard, w *worker, text string) assignment {
	t, ok := l.seal.open(text)
	if !ok {
		// A NATS restart erases an in-memory store, including the signing key. Unless a remote
		// broker can redeliver the message, the worker holds the only copy.
		if len(l.remotes) == 0 && l.s.builtin.Durability("") == protocol.DurabilityMemory {
			return assignmentValid
		}
		return assignmentRevoked
	}
	e := l.entry(t.key)
	if e == nil && isOnlyCopy(l, w, t) {
		return assignmentValid
	}
	if e == nil || e.Decided || e.Slot == settled || t != l.tokenOf(e) {
		return assignmentRevoked
	}
	switch d, inFlight := e.Slot.(*delivery); {
	case !inFlight:
		// After a failover the same token may still be assigned to w.
		return assignmentUndecided
	case d.stage == running && d.c.worker == w:
		return assignmentValid
	default:
		return assignmentRevoked
	}
}

// isOnlyCopy reports whether a previous shard owner may have delivered t from a
// broker that stores no messages. Such a message is never redelivered, so
// revoking the delivery would lose it.
func isOnlyCopy(l *shard, w *worker, t token) bool {
	if t.key&broker.RemoteKey == 0 || t.key>>keyEpoch == l.arrived>>keyEpoch {
		return false
	}
	for _, c := range l.consumers[w] {
		for _, r := range l.remotes {
			if r.can.TopicsOnly && c.q.store == broker.Store(r.store) {
				return true
			}
		}
	}
	return false
}
