package move

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/placement/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/publish"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

const (
	// pollInterval is the time between two checks for messages in the shard, and depthInterval between two
	// queries of an idle source.
	pollInterval  = 2 * time.Millisecond
	depthInterval = 100 * time.Millisecond
	// idleTimeout is how long a step waits without moving a message before it reports the reason.
	idleTimeout = 2 * time.Second
	// minIdlePolls is the number of checks before idleTimeout applies. A slow broker query can use up that time,
	// and the next step would have to repeat the query.
	minIdlePolls = 25
	// confirmTimeout limits the wait for a broker's confirmation.
	confirmTimeout = 15 * time.Second
	// After a batch has failed slowly, an ordered queue is left to its workers for backoffFactor times as long as
	// the batch took, up to maxBackoff.
	backoffFactor = 4
	maxBackoff    = time.Minute
	// releaseTimeout limits the release of a queue's delayed messages.
	releaseTimeout = 2 * time.Minute
)

// queueMove is the part of a step that moves one queue.
type queueMove struct {
	*step
	name    string
	queue   *queue.Queue
	session *session
	ordered bool // the queue is FIFO, or its type is not known
	// keep is set if the target cannot deliver the messages of an ordered queue before its newer ones, or if a
	// dead letter blocks one of its groups.
	keep bool
	// emptyAt is the number of the queue's publishes at a time when the target was empty, or -1.
	emptyAt  int64
	released bool // this step has released the delayed messages
	// backoff is how long the move must leave the queue alone because of backoffErr, or 0.
	backoff    time.Duration
	backoffErr error
}

// run moves the queue's ready and delayed messages from each source, and then its dead letters. It reports
// whether no messages are left.
func (m *queueMove) run(ctx context.Context) (finished bool, err error) {
	unlock, err := m.locks.LockContext(ctx, m.name)
	if err != nil {
		return false, protocol.Errorf(protocol.CodeUnavailable, "another task is moving %s", m.name)
	}
	defer unlock()
	var sources []string
	if err := m.exec(ctx, func() (err error) { sources, err = m.begin(); return err }); err != nil {
		return false, err
	}
	defer m.exec(ctx, func() error { m.end(finished); return nil }) //nolint:errcheck // fails only if the shard has closed
	for _, part := range []struct {
		name string
		move func(ctx context.Context, source string) (finished bool, err error)
	}{{"ready ", m.moveReady}, {"dead ", m.moveDead}} {
		for _, source := range sources {
			if slices.Contains(m.result.Next.Finished, part.name+source) {
				continue
			}
			if finished, err := part.move(ctx, source); !finished {
				return false, err
			}
			m.result.Next.Finished, m.progressed = append(m.result.Next.Finished, part.name+source), true
		}
	}
	return true, nil
}

// begin starts or continues the queue's session, and returns the ids of its sources.
func (m *queueMove) begin() (sources []string, err error) {
	if err := m.checkReachable(m.name); err != nil {
		return nil, err
	}
	if !m.Queues.RegistryLoaded { // the queue would be treated as FIFO, and its backlog kept in the mesh
		return nil, protocol.Errorf(protocol.CodeUnavailable, "the router has not loaded the workers from the registry yet")
	}
	q := m.Queues.GetOrCreate(m.name)
	m.queue, m.ordered, m.emptyAt = q, q.MayBeFIFO(), -1
	if r := m.Stores.Active(m.target); r != nil {
		m.keep = m.ordered && q.Topic() != "" && r.Info().SeparateTopicStorage
	}
	if m.sessions == nil {
		m.sessions = make(map[*queue.Queue]*session)
	}
	if m.session = m.sessions[q]; m.session == nil || m.session.task != m.request.Task {
		m.session = &session{task: m.request.Task}
		m.sessions[q] = m.session
	}
	if m.session.stalled != nil {
		return nil, m.session.stalled
	}
	m.session.expires = clock.Never
	q.SetHeldForMove(m.ordered)
	return slices.DeleteFunc(m.Segments.Brokers(q), func(id string) bool { return id == m.target }), nil
}

// end resumes the queue's deliveries.
func (m *queueMove) end(finished bool) {
	q := m.queue
	q.SetHeldForMove(false)
	m.session.expires = m.Clock.Now + sessionTTL
	if m.backoff > 0 {
		m.session.stalled, m.session.expires = m.backoffErr, m.Clock.Now+int64(m.backoff)
		m.releaseSources(q)
		return
	}
	if !finished {
		m.refresh(q)
		return
	}
	if m.target != builtin.Name && q.Stored != nil {
		m.result.Kept += q.Stored.Live - q.InHandover()
	}
	m.endSession(q)
}

