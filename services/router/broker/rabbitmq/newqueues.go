//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"errors"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

const (
	// durableAge is the age from which a quorum queue survives a broker crash. RabbitMQ
	// confirms publishes at once, but saves the mapping from the queue's name to its Raft log
	// only after up to two 500 ms timer periods. After an earlier crash the queue restarts
	// empty and never elects a leader, or does not start at all. See docs/design/broker-behavior.md#new-quorum-queues.
	durableAge = 1600 * time.Millisecond
	// maxDeferral is how long a new queue of an execution keeps its marker and has no dead-letter queue, if it receives
	// only kept messages. Most executions have ended by then.
	maxDeferral = 10 * time.Second
	// leaderTimeout is how long a new queue may ignore a request, or not be running, before it counts as leaderless.
	leaderTimeout = 10 * time.Second
)

var (
	errRecovering = errors.New("the broker connection was lost just after the queue was created, and the queue is still being checked")
	errNoReply    = errors.New("the queue has not replied")
)

// isNotRunning reports whether RabbitMQ has closed a connection because the process of the named queue does not exist.
func isNotRunning(err error, queue string) bool {
	return isCode(err, amqp.InternalError) && strings.Contains(err.Error(), "noproc") && strings.Contains(err.Error(), "'"+queue+"'")
}

// newQueues tracks the quorum queues that a router has created and that are not yet known
// to be durable. The router writes only kept messages to them, which the mesh writes again if the broker loses them.
// It is safe for concurrent use.
type newQueues struct {
	byName driverutil.Map[*newQueue]
	epoch  *atomic.Uint64 // of the connection that declares queues
}

// newQueue tracks one newly created queue. A queue that is deleted and created again gets another
// newQueue.
type newQueue struct {
	created   chan struct{} // closed once the broker has confirmed this router's creation of the queue
	needed    chan struct{} // signaled when a message waits for the end of tracking
	suspect   chan struct{} // closed while the queue is checked, because the broker may have crashed
	done      chan struct{} // closed when tracking ends
	closeDone sync.Once
	epoch     uint64                // identifies the connection on which the queue was created or adopted
	isAdopted bool                  // another router has created the queue
	isWritten atomic.Bool           // the queue may hold kept messages
	deferred  atomic.Pointer[names] // names the dead-letter queue to declare before tracking ends
}

// add starts tracking a queue, replacing an earlier creation with the same name.
func (n *newQueues) add(name string, isAdopted bool) *newQueue {
	q := &newQueue{
		created: make(chan struct{}), needed: make(chan struct{}, 1), suspect: make(chan struct{}), done: make(chan struct{}),
		epoch: n.epoch.Load(), isAdopted: isAdopted,
	}
	q.isWritten.Store(isAdopted)
	n.byName.Store(name, q)
	return q
}

func (n *newQueues) remove(name string, q *newQueue) {
	n.byName.CompareAndDelete(name, q)
	q.closeDone.Do(func() { close(q.done) })
}

// find returns the named queue if it is tracked, or nil.
func (n *newQueues) find(name string) *newQueue { return n.byName.Get(name) }

// blocking returns the first of the named queues that cannot receive a message yet, or nil. A kept message needs only a
// queue that is known to run, because a write to a queue without a leader stalls its channel.
func (n *newQueues) blocking(isKept bool, names ...string) *newQueue {
	for _, name := range names {
		switch q := n.byName.Get(name); {
		case q == nil:
		case isKept && n.isRunning(q):
			q.isWritten.Store(true)
		default:
			return q
		}
	}
	return nil
}

