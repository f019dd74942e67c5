package driverutil

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// DeadLetterReader reads one dead-letter queue, oldest first. The broker withholds the dead letters that
// it has read from other consumers until they are settled or the reader is closed. It must buffer
// only a bounded number of bytes, and must not retain the messages that it has returned.
type DeadLetterReader interface {
	// Next returns the next dead letter, or nil at the end.
	Next(ctx context.Context) (*driver.Delivery, error)
	// Write writes at most AdminBatchSize messages to the main queue, which it creates if necessary,
	// and returns once the broker has confirmed all of them.
	Write(ctx context.Context, all []*driver.Outgoing) error
	// Settle removes dead letters that Next has returned.
	Settle(ctx context.Context, all []*driver.Delivery) error
	// Name returns the name of the dead-letter queue on the broker.
	Name() string
	// Unread returns the number of dead letters that Next has not returned yet, and makes Next
	// continue up to the last of them. It returns an error if the reader may no longer hold the
	// dead letters that it has read, such as after a lost connection.
	Unread(ctx context.Context) (int64, error)
	// Close requeues the unsettled dead letters, and returns once another reader can read them.
	Close(ctx context.Context) error
}

const (
	// scanIdleTimeout is how long a queue stays open for the next page of a series.
	scanIdleTimeout = 30 * time.Second
	// maxScanAge limits how long dead letters stay unacknowledged. It is below RabbitMQ's default
	// consumer timeout.
	maxScanAge = 10 * time.Minute
	// maxShortScans is the number of open scans above which only long queues stay open.
	maxShortScans = 32
	// scanCloseTimeout limits the time to close a queue that no request is using.
	scanCloseTimeout = 30 * time.Second
)

// DeadLetters implements driver.Admin.VisitDeadLetters with a driver's DeadLetterReader.
//
// Brokers cannot resume reading at a position, so DeadLetters keeps a queue's reader open between
// the pages of a series. All operations on that queue then share this open scan, and none misses
// the dead letters that it holds.
type DeadLetters struct {
	// Open returns a reader of the queue's dead letters. If id is not zero, the reader may omit
	// other messages. Open must be set if the broker has dead letters.
	Open func(queue string, id protocol.MessageID) (DeadLetterReader, error)

	base   *Base
	locks  KeyedMutex
	scans  Map[*scan]   // the open scan of each queue; changed only with the queue locked
	open   atomic.Int64 // number of scans
	cached atomic.Int64 // bytes in the caches of all scans
}

// VisitDeadLetters implements driver.Admin with b.DeadLetters.
func (b *Base) VisitDeadLetters(ctx context.Context, queue string, v driver.Visit) (result driver.VisitResult, err error) {
	d := &b.DeadLetters
	s, unlock, err := d.lock(ctx, queue)
	if err != nil {
		return result, err
	}
	defer unlock()
	if s == nil && v.Page == nil {
		return d.visitOnce(ctx, queue, &v)
	}
	if s == nil {
		if s, err = d.startScan(ctx, queue, v.Page.Done); err != nil {
			return result, err
		}
	}
	result, err = s.visit(ctx, &v)
	switch {
	case errors.Is(err, errStillIndexing):
		err = b.Errorf(protocol.CodeUnavailable, "is still reading the dead letters of %s for a search or task; retry shortly", queue)
	case err == nil && result.More && v.Page != nil && d.isWorthKeeping(s):
		s.expires = time.Now().Add(scanIdleTimeout)
	case err != nil || s.expires.IsZero():
		err = errors.Join(err, d.closeScan(ctx, s))
	}
	return result, err
}

// isWorthKeeping reports whether a scan should stay open for the next page. Each scan can have its
// own connection, so a search of many short queues rereads them instead.
func (d *DeadLetters) isWorthKeeping(s *scan) bool {
	return d.open.Load() <= maxShortScans || !s.indexed || len(s.index) > AdminBatchSize
}

// visitOnce visits the dead letters in the broker's order, without an index or cache.
func (d *DeadLetters) visitOnce(ctx context.Context, queue string, v *driver.Visit) (result driver.VisitResult, err error) {
	r, err := d.Open(queue, v.ID)
	if err != nil {
		return result, err
	}
	changes := changeBatch{queue: queue, visit: v}
	for _, err = r.Unread(ctx); err == nil && !result.More; {
		var m *driver.Delivery
		if m, err = r.Next(ctx); m == nil {
			break
		}
		if v.ID == noID || v.ID == m.Message.ID {
			result.More = changes.decide(m, r.Name(), driver.Position{}) == driver.Stop
		}
		if changes.isFull() {
			err = changes.commit(ctx, r)
		}
	}
	if err == nil {
		err = changes.commit(ctx, r)
	}
	result.Changed = changes.committed
	return result, errors.Join(err, closeDeadLetters(ctx, r))
}

// closeDeadLetters closes r even if ctx has ended. Otherwise the next reader could miss the dead letters
// that the broker is still requeuing.
func closeDeadLetters(ctx context.Context, r DeadLetterReader) error {
	if ctx.Err() == nil {
		return r.Close(ctx)
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), scanCloseTimeout)
	defer cancel()
	return r.Close(ctx)
}

