//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"crypto/sha256"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// deadLetterLocks detects whether another router is reading a queue's dead letters.
type deadLetterLocks struct {
	*driverutil.Base
	layout *layout
	links  *links
	prober *prober

	watchedLocks sync.Map // the *atomic.Bool of isLockAbandoned, by the name of the lock queue
}

// lockQueue returns the name of an exclusive queue that exists while a router reads the dead letters
// of n. The broker does not count unacknowledged messages, so another router would otherwise miss
// them, such as after a failover from a frozen router.
func (l *layout) lockQueue(n names) string {
	sum := sha256.Sum256([]byte(n.dead))
	return fmt.Sprintf("%s.reading.%x", l.o.Prefix, sum[:12])
}

// lockWait is how long a request waits for another router to finish reading.
const lockWait = 2 * time.Second

// awaitUnlocked repeats f, which accesses the lock queue of n, while another connection owns it.
func (l *deadLetterLocks) awaitUnlocked(ctx context.Context, n names, f func() error) error {
	for deadline := time.Now().Add(lockWait); ; {
		err := f()
		if !isCode(err, amqp.ResourceLocked) {
			return err
		}
		if time.Now().After(deadline) || !driverutil.Sleep(ctx, probeRetryDelay) {
			return l.Errorf(protocol.CodeUnavailable, "has the dead letters in %s open for another router; retry after the failover", n.dead)
		}
	}
}

// countDeadLetters returns the number of dead letters of a queue that this driver is not reading.
func (l *deadLetterLocks) countDeadLetters(ctx context.Context, n names) (count int64, err error) {
	err = l.awaitUnlocked(ctx, n, func() (err error) {
		var consumers int64
		if count, consumers, err = l.prober.reliableDepth(ctx, n.dead); err != nil || consumers == 0 {
			return err
		}
		if err = l.checkUnlocked(ctx, n); err == nil {
			count, _, err = l.prober.reliableDepth(ctx, n.dead)
		}
		return err
	})
	return count, l.Wrap("failed to inspect queue "+n.dead, err)
}

// checkUnlocked returns RESOURCE_LOCKED if the lock queue of n exists and is not abandoned. It purges that
// queue, which is always empty, because the broker refuses a purge without contacting the queue. A passive
// declaration first requests the queue's counts, and blocks for as long as the queue's node hangs.
func (l *deadLetterLocks) checkUnlocked(ctx context.Context, n names) error {
	err := l.links.inspect(ctx, func(ch *amqp.Channel) error {
		_, err := ch.QueuePurge(l.layout.lockQueue(n), false)
		return err
	})
	if isCode(err, amqp.NotFound) || isCode(err, amqp.ResourceLocked) && l.isLockAbandoned(n) {
		return nil
	}
	return err
}

// detectionSpread is how much later than the connected node the node of a dead-letter queue can detect
// the failure of a third node. It is a quarter of Erlang's default net_ticktime.
const detectionSpread = 15 * time.Second

// isLockAbandoned reports whether the lock queue of n is known to be on a failed node, so that the broker
// has requeued the dead letters that its owner held. It starts to watch that queue and does not block.
//
// RabbitMQ 4 keeps the exclusive queues of a failed node, and counts its consumers, until the node returns.
func (l *deadLetterLocks) isLockAbandoned(n names) bool {
	lock, abandoned := l.layout.lockQueue(n), new(atomic.Bool)
	if known, loaded := l.watchedLocks.LoadOrStore(lock, abandoned); loaded {
		abandoned, _ = known.(*atomic.Bool)
		return abandoned.Load()
	}
	l.Running.Go(func() {
		defer l.watchedLocks.Delete(lock)
		err := l.watchFailedNode(l.Ctx, lock, func() {
			if !abandoned.Swap(true) {
				l.Log.Warn("ignoring a lock on dead letters because its broker node has failed", "queue", n.dead)
			}
		})
		abandoned.Store(false)
		if err != nil {
			l.Log.Debug("failed to check a lock on dead letters", "queue", n.dead, "error", err)
		}
		driverutil.Sleep(l.Ctx, recheckInterval) // limits the rate of connections
	})
	return false
}

// watchFailedNode returns once the node of a classic queue responds or the queue no longer exists. It calls
// failed repeatedly while that node has been down for at least detectionSpread.
//
// It publishes messages that expire immediately. The broker rejects them once it has detected the failure,
// and withholds their confirmations until then. A resource alarm blocks only this function's own connection.
func (l *deadLetterLocks) watchFailedNode(ctx context.Context, queue string, failed func()) error {
	conn, err := l.links.dial(ctx, roleProbe)
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, conn.abort)()
	defer func() {
		defer time.AfterFunc(dialTimeout, conn.abort).Stop()
		conn.Close() //nolint:errcheck // the socket is closed in any case
	}()
	ch, err := conn.Channel()
	if err == nil {
		err = ch.Confirm(false)
	}
	if err != nil {
		return err
	}
	for since := (time.Time{}); ; {
		confirm, err := ch.PublishWithDeferredConfirm("", queue, false, false, amqp.Publishing{Expiration: "0"})
		if err != nil || confirm.Wait() || ch.IsClosed() {
			return err
		}
		if since.IsZero() {
			since = time.Now()
		} else if time.Since(since) >= detectionSpread {
			failed()
		}
		if !driverutil.Sleep(ctx, recheckInterval) {
			return nil
		}
	}
}
