package client

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// ErrMessageCancelled is wrapped by the context.Cause of a handler's context when the message is cancelled
// with CancelMessage or `waybill message cancel`. The message is then neither retried nor dead-lettered, whatever the
// handler returns.
var ErrMessageCancelled = errors.New("the message was cancelled")

// handlerParent is the parent of one running handler's context.
type handlerParent struct {
	ctx      context.Context
	cancel   context.CancelCauseFunc
	delivery atomic.Pointer[Delivery] // set while its handler runs
}

// handlerParents lends a parent context to each running handler of a worker, so that a single handler
// can be canceled with a cause. Parents are reused, because creating one would slow down every delivery.
type handlerParents struct {
	root      context.Context
	cancelAll context.CancelCauseFunc

	mu   sync.Mutex // also guards deliveryRecord.parent and deliveryRecord.canceled
	free []*handlerParent
}

func newHandlerParents() *handlerParents {
	ps := &handlerParents{}
	ps.root, ps.cancelAll = context.WithCancelCause(context.Background())
	return ps
}

// acquire returns the parent for the handler of j, or nil if its message was canceled.
func (ps *handlerParents) acquire(j *deliveryRecord) *handlerParent {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	switch n := len(ps.free); {
	case j.canceled:
	case n > 0:
		j.parent, ps.free = ps.free[n-1], ps.free[:n-1]
	default:
		ctx, cancel := context.WithCancelCause(ps.root)
		j.parent = &handlerParent{ctx: ctx, cancel: cancel}
	}
	return j.parent
}

// release takes back the parent of j after its handler has returned.
func (ps *handlerParents) release(j *deliveryRecord) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if !j.canceled {
		ps.free = append(ps.free, j.parent)
	}
	j.parent.delivery.Store(nil)
	j.parent = nil
}

// running returns the delivery of j if its handler is running, and otherwise nil.
func (ps *handlerParents) running(j *deliveryRecord) *Delivery {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if j.parent == nil {
		return nil
	}
	return j.parent.delivery.Load()
}

// cancel cancels the handler of j, or prevents it from starting.
func (ps *handlerParents) cancel(j *deliveryRecord, cause error) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if j.canceled = true; j.parent != nil {
		j.parent.cancel(cause)
	}
}

// onCancelSignal cancels the handler of a delivery whose message an operator has canceled.
func (p *session) onCancelSignal(_ *nats.Msg, signal clientwire.CancelSignal) {
	if w, j := p.tracker.findOrRevoke(clientwire.SubjectOutcome+signal.Shard+"."+signal.Token, signal.Shard); w != nil {
		log := p.c.log.With("message_id", signal.MessageID)
		if d := w.parents.running(j); d != nil {
			log = w.deliveryLogger(&d.handlerCtx, d)
		}
		log.Info("cancelling the handler of a cancelled message", w.sourceKey(), w.source(), "actor", signal.Actor)
		w.parents.cancel(j, fmt.Errorf("%w by %s", ErrMessageCancelled, signal.Actor))
	}
}

// findOrRevoke returns an unfinished delivery and its worker, or nil. It records an unknown delivery as
// revoked, because a signal arrives on its own NATS subscription and can overtake the delivery.
func (m *deliveryTracker) findOrRevoke(key, shard string) (*Worker, *deliveryRecord) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if j := m.records[key]; j != nil {
		return j.worker, j
	}
	m.records[key] = &deliveryRecord{key: key, shard: shard, outcome: protocol.Revoked, finishedAt: time.Now()}
	m.retain(m.records[key])
	return nil, nil
}