// wait blocks until all of the named queues can receive a message. It returns errRecovering if the broker may
// have crashed before one of them became durable.
func (n *newQueues) wait(ctx context.Context, isKept bool, names ...string) error {
	for q := n.blocking(isKept, names...); q != nil; q = n.blocking(isKept, names...) {
		var created <-chan struct{}
		switch {
		case isKept && !isClosed(q.created):
			created = q.created
		case isKept && n.isRunning(q):
			continue
		default:
			driverutil.Signal(q.needed)
		}
		select {
		case <-created:
		case <-q.done:
		case <-q.suspect:
			return errRecovering
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

func (q *newQueue) isSuspect() bool { return isClosed(q.suspect) }

// isInterrupted reports whether the broker may have crashed since the tracking of q began.
func (n *newQueues) isInterrupted(q *newQueue) bool {
	return q.isSuspect() || q.epoch != n.epoch.Load()
}

// isRunning reports whether q is not nil, was created by this router, and cannot have been broken by a crash since.
func (n *newQueues) isRunning(q *newQueue) bool {
	return q != nil && isClosed(q.created) && !n.isInterrupted(q)
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// isAbsent reports whether declaring the queue would create it.
func (t *topology) isAbsent(ctx context.Context, name string) (bool, error) {
	err := t.links.manage(ctx, func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclarePassive(name, true, false, false, false, nil)
		return err
	})
	switch {
	case isCode(err, amqp.NotFound): // also returned for an existing queue whose node is down
		return strings.Contains(err.Error(), "no queue"), nil
	case isCode(err, amqp.ResourceLocked):
		return false, nil
	}
	return false, err
}

// markerSuffix completes the name of the exchange that marks a queue as holding at most kept messages. It exists from before
// the queue's creation until before any other write, and during its deletion. Any router can therefore replace a marked
// queue that a crash has broken; see watchNewQueue.
const markerSuffix = ".new"

func createMarker(ch *amqp.Channel, marker string) error {
	return ch.ExchangeDeclare(marker, amqp.ExchangeFanout, true, false, true, false, nil)
}

func findMarker(ch *amqp.Channel, marker string) error {
	return ch.ExchangeDeclarePassive(marker, amqp.ExchangeFanout, true, false, true, false, nil)
}

func deleteMarker(ch *amqp.Channel, marker string) error {
	return ch.ExchangeDelete(marker, false, false)
}

// onMarker sends one of these requests for a queue, and reports whether it has succeeded. A queue has no marker if its
// name is too long or the user's permissions do not cover it.
func (t *topology) onMarker(ctx context.Context, queue string, request func(*amqp.Channel, string) error) (bool, error) {
	if len(queue+markerSuffix) > math.MaxUint8 {
		return false, nil
	}
	err := t.links.manage(ctx, func(ch *amqp.Channel) error { return request(ch, queue+markerSuffix) })
	if isCode(err, amqp.NotFound) || isCode(err, amqp.AccessRefused) {
		return false, nil
	}
	return err == nil, err
}

// adoptNewQueue starts tracking an existing queue if another router has left its marker. The caller must hold the queue's
// lock in t.declaring.
func (t *topology) adoptNewQueue(ctx context.Context, name string) error {
	if t.newQueues.find(name) != nil {
		return nil
	}
	isMarked, err := t.onMarker(ctx, name, findMarker)
	if isMarked {
		q := t.newQueues.add(name, true)
		t.Running.Go(func() { t.watchNewQueue(t.Ctx, name, q) })
	}
	return err
}

// onUnresponsive adopts a queue that has not replied to a probe, because nothing may declare it again.
func (t *topology) onUnresponsive(name string) {
	t.Running.Go(func() {
		defer t.declaring.Lock(name)()
		_ = t.adoptNewQueue(t.Ctx, name) // the next probe repeats it
	})
}

// watchNewQueue tracks a new queue until it is durable or deleted. A queue that must be checked is left to its next owner
// when the owner context ends.
func (t *topology) watchNewQueue(owner context.Context, name string, q *newQueue) {
	defer t.newQueues.remove(name, q)
	q.sleep(t.Ctx, durableAge, nil)
	if q.deferred.Load() != nil {
		q.sleep(t.Ctx, maxDeferral-durableAge, q.needed)
	}
	if isClosed(q.done) { // the queue was deleted
		return
	}
	// A reply on the same connection proves that the broker has been running throughout.
	err := t.links.manage(t.Ctx, func(ch *amqp.Channel) error { return ch.Qos(0, 0, false) })
	if err == nil && !t.newQueues.isInterrupted(q) && t.releaseNewQueue(t.Ctx, name, q) == nil {
		return
	}
	close(q.suspect)
	for owner.Err() == nil && driverutil.Sleep(t.Ctx, retryInterval) {
		if t.links.control.unreachable() != nil {
			continue
		}
		if err = t.releaseNewQueue(owner, name, q); err == nil {
			return
		}
		t.Log.Warn("failed to check a new queue after a lost connection; retrying", "queue", name, "error", err)
		driverutil.Sleep(owner, recheckInterval)
	}
}

// sleep returns after d, when wake is signaled, or when tracking or ctx ends.
func (q *newQueue) sleep(ctx context.Context, d time.Duration, wake <-chan struct{}) {
	select {
	case <-time.After(d):
	case <-wake:
	case <-q.done:
	case <-ctx.Done():
	}
}

// hasten ends the deferral of a tracked queue.
func (n *newQueues) hasten(name string) {
	if q := n.find(name); q != nil {
		driverutil.Signal(q.needed)
	}
}

// releaseNewQueue deletes a new queue if a crash has broken it. Otherwise it declares the deferred dead-letter queue and
// deletes the marker.
func (t *topology) releaseNewQueue(ctx context.Context, name string, q *newQueue) error {
	if q.isAdopted || q.isSuspect() {
		if err := t.deleteIfLeaderless(ctx, name, q); err != nil {
			return err
		}
	}
	defer t.declaring.Lock(name)()
	if t.newQueues.find(name) != q { // the queue was deleted, and any marker belongs to a later creation
		return nil
	}
	if n := q.deferred.Load(); n != nil {
		// A conflict is reported again when the router writes a dead letter.
		if err := t.declareDead(ctx, *n); err != nil && protocol.CodeOf(err) != protocol.CodeConflict {
			return err
		}
	}
	if _, err := t.onMarker(ctx, name, deleteMarker); err != nil {
		return err
	}
	t.newQueues.remove(name, q)
	return nil
}

// deferDead postpones the declaration of a dead-letter queue until the tracking of its main queue ends, and reports whether
// it has done so. Until then the main queue holds only kept messages, so the broker cannot lose one by dead-lettering it. A
// short execution thus creates and deletes half as many queues and markers.
// A dead-letter queue that exists already is not postponed, because it must be validated.
func (t *topology) deferDead(ctx context.Context, n names) bool {
	defer t.declaring.Lock(n.queue)()
	q := t.newQueues.find(n.queue)
	if !t.newQueues.isRunning(q) {
		return false
	}
	if q.deferred.Load() == nil {
		if absent, err := t.isAbsent(ctx, n.dead); err != nil || !absent {
			return false
		}
	}
	q.deferred.Store(&n)
	return true
}

// deleteIfLeaderless deletes a new queue that a broker crash has left empty and without a
// leader. Its next use creates it again. The mesh writes the messages that it has confirmed again.
func (t *topology) deleteIfLeaderless(owner context.Context, name string, q *newQueue) error {
	if state, _, err := t.prober.passive(owner, name); err != nil || state.Messages > 0 {
		return err // askLeader would take a message out of its order
	}
	if leaderless, err := t.isLeaderless(owner, name); err != nil || !leaderless {
		return err
	}
	state, _, slow, err := t.prober.timedPassive(owner, name)
	switch {
	case err != nil, state.Messages > 0, t.newQueues.find(name) != q:
		return err
	case slow:
		return errBusy
	}
	if q.isAdopted { // another router may have repaired it meanwhile
		if isMarked, err := t.onMarker(owner, name, findMarker); !isMarked {
			return err
		}
	}
	t.Log.Warn("deleting an empty queue that has no leader after a broker crash", "queue", name)
	defer t.links.out.Epoch.Add(1) // the queue's bindings are deleted with it
	return t.remove(owner, name)
}

// isLeaderless reports whether a queue ignores a request, or is not running, for leaderTimeout.
func (t *topology) isLeaderless(ctx context.Context, name string) (bool, error) {
	err := t.askLeader(ctx, name)
	if isNotRunning(err, name) { // another router may still be creating it
		if !driverutil.Sleep(ctx, leaderTimeout) {
			return false, ctx.Err()
		}
		err = t.askLeader(ctx, name)
	}
	if errors.Is(err, errNoReply) || isNotRunning(err, name) {
		return true, nil
	}
	return false, err
}

// askLeader sends a request to a queue, and returns errNoReply after leaderTimeout. It uses a separate
// connection, because a request to a broken queue blocks its channel or ends the connection.
func (t *topology) askLeader(ctx context.Context, name string) error {
	conn, err := t.links.dial(ctx, roleProbe)
	if err != nil {
		return err
	}
	defer func() { conn.CloseDeadline(time.Now().Add(time.Second)) }() //nolint:errcheck // the socket is closed in any case
	ch, err := conn.Channel()
	if err != nil {
		return err
	}
	reply := make(chan error, 1)
	t.Running.Go(func() {
		_, _, err := ch.Get(name, false)
		reply <- err
	})
	select {
	case err := <-reply:
		if isCode(err, amqp.NotFound) || isCode(err, amqp.ResourceLocked) {
			return nil
		}
		return err
	case <-time.After(leaderTimeout):
		return errNoReply
	case <-ctx.Done():
		return ctx.Err()
	}
}
