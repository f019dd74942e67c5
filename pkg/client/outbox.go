package client

import (
	"context"
	"runtime"
	"sync"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

// outboxBytes is the approximate size limit of a batch. A larger outcome gets a frame of its own.
const outboxBytes = 64 << 10

// outbox batches delivery outcomes into one NATS message (a frame) per shard. Outcomes that are
// added during a send go into the next frame.
type outbox struct {
	nc   *nats.Conn
	wake chan struct{}

	sending sync.Mutex // acquired before mu
	mu      sync.Mutex
	shards  map[string]*outcomeBatch
	pending []*outcomeBatch // the non-empty batches
}

// outcomeBatch buffers the outcomes for one shard.
type outcomeBatch struct {
	subject      string
	frame, spare []byte
}

func newOutbox(nc *nats.Conn) *outbox {
	return &outbox{nc: nc, wake: make(chan struct{}, 1), shards: make(map[string]*outcomeBatch)}
}

// put queues an outcome for sending.
func (o *outbox) put(shard string, outcome *frame.Outcome) {
	for !o.append(shard, outcome) {
		o.flush()
	}
	trySignal(o.wake)
}

// append adds an outcome to the shard's batch. It returns false if the batch has no room for it.
func (o *outbox) append(shard string, outcome *frame.Outcome) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	x := o.shards[shard]
	if x == nil {
		x = &outcomeBatch{subject: clientwire.SubjectOutcome + shard + "." + clientwire.OutcomeFrame}
		o.shards[shard] = x
	}
	if len(x.frame) == 0 {
		o.pending = append(o.pending, x)
	} else if len(x.frame)+len(outcome.Text)+len(outcome.FollowUps)+len(outcome.Result) > outboxBytes {
		return false
	}
	x.frame = frame.AppendOutcome(x.frame, outcome)
	return true
}

// run sends queued outcomes until ctx is done.
func (o *outbox) run(ctx context.Context) {
	for {
		select {
		case <-o.wake:
			runtime.Gosched() // lets the other runnable handlers add their outcomes
			o.flush()
		case <-ctx.Done():
			return
		}
	}
}

// flush writes all queued outcomes to the connection. It ignores send errors, because the session
// resends unconfirmed outcomes after a reconnect.
func (o *outbox) flush() {
	o.sending.Lock()
	defer o.sending.Unlock()
	for x := o.next(); x != nil; x = o.next() {
		_ = o.nc.Publish(x.subject, x.spare)
		if cap(x.spare) > 2*outboxBytes {
			x.spare = nil
		}
	}
}

// next returns a pending batch with its outcomes moved to the spare buffer, or nil if there is
// none.
func (o *outbox) next() *outcomeBatch {
	o.mu.Lock()
	defer o.mu.Unlock()
	n := len(o.pending)
	if n == 0 {
		return nil
	}
	x := o.pending[n-1]
	o.pending = o.pending[:n-1]
	x.frame, x.spare = x.spare[:0], x.frame
	return x
}
