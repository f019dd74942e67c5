package topic

import (
	"cmp"
	"maps"

	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Waiters completes requests once the bindings of queues to topics that they depend on are
// committed to the ledger and confirmed by the remote brokers.
type Waiters struct {
	// staged and committed count the binding changes that were added to the ledger and those that
	// have been committed. Changes commit in the order in which they are added.
	staged, committed uint64
	waiting           []bindingWaiter
	pendingBinds      map[remoteBinding]struct{} // binds that a remote broker has not confirmed yet
}

// bindingWaiter is a request that completes when the binding metadata up to sequence is committed
// and the matching queues are bound on their brokers. It does not wait for an unavailable broker.
// If reportUnavailable is set, done receives that broker's error.
type bindingWaiter struct {
	sequence          uint64
	matches           func(q *queue.Queue) bool
	reportUnavailable bool
	done              func(err error)
}

// remoteBinding identifies a queue that is being bound on a remote broker.
type remoteBinding struct {
	queue  *queue.Queue
	remote *stores.Remote
}

// AfterCommit calls done once all binding changes staged so far are committed and bound on the
// available brokers.
func (ws *Waiters) AfterCommit(done func(err error)) {
	ws.addWaiter(bindingWaiter{matches: func(*queue.Queue) bool { return true }, done: done})
}

// addWaiter completes w once all binding changes staged so far are committed and the queues that w
// matches are bound.
func (ws *Waiters) addWaiter(w bindingWaiter) {
	w.sequence = ws.staged
	ws.waiting = append(ws.waiting, w)
	ws.notifyWaiters()
}

// finishBinds removes the matching pending binds, because they were confirmed or their broker was
// detached.
func (ws *Waiters) finishBinds(match func(remoteBinding) bool) {
	maps.DeleteFunc(ws.pendingBinds, func(x remoteBinding, _ struct{}) bool { return match(x) })
	ws.notifyWaiters()
}

func (ws *Waiters) notifyWaiters() {
	var ready []func()
	kept := ws.waiting[:0]
	for _, w := range ws.waiting {
		pending, unavailable := ws.bindStatus(&w)
		if w.sequence > ws.committed || pending {
			kept = append(kept, w)
			continue
		}
		if !w.reportUnavailable {
			unavailable = nil
		}
		ready = append(ready, func() { w.done(unavailable) })
	}
	clear(ws.waiting[len(kept):])
	ws.waiting = kept
	for _, done := range ready {
		done()
	}
}

// bindStatus reports whether a queue that w matches is being bound on an available broker. It also
// returns the error of an unavailable broker with a pending bind, if there is one.
func (ws *Waiters) bindStatus(w *bindingWaiter) (pending bool, unavailable error) {
	for x := range ws.pendingBinds {
		if !w.matches(x.queue) {
			continue
		}
		err := x.remote.QueryError()
		pending = pending || err == nil
		unavailable = cmp.Or(unavailable, err)
	}
	return pending, unavailable
}

// FailWaiters fails all waiters because the shard has closed.
func (ws *Waiters) FailWaiters() {
	for _, w := range ws.waiting {
		w.done(publish.ErrShardMoving)
	}
	ws.waiting = nil
}

// AfterBound calls done once all binding changes staged so far are committed and the named queues
// are bound. done receives the error of an unavailable broker with such a queue.
func (ws *Waiters) AfterBound(names map[string]bool, done func(err error)) {
	ws.addWaiter(bindingWaiter{matches: func(q *queue.Queue) bool { return names[q.Name] }, reportUnavailable: true, done: done})
}

// OnDetached stops waiting for a broker that the shard has detached.
func (ws *Waiters) OnDetached(r *stores.Remote) {
	ws.finishBinds(func(x remoteBinding) bool { return x.remote == r })
}

// Committed records the commit of one binding metadata entry.
func (ws *Waiters) Committed() {
	ws.committed++
	ws.notifyWaiters()
}