// Count returns the number of dead letters of a queue, on a broker that does not count
// unacknowledged messages. It waits for a running visit, and calls count if the queue is not open.
func (d *DeadLetters) Count(ctx context.Context, queue string, count func() (int64, error)) (int64, error) {
	s, unlock, err := d.lock(ctx, queue)
	if err != nil {
		return 0, err
	}
	defer unlock()
	if s == nil {
		return count()
	}
	return s.held + s.unread, nil
}

// Exclude closes the queue's open scan and runs f while no visit can start. A driver deletes a
// dead-letter queue in f, so that a scan cannot redrive the deleted dead letters from its cache.
func (d *DeadLetters) Exclude(ctx context.Context, queue string, f func() error) error {
	s, unlock, err := d.lock(ctx, queue)
	if err != nil {
		return err
	}
	defer unlock()
	if s != nil {
		d.abandon(s)
	}
	return f()
}

// lock locks a queue. It returns the queue's open scan, if it has one that is still usable.
func (d *DeadLetters) lock(ctx context.Context, queue string) (s *scan, unlock func(), err error) {
	if unlock, err = d.locks.LockContext(ctx, queue); err != nil {
		return nil, nil, d.base.Wrap("failed to wait for another operation on the dead letters of "+queue, err)
	}
	if s = d.scans.Get(queue); s == nil {
		return nil, unlock, nil
	}
	s.unread, err = s.reader.Unread(ctx)
	switch {
	case ctx.Err() != nil:
		unlock()
		return nil, nil, d.base.Wrap("failed to count the dead letters of "+queue, ctx.Err())
	case err != nil || time.Since(s.opened) > maxScanAge:
		d.abandon(s) // the caller starts a new scan
		s = nil
	}
	return s, unlock, nil
}

// startScan opens a queue until its scan expires, done is closed or the driver is closed.
func (d *DeadLetters) startScan(ctx context.Context, queue string, done <-chan struct{}) (*scan, error) {
	s := &scan{owner: d, queue: queue, closed: make(chan struct{})}
	if err := s.open(ctx); err != nil {
		return nil, err
	}
	d.scans.Store(queue, s)
	d.open.Add(1)
	d.base.Running.Go(func() {
		for wait := scanIdleTimeout; wait > 0; {
			idle := false
			select {
			case <-time.After(wait):
				idle = true
			case <-done:
			case <-d.base.Ctx.Done():
			case <-s.closed:
			}
			unlock := d.locks.Lock(queue)
			if wait = time.Until(s.expires); !idle || wait <= 0 {
				wait = 0
				d.abandon(s)
			}
			unlock()
		}
	})
	return s, nil
}

// abandon closes a scan on which no request depends. The broker requeues the dead letters even if
// closing fails, because the connection is then lost.
func (d *DeadLetters) abandon(s *scan) {
	ctx, cancel := context.WithTimeout(d.base.Ctx, scanCloseTimeout)
	defer cancel()
	if err := d.closeScan(ctx, s); err != nil {
		d.base.Log.Debug("failed to close a dead-letter scan", "queue", s.queue, "error", err)
	}
}

// closeScan closes a scan unless it is already closed.
func (d *DeadLetters) closeScan(ctx context.Context, s *scan) error {
	if !d.scans.CompareAndDelete(s.queue, s) {
		return nil
	}
	d.open.Add(-1)
	close(s.closed)
	return s.closeReader(ctx)
}

// maxBatchBytes limits the size of the messages in a changeBatch.
const maxBatchBytes = 4 << 20

// changeBatch collects the changes of a visit, so that the broker can confirm many at once.
type changeBatch struct {
	queue     string
	visit     *driver.Visit
	writes    []*driver.Outgoing
	removals  []*driver.Delivery
	bytes     int
	committed int64 // number of dead letters removed
}

// decide passes a dead letter to the visitor and adds the resulting changes to the batch.
func (c *changeBatch) decide(d *driver.Delivery, brokerQueue string, at driver.Position) driver.Action {
	m := driver.StoredMessage{Message: d.Message, Meta: d.Meta, BrokerQueue: brokerQueue, Position: at, Undated: d.Undated}
	m.Meta.Queue = c.queue
	action := c.visit.Decide(&m)
	switch action {
	case driver.Redrive:
		c.writes = append(c.writes, redriven(d, c.visit.Actor, m.Meta.Spans))
	case driver.Discard:
	default:
		return action
	}
	c.removals = append(c.removals, d)
	c.bytes += len(d.Message.Body)
	return action
}

func (c *changeBatch) isFull() bool {
	return len(c.removals) >= AdminBatchSize || c.bytes >= maxBatchBytes
}

// commitTimeout limits the time to commit one batch.
const commitTimeout = 30 * time.Second

// commit writes the new copies and then removes the originals. It continues if ctx ends in between,
// because a copy whose original stays is a duplicate.
func (c *changeBatch) commit(ctx context.Context, r DeadLetterReader) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), commitTimeout)
	defer cancel()
	if len(c.writes) > 0 {
		if err := r.Write(ctx, c.writes); err != nil {
			return err
		}
	}
	if len(c.removals) > 0 {
		if err := r.Settle(ctx, c.removals); err != nil {
			return err
		}
	}
	c.committed += int64(len(c.removals))
	c.writes, c.removals, c.bytes = nil, nil, 0
	return nil
}
