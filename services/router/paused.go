package router

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/message"
	"github.com/waybill-mq/waybill/internal/shardhost"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/publish"
	"github.com/waybill-mq/waybill/services/router/internal/report"
)

// pausedAdmin lists, releases and cancels the delayed messages that a shard holds itself
// (shard.paused), such as FIFO messages in backoff. It runs on the shard's goroutine.
type pausedAdmin struct {
	// releasing holds the entries whose release is being committed, oldest first.
	releasing []*broker.Entry
}

// onCommit is a ledger tag that is called when its record is committed.
type onCommit func()

// Committed implements broker.CommitNotifier.
func (f onCommit) Committed() { f() }

func (o *shardHandle) ListPaused(ctx context.Context, q shardhost.PausedListRequest) (shardhost.PausedPage, error) {
	page, err := queryShard(ctx, o, func(sh *shard) shardhost.PausedPage { return sh.pausedAdmin.list(sh, &q) })
	if fit := report.TrimToPage(page.Messages); len(fit) < len(page.Messages) {
		page.Messages, page.More = fit, true
	}
	return page, err
}

// applyToPaused releases or cancels paused messages and returns when that is committed.
func (o *shardHandle) ApplyToPaused(ctx context.Context, step shardhost.AdminBatch) (shardhost.AdminBatchResult, error) {
	if step.Action != report.OpRelease && step.Action != report.OpCancel {
		return shardhost.AdminBatchResult{}, protocol.Errorf(protocol.CodeInvalidArgs, "invalid action %.64q: use %s or %s", step.Action, report.OpRelease, report.OpCancel)
	}
	committed := make(chan int64, 1)
	stageErr, err := queryShard(ctx, o, func(sh *shard) error { return sh.pausedAdmin.apply(sh, &step, committed) })
	if err := cmp.Or(err, stageErr); err != nil {
		return shardhost.AdminBatchResult{}, err
	}
	select {
	case n := <-committed:
		return shardhost.AdminBatchResult{Count: n}, nil
	case <-o.running.Done():
		return shardhost.AdminBatchResult{}, publish.ErrShardMoving
	case <-ctx.Done():
		return shardhost.AdminBatchResult{}, ctx.Err()
	}
}

func (*pausedAdmin) list(sh *shard, q *shardhost.PausedListRequest) (page shardhost.PausedPage) {
	compare := func(a, b *broker.Entry) int {
		return cmp.Or(cmp.Compare(a.Due, b.Due), bytes.Compare(a.ID[:], b.ID[:]))
	}
	cursor := &broker.Entry{Due: q.AfterDue, ID: q.AfterID}
	var entries []*broker.Entry
	for _, e := range sh.paused.entries {
		if !shardhost.MatchesScope(e.Queue.Name, q.Queue, q.Topic, q.Execution) {
			continue
		}
		page.Total++
		if compare(e, cursor) > 0 {
			entries = append(entries, e)
		}
	}
	slices.SortFunc(entries, compare)
	for _, e := range entries[:min(len(entries), max(q.Limit, 1))] {
		page.Messages = append(page.Messages, describePaused(sh.storeOf(e), e))
	}
	page.More = len(page.Messages) < len(entries)
	return page
}

// describePaused describes e without reading the log. If the body is not cached, the
// publish time comes from the message id and the size includes the headers.
func describePaused(store broker.Store, e *broker.Entry) protocol.DelayedMessage {
	m, meta, size := store.Message(e), store.Meta(e), int(e.Size)
	if m != nil {
		size = len(m.Body)
	} else {
		m = &broker.Message{ID: e.ID, PublishedAt: time.Unix(e.ID.Time().UnixTime()).UnixNano()}
	}
	if last, ok := message.LastEvent(m, &meta); ok && last.Kind == message.EventAttempt {
		meta.Error, meta.Source, meta.LastFailure = cmp.Or(last.Error, string(last.Outcome)), last.Subscription, last.At
	}
	meta.Queue = e.Queue.Name
	described := report.DescribeDelayed(&driver.StoredMessage{Message: m, Meta: meta})
	described.SizeBytes = size
	return described
}

// apply stages the step and sends the number of affected messages once it is committed.
func (a *pausedAdmin) apply(sh *shard, step *shardhost.AdminBatch, committed chan<- int64) error {
	released, cancelled := 0, 0
	for _, e := range sh.paused.extract(func(e *broker.Entry) bool {
		return (step.ID == protocol.MessageID{} || step.ID == e.ID) && shardhost.MatchesScope(e.Queue.Name, step.Queue, step.Topic, step.Execution)
	}) {
		sh.recordDelaySpan(e)
		switch {
		case step.Action == report.OpCancel:
			delete(sh.requeueCounts, e.Key)
			sh.settle(e, sh.queueOf(e), ledger.Discarded)
			cancelled++
		case a.release(sh, e, step.Actor):
			released++
		default:
			sh.pause(e)
		}
	}
	if released+cancelled == 0 {
		committed <- 0
		return nil
	}
	// Records commit in order, so deleting an unused key acts as a barrier.
	return sh.ledger.PutMetadata("barrier", nil, onCommit(func() {
		a.releasing = slices.Delete(a.releasing, 0, released)
		committed <- int64(released + cancelled)
	}))
}

// release stages that e is due. As after a failed delivery, the entry is in stageRecording until
// shard.Returned makes it deliverable.
func (a *pausedAdmin) release(sh *shard, e *broker.Entry, actor string) bool {
	store := sh.storeOf(e)
	meta := store.Meta(e)
	meta.Due = 0
	meta.AddEvent(message.Event{Kind: message.EventReleased, At: sh.wall, Generation: e.Generation, Attempt: e.Attempt, Actor: actor})
	if !store.Return(e, meta) {
		return false
	}
	e.OwnerState = &delivery{entry: e, queue: sh.queueOf(e), stage: stageRecording}
	sh.unrecorded.Add(1)
	a.releasing = append(a.releasing, e)
	return true
}

// uncommitted returns the released entries that are not deliverable yet. They keep their
// position in their FIFO groups.
func (a *pausedAdmin) uncommitted() []*broker.Entry {
	return slices.DeleteFunc(slices.Clone(a.releasing), func(e *broker.Entry) bool {
		d, ok := e.OwnerState.(*delivery)
		return !ok || d.stage != stageRecording
	})
}