// backOffIfSlow delays the next step for an ordered queue after a batch has failed with err. A task repeats a
// failed step after a second, so a target that does not respond would stop the queue's deliveries almost entirely.
func (m *queueMove) backOffIfSlow(took time.Duration, err error) {
	if m.ordered && took > stepDuration {
		m.backoff, m.backoffErr = min(backoffFactor*took, maxBackoff), err
	}
}

// check returns an error if the shard must not write messages of the queue to the target now.
func (m *queueMove) check() error {
	if !m.Queues.Owns(m.queue) || m.Executions.IsPurged(m.name) || m.ordered != m.queue.MayBeFIFO() {
		return protocol.Errorf(protocol.CodeUnavailable, "queue %s has just changed", m.name)
	}
	return m.checkTarget(m.name, m.target, m.request.Pattern)
}

// checkTarget returns an error unless the queue is routed to the target, and this router may write to it.
func (mv *Mover) checkTarget(name, target, pattern string) error {
	switch {
	case mv.Queues.Draining:
		return publish.ErrShardMoving
	case !mv.Handle.HoldsLease(): // the log rejects a former owner's writes, but a remote broker does not
		return publish.ErrNoLease
	case mv.Stores.ByID(target) == nil:
		return protocol.Errorf(protocol.CodeUnavailable, "the router is not connected to broker %s", mv.Stores.Placement.NameOf(target))
	default:
		return mv.checkRoute(name, target, pattern)
	}
}

// moveReady moves the ready and delayed messages of a source, and reports whether it has finished.
func (m *queueMove) moveReady(ctx context.Context, source string) (finished bool, err error) {
	var reason string
	var idlePolls int
	for idleSince, nextQuery := time.Now(), time.Now(); m.remaining() > 0; {
		moved, waiting, err := m.moveBatch(ctx, source)
		m.addMoved(moved)
		if err != nil {
			return false, err
		}
		switch {
		case moved > 0 && reason != "":
			nextQuery = time.Now().Add(depthInterval)
		case source == builtin.Name:
			reason = fmt.Sprintf("messages of %s are being delivered", m.name)
			if moved == 0 && !waiting {
				return true, nil
			}
		case !time.Now().Before(nextQuery):
			if reason, err = m.pollSource(ctx, source); reason == "" {
				return err == nil, err
			}
			nextQuery = time.Now().Add(depthInterval)
		}
		idlePolls++
		if moved > 0 {
			idleSince, idlePolls = time.Now(), 0
		} else if idlePolls > minIdlePolls && time.Since(idleSince) > idleTimeout || !mesh.Sleep(ctx, pollInterval) {
			return false, protocol.Errorf(protocol.CodeUnavailable, "%s", reason)
		}
	}
	return false, nil
}

// depthOn returns the queue's snapshot and depth on a remote broker. The snapshot's Broker is nil if the
// broker does not have the queue.
func (m *queueMove) depthOn(ctx context.Context, id string) (rq brokerpool.Queue, d driver.Depth, err error) {
	err = m.exec(ctx, func() error {
		for _, at := range m.Stores.RemoteQueuesNamed(m.name) {
			if at.ID == id && m.isSource(&at) {
				rq = at
			}
		}
		if rq.Broker != nil {
			rq.Live = 0 // include a connection that is being replaced
			for _, r := range m.Stores.RemotesByID(id) {
				rq.Live += int64(r.Store.LiveCount(m.name))
			}
		}
		return nil
	})
	if err == nil && rq.Broker != nil {
		d, err = rq.DepthWithTimeout(ctx)
	}
	return rq, d, err
}

// pollSource makes a remote source deliver its remaining messages, and describes them. It returns "" if the
// source has none or cannot be queried.
func (m *queueMove) pollSource(ctx context.Context, source string) (reason string, err error) {
	rq, d, err := m.depthOn(ctx, source)
	if err != nil || rq.Broker == nil {
		return "", err
	}
	if d.Ready+d.Delayed+rq.Live == 0 {
		return m.confirmEmpty(ctx, source)
	}
	if err := m.onSource(ctx, source, true, func(*stores.Remote) {}); err != nil {
		return "", err
	}
	if d.Ready == 0 && d.Delayed > 0 && !m.released {
		m.released = true
		if err := m.releaseDelayed(ctx, &rq); err != nil {
			return "", err
		}
	}
	return fmt.Sprintf("%s has %d ready, %d delayed and %d delivered messages on broker %s", m.name, d.Ready, d.Delayed, rq.Live, rq.Name()), nil
}

