package router

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/shardhost"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// pausedAdmin lists, releases and cancels the delayed messages that a shard holds itself
// (lane.pauses), such as FIFO messages in backoff. It runs on the shard's goroutine.
type pausedAdmin struct {
	// releasing holds the entries whose release is being committed, oldest first.
	releasing []*broker.Entry
}

// onCommit is a ledger tag that is called when its record is committed.
type onCommit func()

// Noted implements broker.Noted.
func (f onCommit) Noted() { f() }

func (o *openShard) listPaused(ctx context.Context, q shardhost.PausedListRequest) (shardhost.PausedPage, error) {
	page, err := ask(ctx, o, func(l *shard) shardhost.PausedPage { return l.pausedAdmin.list(l, &q) })
	if fit := fitting(page.Messages); len(fit) < len(page.Messages) {
		page.Messages, page.More = fit, true
	}
	return page, err
}

// applyToPaused releases or cancels paused messages and returns when that is committed.
func (o *openShard) applyToPaused(ctx context.Context, step shardhost.Step) (shardhost.StepDone, error) {
	if step.Action != release && step.Action != cancel {
		return shardhost.StepDone{}, protocol.Errorf(protocol.CodeInvalidArgs, "invalid action %.64q: use %s or %s", step.Action, release, cancel)
	}
	committed := make(chan int64, 1)
	stageErr, err := ask(ctx, o, func(l *shard) error { return l.pausedAdmin.apply(l, &step, committed) })
	if err := cmp.Or(err, stageErr); err != nil {
		return shardhost.StepDone{}, err
	}
	select {
	case n := <-committed:
		return shardhost.StepDone{Count: n}, nil
	case <-o.running.Done():
		return shardhost.StepDone{}, errMoving
	case <-ctx.Done():
		return shardhost.StepDone{}, ctx.Err()
	}
}

func (*pausedAdmin) list(l *shard, q *shardhost.PausedListRequest) (page shardhost.PausedPage) {
	compare := func(a, b *broker.Entry) int {
		return cmp.Or(cmp.Compare(a.Due, b.Due), bytes.Compare(a.ID[:], b.ID[:]))
	}
	cursor := &broker.Entry{Due: q.AfterDue, ID: q.AfterID}
	var entries []*broker.Entry
	for _, e := range l.pauses.entries {
		if !shardhost.Within(e.Queue.Name, q.Queue, q.Topic, q.Execution) {
			continue
		}
		page.Total++
		if compare(e, cursor) > 0 {
			entries = append(entries, e)
		}
	}
	slices.SortFunc(entries, compare)
	for _, e := range entries[:min(len(entries), max(q.Limit, 1))] {
		page.Messages = append(page.Messages, describePaused(l.storeOf(e), e))
	}
	page.More = len(page.Messages) < len(entries)
	return page
}

// describePaused describes e without reading the log. If the body is not cached, the
// publish time comes from the message id and the size includes the headers.
func describePaused(store broker.Store, e *broker.Entry) protocol.WaitingMessage {
	m, meta, size := store.Message(e), store.Meta(e), int(e.Size)
	if m != nil {
		size = len(m.Body)
	} else {
		m = &broker.Message{ID: e.ID, PublishedAt: time.Unix(e.ID.Time().UnixTime()).UnixNano()}
	}
	if last, ok := ledger.LastEvent(m, &meta); ok && last.Kind == ledger.Attempted {
		meta.Error, meta.Source, meta.LastFailure = cmp.Or(last.Error, string(last.Outcome)), last.Subscription, last.At
	}
	meta.Queue = e.Queue.Name
	described := waitsFar(&broker.Letter{Message: m, Meta: meta})
	described.SizeBytes = size
	return described
}

// apply stages the step and sends the number of affected messages once it is committed.
func (a *pausedAdmin) apply(l *shard, step *shardhost.Step, committed chan<- int64) error {
	released, cancelled := 0, 0
	for _, e := range l.pauses.extract(func(e *broker.Entry) bool {
		return (step.ID == protocol.MessageID{} || step.ID == e.ID) && shardhost.Within(e.Queue.Name, step.Queue, step.Topic, step.Execution)
	}) {
		l.waited(e)
		switch {
		case step.Action == cancel:
			delete(l.handedBack, e.Key)
			l.settle(e, l.queueOf(e), ledger.Discarded)
			cancelled++
		case a.release(l, e, step.By):
			released++
		default:
			l.pause(e)
		}
	}
	if released+cancelled == 0 {
		committed <- 0
		return nil
	}
	// Records commit in order, so deleting an unused key acts as a barrier.
	return l.ledger.PutNote("barrier", nil, onCommit(func() {
		a.releasing = slices.Delete(a.releasing, 0, released)
		committed <- int64(released + cancelled)
	}))
}

// release stages that e is due. As after a failed delivery, the entry is in the recording
// stage until lane.Returned makes it deliverable.
func (a *pausedAdmin) release(l *shard, e *broker.Entry, actor string) bool {
	store := l.storeOf(e)
	meta := store.Meta(e)
	meta.Due = 0
	meta.Tell(ledger.Event{Kind: ledger.Released, At: l.wall, Generation: e.Generation, Attempt: e.Attempt, By: actor})
	if !store.Return(e, meta) {
		return false
	}
	e.Slot = &delivery{e: e, q: l.queueOf(e), stage: recording}
	l.open.Add(1)
	a.releasing = append(a.releasing, e)
	return true
}

// uncommitted returns the released entries that are not deliverable yet. They keep their
// position in their FIFO groups.
func (a *pausedAdmin) uncommitted() []*broker.Entry {
	return slices.DeleteFunc(slices.Clone(a.releasing), func(e *broker.Entry) bool {
		d, ok := e.Slot.(*delivery)
		return !ok || d.stage != recording
	})
}
