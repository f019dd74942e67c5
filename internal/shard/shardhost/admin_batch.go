package shardhost

import (
	"context"
	"errors"
	"unicode/utf8"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/snapshot"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// AdminBatch requests one batch of a bulk operation, such as a release or cancellation, on a shard's
// messages. It selects messages by ID, queue, topic or execution (pipeline run), or selects all of
// them. The reply is sent after the changes are committed.
type AdminBatch struct {
	Action    string             `json:"action"`
	ID        protocol.MessageID `json:"id,omitzero"`
	Queue     string             `json:"queue,omitempty"`
	Topic     string             `json:"topic,omitempty"`
	Execution string             `json:"execution,omitempty"`
	Actor     string             `json:"actor,omitempty"` // self-reported name of the initiator
	// Until is the key of the shard's newest message at the time of the first batch, and 0 in the
	// first batch itself. Keys increase in arrival order, so Until limits the operation to the
	// messages that existed when it began, even across a failover.
	Until ledger.Key `json:"until,omitempty"`
	Limit int        `json:"limit"`
	// DryRun counts all selected messages in one batch, and changes nothing.
	DryRun bool `json:"dry_run,omitempty"`
	// Snapshot, if set, limits the operation to the messages that a dry run has counted.
	Snapshot string `json:"snapshot,omitempty"`
}

// Scope returns the scope of the batch's snapshot.
func (b *AdminBatch) Scope() snapshot.Scope {
	return snapshot.Scope{Queue: b.Queue, Topic: b.Topic, Execution: b.Execution}
}

// AdminBatchResult is the reply to an AdminBatch.
type AdminBatchResult struct {
	Count int64      `json:"count"`
	Until ledger.Key `json:"until"`
	More  bool       `json:"more,omitempty"`
	// Refused counts the messages that were skipped because the operation is not allowed on them.
	// The count is partial while More is true.
	Refused int64 `json:"refused,omitempty"`
	// Snapshot identifies the messages that a dry run has counted in the shard.
	Snapshot string `json:"snapshot,omitempty"`
}

// BatchTracker counts the changes of a batch that are not yet committed to the shard's log.
// Pass it as the tag of each change, so that the commit callback can call Committed.
type BatchTracker struct {
	// Result is passed to Reply after the last commit. The tracker sets only its Count.
	Result AdminBatchResult
	Reply  func(AdminBatchResult)

	pending int64
}

// Stage counts one more pending change if staged is true, meaning that the change was added to the
// shard's next commit.
func (b *BatchTracker) Stage(staged bool) {
	if staged {
		b.pending++
	}
}

// FinishStaging must be called after the last call to Stage. It replies immediately if no change is
// pending.
func (b *BatchTracker) FinishStaging() {
	if b.pending == 0 {
		b.Reply(b.Result)
	}
}

// Committed counts one committed record and replies after the last one.
func (b *BatchTracker) Committed() {
	b.pending--
	b.Result.Count++
	if b.pending == 0 {
		b.Reply(b.Result)
	}
}

// RunAdminOp applies an operation to every shard in batches and returns the number of affected and
// refused messages. It ignores messages that reach a shard after its first batch, so it always
// terminates.
func RunAdminOp[O Owner[O]](ctx context.Context, h *Host[O], req Request[O, AdminBatch, AdminBatchResult], first AdminBatch) (done AdminBatchResult, err error) {
	results, err := mesh.FanOut(h.Names(), func(name string) (AdminBatchResult, error) { return runBatches(ctx, h, name, req, first) })
	for _, r := range results {
		done.Count += r.Count
		done.Refused += r.Refused
	}
	if err != nil {
		return done, protocol.Errorf(CauseOf(err).Code,
			"operation stopped after at least %d messages (%s); repeat the request for the rest: %v", done.Count, first.Action, err)
	}
	return done, nil
}

func runBatches[O Owner[O]](ctx context.Context, h *Host[O], name string, req Request[O, AdminBatch, AdminBatchResult], next AdminBatch) (sum AdminBatchResult, _ error) {
	for {
		done, err := SendRequest(ctx, h, name, req, next)
		if err != nil {
			return sum, err
		}
		sum.Count += done.Count
		if !done.More {
			sum.Refused = done.Refused
			return sum, nil
		}
		next.Until = done.Until
	}
}

// Target selects the messages that an operator's request applies to.
type Target struct {
	MessageID, Queue, Topic, Execution string
	All                                bool
}

// MatchesScope reports whether the queue called name is queue, subscribes to topic and belongs to
// execution. An empty argument matches every queue.
func MatchesScope(name, queue, topic, execution string) bool {
	return (queue == "" || name == queue) && (topic == "" || scope.SubscribedTopic(name) == topic) && InExecution(name, execution)
}

// maxActorLen limits the length of the actor name, which is added to each message's history.
const maxActorLen = 128

// CheckActor returns INVALID_ARGS if a name cannot be stored as the actor of a history event.
func CheckActor(actor string) error { return CheckActorWithin(actor, maxActorLen) }

// CheckActorWithin is like CheckActor, but allows only limit bytes.
func CheckActorWithin(actor string, limit int) error {
	if len(actor) > limit || !utf8.ValidString(actor) {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid actor name of %d bytes: it must be valid UTF-8 of at most %d bytes", len(actor), limit)
	}
	return nil
}

// FirstBatch returns the first batch of an operation on the target. known is false if the message
// ID is malformed, which is not an error. FirstBatch returns INVALID_ARGS unless exactly one
// selector is set, or a message ID together with a queue or topic.
func (t Target) FirstBatch(action, actor string, limit int) (first AdminBatch, known bool, err error) {
	if err := CheckActor(actor); err != nil {
		return AdminBatch{}, false, err
	}
	selectors := 0
	inQueue := t.MessageID != "" && (t.Queue != "" || t.Topic != "")
	for _, is := range []bool{t.MessageID != "" && !inQueue, t.Queue != "", t.Topic != "", t.Execution != "", t.All} {
		if is {
			selectors++
		}
	}
	if selectors != 1 {
		return AdminBatch{}, false, protocol.Errorf(protocol.CodeInvalidArgs, "nothing or too much selected to %s: set exactly one of message_id, queue, topic, execution and all (message_id may be combined with queue or topic)", action)
	}
	first = AdminBatch{Action: action, Actor: actor, Queue: t.Queue, Topic: t.Topic, Execution: t.Execution, Limit: limit}
	if t.MessageID != "" {
		first.ID, err = uuid.Parse(t.MessageID)
		return first, err == nil && first.ID != uuid.Nil, nil
	}
	return first, true, nil
}

// CauseOf is like protocol.AsError for the error that has interrupted an operation. If the service is stopping, the code
// is TIMEOUT, because the result of the last step is unknown.
func CauseOf(err error) *protocol.Error {
	if protocol.CodeOf(err) == "" && errors.Is(err, context.Canceled) {
		return protocol.Errorf(protocol.CodeTimeout, "the service stopped during the request")
	}
	return protocol.AsError(err)
}
