package dlq

import (
	"context"
	"fmt"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Limits of one batch of dead letters that a shard moves to a remote broker.
const (
	maxMoveCount = 256
	maxMoveBytes = 256 << 10
)

var moveCountRPC = rpc[shardhost.MoveStep, shardhost.MoveResult]{Verb: shardhost.VerbMoveCount, Handle: handleMoveCount}

// deadLetterCursor is the last dead letter that a move has visited. A shard's queues are visited in the order
// of their names.
type deadLetterCursor struct {
	Queue string  `json:"queue,omitempty"`
	After sortKey `json:"after,omitzero"`
}

// moveRequest moves a shard's next dead letters to the remote broker of their queue.
type moveRequest struct {
	Step   shardhost.MoveStep `json:"step"`
	Cursor deadLetterCursor   `json:"cursor,omitzero"`
}

// moveReply is the reply to moveRequest.
type moveReply struct {
	Result shardhost.MoveResult `json:"result"`
	Next   deadLetterCursor     `json:"next,omitzero"`
	// Code and Error describe the router's refusal. As an error of the request, UNAVAILABLE would be mistaken
	// for a DLQ shard without an owner.
	Code  protocol.Code `json:"code,omitempty"`
	Error string        `json:"error,omitempty"`
}

func (s *Service) moveRPC() rpc[moveRequest, moveReply] {
	return rpc[moveRequest, moveReply]{Verb: shardhost.VerbMove, Handle: s.handleMove}
}

// moveDeadLetters sends q to a DLQ shard.
func (s *Service) moveDeadLetters(ctx context.Context, shard string, q moveRequest) (shardhost.MoveResult, deadLetterCursor, error) {
	reply, err := shardhost.SendRequest(ctx, s.host, shard, s.moveRPC(), q)
	if err == nil && reply.Code != "" {
		err = protocol.Errorf(reply.Code, "%s", reply.Error)
	}
	return reply.Result, reply.Next, err
}

func handleMoveCount(ctx context.Context, shard *shardhost.Shard[*dlqShard], q shardhost.MoveStep) (shardhost.MoveResult, error) {
	matches, err := config.MatchQueues(q.Pattern)
	if err != nil {
		return shardhost.MoveResult{}, err
	}
	return shardhost.Query(ctx, shard, func(d *dlqShard) (r shardhost.MoveResult) {
		for queue := range d.ledger.Queues() {
			if n := stateOf(queue).index.total(); n > 0 && matches(queue.Name) {
				r.Count, r.Queues = r.Count+int64(n), r.Queues+1
			}
		}
		return r
	})
}

// moveBatch holds dead letters of one queue. They are not in the indexes while the router writes them, so
// that no other operation can take them.
type moveBatch struct {
	claimed []*deadLetter
	request shardhost.DLQMoveRequest
	visited int // including the edited and unreadable ones, which stay in the shard
	next    deadLetterCursor
	skips   skipCheck
}

func (s *Service) handleMove(ctx context.Context, shard *shardhost.Shard[*dlqShard], q moveRequest) (reply moveReply, err error) {
	matches, err := config.MatchQueues(q.Step.Pattern)
	if err != nil {
		return reply, err
	}
	b, err := claimNext(ctx, shard, matches, q)
	if err != nil {
		return reply, err
	}
	var stored shardhost.DLQMoveReply
	hasSkipped, refusal := b.skips.query(ctx, s.admit) // a broker could not refuse their redrive
	router := s.host.Routers.ForQueue(b.request.Queue)
	if len(b.claimed) > 0 && !hasSkipped && refusal == nil {
		b.request.To, b.request.Repeated = q.Step.To, q.Step.Repeated
		stored, refusal = requestRouter[shardhost.DLQMoveReply](ctx, s, router, shardhost.VerbDLQMove, b.request)
	}
	// The release runs even if ctx has ended. Only the wait for its commit ends, which would block a shutdown.
	if _, err := shardhost.Await(ctx, shard, func(d *dlqShard, respond func(struct{})) {
		d.release(b.claimed, stored.Stored, func() { respond(struct{}{}) })
	}); err != nil {
		return reply, err
	}
	if e := protocol.AsError(refusal); e != nil {
		return moveReply{Code: e.Code, Error: e.Message}, nil //nolint:nilerr // a refusal is part of the reply
	}
	if stored.Stored {
		reply.Result.Count, b.request.DeadLetters = int64(len(b.claimed)), nil
		_, _ = requestRouter[shardhost.DLQMoveReply](ctx, s, router, shardhost.VerbDLQMove, b.request) // a failure leaves only unused metadata
	}
	reply.Result.Kept, reply.Result.Done, reply.Next = int64(b.visited)-reply.Result.Count, b.visited == 0, b.next
	return reply, nil
}

// claimNext claims the next batch of a move. If it returns an error, the shard releases that batch.
func claimNext(ctx context.Context, shard *shardhost.Shard[*dlqShard], matches func(string) bool, q moveRequest) (*moveBatch, error) {
	var claimed []*deadLetter // only the shard's goroutine uses these variables
	var isAbandoned bool
	b, err := shardhost.Await(ctx, shard, func(d *dlqShard, respond func(*moveBatch)) {
		d.writes.whenIdle(func() {
			d.claim(d.nextToMove(matches, q.Cursor, min(q.Step.Limit, maxMoveCount)), func(b *moveBatch) {
				if claimed = b.claimed; isAbandoned {
					d.release(claimed, false, func() {})
				}
				respond(b)
			})
		})
	})
	if err != nil {
		shard.Send(func(d *dlqShard) {
			isAbandoned = true
			d.release(claimed, false, func() {})
		})
	}
	return b, err
}

// nextToMove returns up to limit dead letters after c, all from the first matching queue that has any.
func (d *dlqShard) nextToMove(matches func(string) bool, c deadLetterCursor, limit int) (letters []*deadLetter) {
	after := &deadLetter{failedAt: c.After.FailedAt, id: c.After.ID, key: c.After.Key}
	isVisited := func(l *deadLetter) bool { return l.entry.Queue.Name == c.Queue && compareDeadLetters(l, after) <= 0 }
	var next *ledger.Queue
	for q := range d.ledger.Queues() {
		items := stateOf(q).index.items
		if len(items) > 0 && q.Name >= c.Queue && (next == nil || q.Name < next.Name) && !isVisited(items[len(items)-1]) && matches(q.Name) {
			next = q
		}
	}
	if next == nil {
		return nil
	}
	size := 0
	for _, l := range stateOf(next).index.items {
		if l.removed || isVisited(l) {
			continue
		}
		if size += int(l.entry.Size); len(letters) > 0 && (len(letters) >= limit || size > maxMoveBytes) {
			break
		}
		letters = append(letters, l)
	}
	return letters
}

// claim reads dead letters and removes those that can be moved from the indexes.
func (d *dlqShard) claim(letters []*deadLetter, respond func(*moveBatch)) {
	b := &moveBatch{visited: len(letters)}
	if len(letters) == 0 {
		respond(b)
		return
	}
	last := letters[len(letters)-1]
	b.request.Queue = last.entry.Queue.Name
	b.next = deadLetterCursor{Queue: b.request.Queue, After: last.sortKey()}
	d.load(letters, func(items []scanItem) {
		for i := range items {
			l, m, meta := items[i].letter, items[i].message, items[i].meta
			if l.removed || m == nil || m.Edits > 0 || d.writes.editing == l.id { // a broker cannot store the original payload of an edit
				continue
			}
			d.remove(l)
			d.pendingRemoval[l.id]++
			b.skips.add(location{l.id, meta.Queue}, meta.Run())
			meta.Due = 0 // see Incoming
			b.claimed = append(b.claimed, l)
			b.request.Refs = append(b.request.Refs, fmt.Sprintf("%s %d %s", d.ledger.Name(), l.key, l.id))
			b.request.DeadLetters = append(b.request.DeadLetters, shardhost.EncodeDeadLetter(m, &meta))
		}
		respond(b)
	})
}

// release deletes claimed dead letters if they were moved, and otherwise returns them to the indexes. It calls
// done after the commit.
func (d *dlqShard) release(claimed []*deadLetter, moved bool, done func()) {
	for _, l := range claimed {
		e := l.entry
		if moved && d.ledger.Settle(e, ledger.Moved, nil) {
			d.ledger.CountWith(e.Queue, ledger.HandoversSent)
			continue
		}
		d.finishRemoval(e)
		d.insert(&deadLetter{entry: e, failedAt: l.failedAt, id: l.id, key: l.key, cause: l.cause})
	}
	// Records commit in order. Deleting an unused key changes nothing, and cannot exceed the size limit.
	_ = d.ledger.PutMetadata("barrier", nil, onCommit(done))
}
