package router

import (
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/token"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// revalidate reports which of a worker's deliveries are still assigned to it.
func revalidate(sh *shard, r protocol.RevalidateRequest) protocol.RevalidateReply {
	var reply protocol.RevalidateReply
	if !sh.env.leases.Holds(sh.handle.name) || !sh.workersLoaded {
		return reply // the shard's state may be stale or incomplete
	}
	w := sh.env.workers.Worker(r.WorkerID)
	if w != nil {
		w.LastSeen.Store(sh.now) // do not declare the worker lost just after confirming its deliveries
	}
	for _, text := range r.Tokens {
		switch assignmentOf(sh, w, text) {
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
func assignmentOf(sh *shard, w *workers.Worker, text string) assignment {
	t, ok := sh.signer.Verify(text)
	if !ok {
		// A NATS restart erases an in-memory store, including the signing key. Unless a remote
		// broker can redeliver the message, the worker holds the only copy.
		if len(sh.remotes) == 0 && sh.env.builtin.Durability("") == protocol.DurabilityMemory {
			return assignmentValid
		}
		return assignmentRevoked
	}
	e := sh.entryByKey(t.Key)
	if e == nil && isOnlyCopy(sh, w, t) {
		return assignmentValid
	}
	if e == nil || e.Decided || e.OwnerState == stateSettled || t != sh.tokenOf(e) {
		return assignmentRevoked
	}
	switch d, inFlight := e.OwnerState.(*delivery); {
	case !inFlight:
		// After a failover the same token may still be assigned to w.
		return assignmentUndecided
	case d.stage == stageRunning && d.consumer.worker == w:
		return assignmentValid
	default:
		return assignmentRevoked
	}
}

// isOnlyCopy reports whether a previous shard owner may have delivered t from a
// broker that stores no messages. Such a message is never redelivered, so
// revoking the delivery would lose it.
func isOnlyCopy(sh *shard, w *workers.Worker, t token.Token) bool {
	if t.Key&broker.RemoteKey == 0 || t.Key>>keyEpochShift == sh.lastRemoteKey>>keyEpochShift {
		return false
	}
	for _, c := range sh.consumers[w] {
		for _, r := range sh.remotes {
			if r.caps.TopicsOnly && c.queue.store == broker.Store(r.store) {
				return true
			}
		}
	}
	return false
}
