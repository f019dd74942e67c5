package result

import (
	"cmp"
	"context"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/history"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/delivery"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// VerbStatus is served by the owner of a router shard: Request → protocol.MessageStatus.
const VerbStatus = "status"

// publishWait is the age of a message ID up to which a wait outlasts the absence of its message. The producer may have
// chosen the ID for a publish that is still to come, as from an outbox table.
const publishWait = time.Minute

// Request requests the status of a message from its router shard.
type Request struct {
	shardhost.FindRequest
	WaitMs int64 `json:"wait_ms,omitempty"` // see clientwire.MessageStatusRequest
	// Cancelled reports that the caller has deleted the message. The shard stores that, unless it has a result.
	Cancelled bool `json:"cancelled,omitempty"`
}

// Handle is the part of shard.Handle that this package uses.
type Handle interface {
	// Call runs f on the shard's goroutine, and waits until f or a later event calls done.
	Call(ctx context.Context, f func(done func())) error
	// Post runs f on the shard's goroutine without waiting.
	Post(f func()) bool
	// Done returns a channel that is closed when the shard has closed.
	Done() <-chan struct{}
	// HoldsLease reports whether no other router can own the shard now.
	HoldsLease() bool
	// FindElsewhere queries the shard's dlq shard or else its retry shard.
	FindElsewhere(ctx context.Context, inDLQ bool, q shardhost.FindRequest) (protocol.MessageStatus, error)
}

// Pressure is the part of backpressure.Controller that this package uses.
type Pressure interface {
	// Await receives each message in the shard for whose result a request waits, and the limit of that wait.
	Await(e *broker.Entry, wait time.Duration)
}

// Finder determines the status of the messages of one shard.
//
// A message that is not in the shard may be in the retry service, in the dlq service or inside a remote broker. It can
// move between those only through the shard. The finder therefore watches for its arrival while it queries the services,
// and starts again if it arrives.
type Finder struct {
	Table    *Table
	Stores   *stores.Set
	Ledger   *ledger.Ledger
	Reader   *shardhost.Reader
	Handle   Handle
	Pressure Pressure
}

// lookup is the state of one Request.
type lookup struct {
	*Finder
	Request
	watcher

	// loaded is the last entry whose payload was read, and payload is the result of that read.
	loaded  *broker.Entry
	payload []byte
	// archived is set if inspect has found the result in the history.
	archived *history.Item
}

// Status serves a Request. It must not be called on the shard's goroutine.
func (f *Finder) Status(ctx context.Context, q Request) (protocol.MessageStatus, error) {
	l := &lookup{Finder: f, Request: q, changed: make(chan struct{}, 1)}
	defer f.Handle.Post(func() { f.Table.watches.remove(q.MessageID, &l.watcher) })
	deadline := time.Now().Add(time.Duration(q.WaitMs) * time.Millisecond)
	mayWait := q.WaitMs > 0
	for {
		s, err := l.resolve(ctx)
		if err != nil || s.Finished || !mayWait {
			return s, err
		}
		l.loaded, l.payload = nil, nil // a parked request must not keep them
		var refusal error
		err = mesh.Park(ctx, func(parked context.Context) {
			parked, cancel := context.WithDeadline(parked, deadline)
			defer cancel()
			select {
			case <-l.changed:
			case <-parked.Done():
				mayWait = false
			case <-f.Handle.Done():
				refusal = publish.ErrShardMoving
			}
		})
		if err := cmp.Or(refusal, err); err != nil {
			return protocol.MessageStatus{}, err
		}
	}
}

// resolve returns the current status.
func (l *lookup) resolve(ctx context.Context) (protocol.MessageStatus, error) {
	for {
		s, isCertain, err := l.search(ctx)
		if err != nil {
			return protocol.MessageStatus{}, err
		}
		if !isCertain {
			continue
		}
		if s.Payload == nil && s.State != protocol.MessageSucceeded && s.State != protocol.MessageCancelled {
			s.Payload = l.payload
		}
		s.MessageID, s.Queue = l.MessageID.String(), l.Queue
		s.Handle = scope.Handle(l.Queue, s.MessageID)
		s.Finished = s.State == protocol.MessageSucceeded || s.State == protocol.MessageDead || s.State == protocol.MessageCancelled
		return s, nil
	}
}

// search queries the shard and, if necessary, the other services. isCertain is false if the message has moved meanwhile,
// or if its queue is still being indexed.
func (l *lookup) search(ctx context.Context) (_ protocol.MessageStatus, isCertain bool, _ error) {
	if s := l.success.Load(); s != nil {
		return *s, true, nil
	}
	var local protocol.MessageStatus
	var refusal error
	var isIndexed bool
	err := l.Handle.Call(ctx, func(done func()) {
		if isIndexed = l.Ledger.PrepareFind(l.Queue); !isIndexed {
			done()
			return
		}
		l.inspect(func(s protocol.MessageStatus, err error) {
			local, refusal = s, err
			done()
		})
	})
	switch {
	case err != nil:
		return protocol.MessageStatus{}, false, err
	case refusal != nil, !isIndexed:
		return local, false, refusal
	case l.archived != nil:
		local, err = l.Table.readArchived(ctx, l.archived)
		return local, true, err
	case local.State == protocol.MessageDead: // a redrive is confirmed before the message reaches the shard
		switch s, err := l.Handle.FindElsewhere(ctx, true, l.FindRequest); {
		case err != nil && l.Payload && l.payload == nil:
			return s, false, err
		case s.State == protocol.MessageReady:
			return s, true, nil
		default:
			local.Payload = s.Payload
		}
	case local.State != "":
		return local, true, nil
	default:
		for _, inDLQ := range []bool{false, true} {
			if s, err := l.Handle.FindElsewhere(ctx, inDLQ, l.FindRequest); err != nil || s.State != "" {
				return s, true, err
			}
		}
	}
	return l.confirm(ctx, local)
}

// confirm completes a search that has found the message in no other service. local is its status in the shard.
func (l *lookup) confirm(ctx context.Context, local protocol.MessageStatus) (_ protocol.MessageStatus, isCertain bool, _ error) {
	if !l.Handle.HoldsLease() { // the message may have arrived at the shard's next owner
		return local, false, publish.ErrShardMoving
	}
	absent := make(chan protocol.MessageState, 1)
	err := l.Handle.Call(ctx, func(done func()) {
		if l.Cancelled && local.State == "" && len(l.changed) == 0 {
			l.Table.Cancelled(l.Queue, l.MessageID)
		}
		absent <- l.stateIfAbsent()
		if local.State != "" || len(l.Table.watches.staged) == 0 || stores.AfterCommit(l.Ledger, done) != nil {
			done()
		}
	})
	if err != nil {
		return local, false, err
	}
	if l.Cancelled && local.State == "" {
		return protocol.MessageStatus{State: protocol.MessageCancelled}, true, nil
	}
	if len(l.changed) > 0 || local.State != "" {
		return local, len(l.changed) == 0, nil
	}
	if local.State = <-absent; local.State != "" {
		return local, true, nil
	}
	return local, true, protocol.Errorf(protocol.CodeNotFound, "message %s is not in queue %s, and no result of it is kept: "+
		"it was never published there or was purged, its execution was cancelled, or its result has expired (see the queue option result_ttl_ms)", l.MessageID, l.Queue)
}

// stateIfAbsent returns the state of a message that no ledger holds, or "" if it does not exist.
func (l *lookup) stateIfAbsent() protocol.MessageState {
	switch isRemote := l.Stores.IsOnRemote(l.Queue); {
	case l.Table.Queues.Remote.HasPendingBrokers(): // a broker that has not connected yet may hold the message
		return protocol.MessageUnknown
	case !isRemote && l.WaitMs > 0 && time.Duration(l.Table.Clock.Wall-publishTime(l.MessageID)).Abs() < publishWait:
		return protocol.MessageUnknown
	case !isRemote:
		return ""
	case l.Table.horizons.precedes(l.Queue, l.MessageID) && publishTime(l.MessageID) <= l.Table.Clock.Wall+clockSkew:
		return protocol.MessagePending
	default:
		return protocol.MessageUnknown
	}
}

// inspect calls done with the status of the message in the shard, which has no State if there is none.
func (l *lookup) inspect(done func(protocol.MessageStatus, error)) {
	l.Table.watches.add(l.MessageID, &l.watcher)
	select {
	case <-l.changed:
	default:
	}
	if item, ok := l.Table.findArchived(l.Queue, l.MessageID); ok {
		l.archived = &item
		done(protocol.MessageStatus{}, nil)
		return
	}
	result := l.Table.find(l.Queue, l.MessageID)
	var e *broker.Entry
	if result == nil || result.FinalState() != ledger.Acknowledged {
		for _, found := range l.Stores.Find(l.Queue, l.MessageID) {
			if e == nil || isLeaving(e) {
				e = found
			}
		}
	}
	switch {
	case l.Payload && e != nil && e != l.loaded:
		l.Stores.Read(e, func(m *message.Message, _ *message.Meta) {
			l.loaded, l.payload = e, shardhost.StatusPayload(m)
			l.inspect(done) // the state may have changed during the read
		})
	case result != nil && (e == nil || isLeaving(e)):
		l.load(result, done)
	case l.WaitMs > 0 && discardsResults(l.Table.Queues.Lookup(l.Queue)):
		done(protocol.MessageStatus{}, protocol.Errorf(protocol.CodeInvalidArgs,
			"cannot wait for message %s, because queue %s keeps no results: set its option result_ttl_ms (`waybill queue define --result-ttl`)", l.MessageID, l.Queue))
	case e == nil:
		done(protocol.MessageStatus{}, nil)
	default:
		if l.WaitMs > 0 {
			l.Pressure.Await(e, time.Duration(l.WaitMs)*time.Millisecond)
		}
		l.describe(e, done)
	}
}

// discardsResults reports whether q is known to keep no results. The first worker of a route can still set the option.
func discardsResults(q *queue.Queue) bool {
	return q != nil && !q.KeepsResults() && (q.Jobs != nil && q.Jobs.Definition != nil || q.Jobs == nil && q.ConsumerCount() > 0)
}

func isLeaving(e *broker.Entry) bool {
	return e.Decided || queue.StateOf(e) == queue.StateSettled || delivery.IsRecording(e)
}

// load reads a result from the log.
func (l *lookup) load(result *ledger.Entry, done func(protocol.MessageStatus, error)) {
	l.Reader.Load(l.Ledger, []*ledger.Entry{result}, func(_ int, _ *ledger.Entry, m *message.Message, meta message.Meta, err error) {
		switch {
		case err != nil:
			done(protocol.MessageStatus{}, err)
		case m == nil: // it was deleted during the read
			l.inspect(done)
		default:
			if l.Payload && result.FinalState() == ledger.DeadLettered && len(m.Body) > 0 {
				l.payload = shardhost.StatusPayload(m)
			}
			done(statusOf(m, &meta), nil)
		}
	}, func() {})
}

func statusOf(m *message.Message, meta *message.Meta) protocol.MessageStatus {
	s := protocol.MessageStatus{
		State: protocol.MessageCancelled, Attempt: meta.Attempt, FinishedAt: shardhost.TimeOf(m.PublishedAt), KeptUntil: shardhost.TimeOf(meta.Due),
		StartedAt: shardhost.TimeOf(message.LastStart(meta.History)), FailedAttempts: message.FailedAttempts(meta.History, meta.Generation),
	}
	switch ledger.Counter(meta.FinalState) { //nolint:exhaustive // any other cause is a cancellation
	case ledger.Acknowledged:
		s.State, s.Result, s.ResultError = protocol.MessageSucceeded, m.Body, meta.Error
	case ledger.DeadLettered:
		s.State, s.Reason = protocol.MessageDead, meta.Reason
		s.Error, s.Stack = message.SplitError(meta.Error)
	case ledger.ExpiredUnstarted:
		s.Reason = protocol.ReasonExpired
	}
	return s
}

// describe calls done with the status of an entry of the shard.
func (l *lookup) describe(e *broker.Entry, done func(protocol.MessageStatus, error)) {
	s, now := protocol.MessageStatus{State: protocol.MessageReady, Attempt: e.Attempt}, l.Table.Clock
	switch d, isInFlight := delivery.DeliveryOf(e); {
	case isInFlight:
		s.State, s.Progress = protocol.MessageRunning, d.Progress
		if d.Consumer != nil {
			s.StartedAt = shardhost.TimeOf(d.StartedAt())
		}
	case e.Unique && queue.StateOf(e) == queue.StateSettled: // its replacement is not committed
		s.State = protocol.MessagePending
	case e.Due > now.Wall:
		l.Stores.Read(e, func(m *message.Message, meta *message.Meta) {
			if m == nil && l.Stores.Entry(e.Key) != e { // it has left during the read, usually for the retry service
				l.inspect(done)
				return
			}
			done(shardhost.StatusOf(protocol.MessageDelayed, e, m, meta), nil)
		})
		return
	case isLeaving(e), queue.StateOf(e) == queue.StateRecovering:
		s.State = protocol.MessagePending
	case l.Table.Queues.IsRefused(e):
		s.Reason, s.Error = protocol.ReasonIncompatible, l.Table.Queues.Of(e).Refusals().ErrorOf(e)
	}
	if isLeaving(e) {
		l.Ledger.Flush()
	}
	if e.Attempt <= 1 || isLeaving(e) {
		done(s, nil)
		return
	}
	generation := e.Generation
	l.Stores.Read(e, func(m *message.Message, meta *message.Meta) {
		if m != nil {
			s.FailedAttempts = message.FailedAttempts(message.JoinHistories(m.History, meta.History), generation)
		}
		done(s, nil)
	})
}
