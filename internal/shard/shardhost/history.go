package shardhost

import (
	"context"
	"encoding/hex"
	"time"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// maxSearches limits the concurrent log searches of an instance. Further searches wait.
const maxSearches = 2

// HistorySearcher serves message history requests from a service's log. Create it with
// NewHistorySearcher.
type HistorySearcher struct {
	service string
	streams []string
	conn    *nats.Conn
	slots   chan struct{}
}

// NewHistorySearcher returns a searcher for the logs of a service that has the given number of shards.
func NewHistorySearcher(conn *nats.Conn, service string, shards int) *HistorySearcher {
	return &HistorySearcher{service: service, streams: shardmap.Streams(service, shards), conn: conn, slots: make(chan struct{}, maxSearches)}
}

// Find searches the log for a message. The reply is empty if the message ID is malformed.
func (t *HistorySearcher) Find(ctx context.Context, q wire.HistoryRequest) (wire.HistoryReply, error) {
	reply := wire.HistoryReply{Service: t.service, Histories: []wire.History{}}
	id, err := uuid.Parse(q.MessageID)
	if err != nil || id == uuid.Nil {
		return reply, nil
	}
	select {
	case t.slots <- struct{}{}:
		defer func() { <-t.slots }()
	case <-ctx.Done():
		return reply, ctx.Err()
	}
	found, since, err := ledger.Search(ctx, t.conn, t.streams, id)
	reply.Since = TimeOf(since)
	for _, one := range found {
		reply.Histories = append(reply.Histories, HistoryOf(one))
	}
	if err == nil {
		reply.Filtered = filteredSubscriptions(ctx, t.conn, found)
	}
	return reply, err
}

// HistoryOf converts the history of a message in one shard's log to its wire form.
func HistoryOf(t *ledger.EntryHistory) wire.History {
	m, meta := t.Message, &t.Meta
	result := wire.History{
		Ledger: t.Ledger, Key: uint64(t.Key), Queue: meta.Queue, PublishedAt: TimeOf(m.PublishedAt), Publisher: clientwire.PublisherName(m.Publisher), SizeBytes: len(m.Body),
		Group: m.Group, Priority: m.Priority, ExpiresAt: TimeOf(m.Expiry()), UniqueKey: meta.UniqueKey().Key, Attempt: meta.Attempt, Generation: meta.Generation,
		WorkerLost: meta.WorkerLost, Incomplete: meta.Incomplete, Due: TimeOf(meta.Due), LastFailure: TimeOf(meta.LastFailure),
		Reason: meta.Reason, Subscription: meta.Source,
		AcceptedAt: TimeOf(t.AcceptedAt), Dest: t.Dest, DecidedAt: TimeOf(t.DecidedAt), EndedAt: TimeOf(t.EndedAt),
	}
	result.Error, result.Stack = message.SplitError(meta.Error)
	if t.FinalState != 0 {
		result.FinalState = t.FinalState.String()
		result.Worker, result.WorkerID, result.TookMs = t.SettledBy.Name, t.SettledBy.ID, t.Duration.Milliseconds()
	}
	if parent := m.Headers[protocol.HeaderTraceparent]; len(parent) > 0 {
		result.Traceparent = parent[0]
	}
	events, omitted := message.HistoryOf(m, meta)
	result.OmittedEvents, result.Events = omitted, make([]wire.HistoryEvent, 0, len(events))
	for i := range events {
		result.Events = append(result.Events, eventOf(&events[i]))
	}
	if t.FinalState == ledger.Discarded && t.SettledBy == *ledger.ExpiryWorker {
		result.WorkerID = ""
		result.Events = append(result.Events, wire.HistoryEvent{Kind: wire.EventExpired, At: result.EndedAt, Attempt: meta.Attempt})
	}
	if t.FinalState == ledger.Discarded && t.SettledBy.Name != "" { // see Ledger.SetCanceledBy
		result.Worker = ""
		result.Events = append(result.Events, wire.HistoryEvent{
			Kind: wire.EventCancelled, At: result.EndedAt, Generation: meta.Generation, Attempt: meta.Attempt, Actor: t.SettledBy.Name,
		})
	}
	if t.FinalState == ledger.Discarded && uuid.Validate(t.SettledBy.ID) == nil { // see Ledger.SetReplacedBy
		result.WorkerID = ""
		result.Events = append(result.Events, wire.HistoryEvent{
			Kind: wire.EventReplaced, At: result.EndedAt, Generation: meta.Generation, Attempt: meta.Attempt, ReplacedBy: t.SettledBy.ID,
		})
	}
	return result
}

var eventKinds = map[message.EventKind]string{
	message.EventAttempt: wire.EventAttempt, message.EventRedriven: wire.EventRedriven,
	message.EventReleased: wire.EventReleased, message.EventDiverted: wire.EventDiverted,
	message.EventDeadLettered: wire.EventDeadLettered, message.EventEdited: wire.EventEdited,
}

func eventOf(e *message.Event) wire.HistoryEvent {
	result := wire.HistoryEvent{
		Kind: eventKinds[e.Kind], At: TimeOf(e.At), Generation: e.Generation, Attempt: e.Attempt, Outcome: e.Outcome,
		TookMs: time.Duration(e.Duration).Milliseconds(), Worker: e.Worker, WorkerID: e.WorkerID, Subscription: e.Subscription,
		Error: e.Error, Due: TimeOf(e.Due), Actor: e.Actor, Reason: e.Reason,
	}
	const traceID, spanID = 16, 8
	if len(e.Trace) >= traceID+spanID {
		result.TraceID, result.SpanID = hex.EncodeToString(e.Trace[:traceID]), hex.EncodeToString(e.Trace[traceID:traceID+spanID])
	}
	return result
}
