package remote

import (
	"context"
	"errors"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

const (
	// copyRetryDelay is the pause before a failed copy is written again.
	copyRetryDelay = time.Second
	// declarationTTL is how long a holding queue, in which delayed messages wait on the broker, is
	// assumed to exist after it was declared.
	declarationTTL = time.Hour
	// maxHoldingAttempts is the number of failed writes after which another holding queue is used.
	maxHoldingAttempts = 30
)

// copier retries or dead-letters a message by writing a copy of it to the broker. It acknowledges
// the original only after the broker has confirmed the copy.
type copier struct {
	*shardEnv

	topology      *topology
	live          *liveSet
	interruptions expiringMap[driver.CopyID, *pendingCopy]
}

// pendingCopy is a retry copy or dead letter that is being written. The original stays
// unacknowledged until the broker confirms the copy.
type pendingCopy struct {
	original *liveMessage
	meta     message.Meta
	out      driver.Outgoing
	writing  bool // the driver has not yet reported the result of the current write
}

// Retry writes a copy of the entry that the broker delays until meta.Due.
func (s *copier) Retry(e *broker.Entry, meta message.Meta) bool {
	return s.copy(e, meta, driver.KindRetry)
}

// DeadLetter writes a copy of the entry to the dead-letter queue.
func (s *copier) DeadLetter(e *broker.Entry, meta message.Meta) bool {
	return s.copy(e, meta, driver.KindDeadLetter)
}

func (s *copier) copy(e *broker.Entry, meta message.Meta, kind driver.Kind) bool {
	v := s.live.byKey[e.Key]
	if v == nil || v.leaving {
		return false
	}
	c := &pendingCopy{original: v, meta: meta}
	c.out = driver.Outgoing{
		Kind: kind, Target: v.queue.handle, Queue: v.queue.queue, Spec: v.queue.spec, Message: v.message, Meta: &c.meta, Copy: v.copyID.Copy + 1,
		Resent: v.redelivered,
		Done:   func(err error) { s.post(func() { s.onCopyResult(c, err) }) },
	}
	if kind == driver.KindRetry {
		c.out.Delay = v.queue.holdingDelay(&meta, meshtime.Now())
	}
	if err := s.encode(c); err != nil {
		s.log.Warn("failed to encode message copy", "queue", v.queue.queue, "message_id", e.ID, "error", err)
		return false
	}
	v.leaving = true
	s.watchCopy(v)
	if v.lost { // write the copy only after the broker has redelivered the original
		s.post(func() { s.resumeCopy(c) })
		return true
	}
	s.beginCopy(c)
	return true
}

// encode encodes the copy. A message that another program wrote to the broker may be near its size
// limit, so that Waybill's headers no longer fit. In that case encode omits the error,
// history and spans. It never changes the payload or the publisher's headers.
func (s *copier) encode(c *pendingCopy) error {
	if s.conn.Encode(&c.out) == nil {
		return nil
	}
	c.meta.Error, c.meta.History, c.meta.Spans = "", nil, ""
	return s.conn.Encode(&c.out)
}

// Transfer moves a message to another store by calling persist, and acknowledges the original once
// persist reports that the message is durable there. It returns false if persist does, or if the
// entry has already left its queue or is leaving it.
func (s *copier) Transfer(e *broker.Entry, persist func(persisted func()) bool) bool {
	v := s.live.byKey[e.Key]
	if v == nil || v.leaving {
		return false
	}
	v.leaving = true
	v.leaving = persist(func() { s.settleOriginal(v) })
	return v.leaving
}

// beginCopy writes the copy once its destination exists.
func (s *copier) beginCopy(c *pendingCopy) {
	err := s.conn.Unavailable()
	if !errors.Is(err, driver.ErrFull) {
		err = s.owner.pressure.admit(&c.out)
	}
	if err != nil {
		c.original.queue.copyErr = err
		s.post(func() { s.onCopyRefused(c) })
		return
	}
	c.writing = true
	switch {
	case c.out.Delay > 0:
		s.topology.recordDelay(c.original.queue, c.out.Delay, func() { s.prepare(c) })
	case c.out.Kind == driver.KindDeadLetter:
		s.prepare(c)
	default:
		s.conn.Write(&c.out)
	}
}

// prepare writes c once its holding queue or dead-letter queue exists.
func (s *copier) prepare(c *pendingCopy) {
	p, w := c.original.queue, &c.out
	if p.deleted { // the declaration would follow the removal
		w.Done(driver.ErrNotWritten)
		return
	}
	s.setup.Do(p.queue, func(ctx context.Context) {
		if err := p.prepare(ctx, w); err != nil {
			w.Done(err)
			return
		}
		s.conn.Write(w)
	})
}

// declaredCache holds the time at which each of a queue's holding queues, keyed by delay, and its
// dead-letter queue were last declared. It is accessed only from the queue's tasks in the
// keyedExecutor.
type declaredCache map[int64]time.Time

// deadLetterKey is the declaredCache key of the dead-letter queue.
const deadLetterKey int64 = -1

// prepare declares the destination of a copy, unless a recent declaration is still trusted.
func (p *queueState) prepare(ctx context.Context, w *driver.Outgoing) error {
	key, ttl := w.Delay, declarationTTL
	if w.Kind == driver.KindDeadLetter { // Pulsar confirms and drops a message for a deleted dead-letter queue
		key, ttl = deadLetterKey, verifyInterval
	}
	if at, done := p.declaredAt[key]; done && w.Failures == 0 && time.Since(at) < ttl {
		return nil
	}
	err := p.declareDestination(ctx, key)
	if err == nil {
		p.declaredAt[key] = time.Now()
	}
	return err
}

func (p *queueState) declareDestination(ctx context.Context, key int64) error {
	if key != deadLetterKey {
		return p.handle.DeclareHolding(ctx, key)
	}
	return p.handle.DeclareDLQ(ctx)
}

// onCopyResult settles the original once the copy is confirmed. It retries a failed copy unless the
// broker has requeued the original.
func (s *copier) onCopyResult(c *pendingCopy, err error) {
	if !c.writing {
		return // a repeated result
	}
	c.writing = false
	s.recordWrite(&c.out, err)
	v := c.original
	v.queue.copyErr, v.queue.isDoubtful = err, v.queue.isDoubtful || err != nil
	switch {
	case err == nil:
		s.finishCopy(c)
	case errors.Is(err, driver.ErrFull), driver.IsPermanent(err):
		s.onCopyRefused(c)
	case v.lost:
		s.interruptCopy(c)
	default:
		s.log.Warn("message copy was not confirmed; keeping the original and retrying", "queue", v.queue.queue, "message_id", v.entry.ID, "error", err)
		c.out.Failures++
		c.out.Resent = true
		if c.out.Delay > 0 && (errors.Is(err, driver.ErrHoldingConflict) || c.out.Failures%maxHoldingAttempts == 0) {
			c.out.Delay++ // use another holding queue: this one has conflicting arguments or keeps failing
		}
		s.after(copyRetryDelay, func() { s.resumeCopy(c) })
	}
}

// onCopyRefused stores the message in the mesh, because the broker cannot take its copy. Waiting
// for space could last forever: the unacknowledged original itself occupies the full queue, and such
// originals would fill the prefetch window. Only a message that the mesh cannot store waits.
func (s *copier) onCopyRefused(c *pendingCopy) {
	v := c.original
	if v.lost {
		s.interruptCopy(c)
		return
	}
	v.leaving = false // allows Transfer, which sets it again
	if s.shard.CopyRefused(&v.entry, c.meta) {
		return
	}
	v.leaving = true
	s.after(copyRetryDelay, func() { s.resumeCopy(c) })
}

// finishCopy settles the original of a confirmed copy.
func (s *copier) finishCopy(c *pendingCopy) {
	v, outcome := c.original, ledger.DeadLettered
	switch {
	case c.out.Kind == driver.KindRetry:
		outcome = ledger.Retried
		v.queue.lastWrite = time.Now()
		s.trackInTransit(v, time.Duration(c.out.Delay)*time.Millisecond)
	case c.out.Failures > 0 || v.redelivered:
		s.scheduleDLQDedup(v.queue)
	}
	s.live.reportLeaving(v, outcome, &c.meta)
	s.settleOriginal(v)
}

// settleOriginal acknowledges a message that is now stored elsewhere, and notifies the shard that
// the message has left its queue.
func (s *copier) settleOriginal(v *liveMessage) {
	s.live.untrack(v)
	s.live.retryStates.deleteRetryState(v)
	s.live.acknowledge(v, nil)
	v.entry.Decided = true
	s.shard.HandoverStarted(&v.entry)
	s.shard.HandoverDone(&v.entry)
}

// trackInTransit records that the retry copy of v is expected back in its queue after delay, unless
// the copy has already arrived.
func (s *copier) trackInTransit(v *liveMessage, delay time.Duration) {
	next := v.copyID
	next.Copy++
	if !s.live.hasSeen(next) {
		s.owner.inTransit.add(next, delay)
	}
}

// resumeCopy writes the copy again, unless the broker has requeued the original in the meantime.
func (s *copier) resumeCopy(c *pendingCopy) {
	if c.original.lost {
		s.interruptCopy(c)
		return
	}
	s.beginCopy(c)
}

// interruptCopy abandons a copy whose original the broker has requeued. The broker may or may not
// have the copy. The handler's outcome is known, so when the original is redelivered, the same copy
// is written again without running the handler.
func (s *copier) interruptCopy(c *pendingCopy) {
	v := c.original
	if v.own {
		s.interruptions.put(v.copyID, c, interruptedCopyTTL)
	} else {
		s.shard.HandoverAborted(&v.entry)
	}
	s.live.untrackRequeued(v)
	s.shard.Lost(&v.entry)
}

// interruptedCopyTTL is how long an interrupted copy is remembered while waiting for the redelivery
// of its original. It is the longest broker outage that this covers.
const interruptedCopyTTL = 10 * time.Minute

// resumeInterruptedCopy reports whether v is the original of an interrupted copy, and if so writes
// that copy.
func (s *copier) resumeInterruptedCopy(v *liveMessage) bool {
	c, ok := s.interruptions.get(v.copyID)
	if !ok || !v.own {
		return false
	}
	s.interruptions.remove(v.copyID)
	v.redelivered = true
	if !s.copy(&v.entry, c.meta, c.out.Kind) {
		return false
	}
	s.shard.MarkLeaving(&v.entry)
	return true
}

// dedupDelay is the delay before a dead-letter queue is scanned for duplicates.
const dedupDelay = time.Second

// scheduleDLQDedup schedules the removal of duplicates from a queue's dead letters. A dead letter
// may be written twice after a failed write or a redelivery of its original.
func (s *copier) scheduleDLQDedup(p *queueState) {
	if p.dedupScheduled {
		return
	}
	p.dedupScheduled = true
	s.after(dedupDelay, func() {
		p.dedupScheduled = false
		if s.conn.Unavailable() != nil {
			s.scheduleDLQDedup(p)
			return
		}
		s.owner.running.Go(func() {
			if err := p.handle.DedupDeadLetters(s.ctx); err != nil {
				s.log.Warn("failed to remove duplicate dead letters", "queue", p.queue, "error", err)
			}
		})
	})
}