// onSource starts or stops consuming the queue from a source, and then calls f on the shard's goroutine.
func (m *queueMove) onSource(ctx context.Context, source string, consume bool, f func(r *stores.Remote)) error {
	return m.exec(ctx, func() error {
		r := m.Stores.Active(source)
		if r == nil {
			return protocol.Errorf(protocol.CodeUnavailable, "the router is not connected to broker %s", m.Stores.Placement.NameOf(source))
		}
		r.Moving[m.name] = consume
		m.refresh(m.queue)
		f(r)
		return nil
	})
}

// releaseDelayed makes a source deliver its delayed messages now, with their due times. A broker that cannot do
// so delivers them when they are due. The release can outlast ctx, but it ends when the shard closes, because it would
// otherwise delay the router's shutdown.
func (m *queueMove) releaseDelayed(ctx context.Context, rq *brokerpool.Queue) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
	defer cancel()
	go func() {
		select {
		case <-m.Handle.Done():
			cancel()
		case <-ctx.Done():
		}
	}()
	err := m.uncounted(ctx, m.name, func() error {
		_, err := rq.ApplyDelayedOp(ctx, m.name, rq.Delays, driver.AdminOp{
			Redrive: true, KeepDue: true, MarkReleased: func(context.Context, []driver.StoredMessage) error { return nil },
		})
		return err
	})
	if errors.Is(err, errors.ErrUnsupported) || protocol.CodeOf(err) == protocol.CodeUnsupported {
		return nil
	}
	return retryable(err)
}

// retryable converts an error that can end by itself or through an operator to UNAVAILABLE, so that the task waits.
func retryable(err error) error {
	if code := protocol.CodeOf(err); code == protocol.CodeLimitExceeded || code == protocol.CodeQuotaExceeded {
		return protocol.Errorf(protocol.CodeUnavailable, "%s", protocol.AsError(err).Message)
	}
	return err
}

// uncounted calls f while the queue's counters are not compared with its brokers.
func (mv *Mover) uncounted(ctx context.Context, name string, f func() error) error {
	var end func(uncertain bool)
	if err := mv.exec(ctx, func() error { end = mv.Accounts.BeginAdminOp(name); return nil }); err != nil {
		return err
	}
	defer mv.exec(ctx, func() error { end(false); return nil }) //nolint:errcheck // fails only if the shard has closed
	return f()
}

// confirmEmpty checks a source that appears to be empty again, after its deliveries have stopped, because its depth
// omits the messages on the wire. It returns "" if the source is empty or cannot be queried.
func (m *queueMove) confirmEmpty(ctx context.Context, source string) (reason string, err error) {
	stopped := make(chan bool, 1)
	if err := m.onSource(ctx, source, false, func(r *stores.Remote) { r.Store.Pause(m.name, func(quiet bool) { stopped <- quiet }) }); err != nil {
		return "", err
	}
	quiet := false
	select {
	case quiet = <-stopped:
	case <-time.After(confirmTimeout): // the callback is dropped if the shard closes
	}
	rq, d, err := m.depthOn(ctx, source)
	switch {
	case err != nil || rq.Broker == nil:
		return "", err
	case !quiet || d.Ready+d.Delayed+d.Active+rq.Live > 0:
		return fmt.Sprintf("%s still has a consumer on broker %s, which may hold messages", m.name, rq.Name()), nil
	case m.Accounts.HasPendingShortfall(m.name):
		return m.shortfallReason(), nil
	default:
		return "", m.exec(ctx, func() error { m.releaseSource(source); return nil })
	}
}

// releaseSource returns an emptied source to normal consumption, so that its redriven dead letters are delivered
// while the move continues.
func (m *queueMove) releaseSource(source string) {
	for _, r := range m.Stores.RemotesByID(source) {
		delete(r.Moving, m.name)
	}
	m.refresh(m.queue)
}

func (m *queueMove) shortfallReason() string {
	return "the brokers report fewer messages of " + m.name + " than its counters expect; see `waybill mesh reconcile`"
}

// inspectTarget sets keep if the target has messages of the queue, and otherwise sets emptyAt.
func (m *queueMove) inspectTarget(ctx context.Context) error {
	var published int64
	if err := m.exec(ctx, func() error { published = m.publishes(); return nil }); err != nil {
		return err
	}
	rq, d, err := m.depthOn(ctx, m.target)
	switch {
	case err != nil:
		return err
	case published < 0 || d.Ready+d.Delayed+d.Unacked+rq.Live > 0:
		m.keep = true
	case m.Accounts.HasPendingShortfall(m.name):
		return protocol.Errorf(protocol.CodeUnavailable, "%s", m.shortfallReason())
	default:
		m.emptyAt = published
	}
	return nil
}
