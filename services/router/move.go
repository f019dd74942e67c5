package router

import (
	"slices"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker"
)

// Where publishes of a queue go may change while it is used, again and again: they go to
// the new place from then on. What is in a place already is delivered from where it is.
// In a FIFO queue that is one stay after the other, see stays.

const (
	// unbindAfter is how long a queue receives its topic where it was before: publishes
	// are on their way there.
	unbindAfter = int64(10 * time.Second)
	// leaveMost is how long a broker that is left may have deliveries in hand.
	leaveMost = int64(time.Minute)
)

// moves is what a lane has to do for queues that have moved.
type moves struct {
	waiting   map[*queue]bool     // queues of which not all may be delivered yet: whether these are looked at
	unbinding map[unbinding]int64 // when (Service.clock)
	leaving   bool                // brokers are left
	retired   []string            // ids of brokers of which notes are to be forgotten
	lookAt    int64               // Service.clock

	// Nothing is published while notes about stays are on their way into the log: where
	// what came first is would be lost with this owner.
	noting int
	held   []*publication
}

// unbinding is a queue that is not to receive its topic at a broker any more.
type unbinding struct {
	q *queue
	r *remote
}

// place has the lane keep messages where p says. What an older one says comes too late.
func (l *shard) place(p *placement) {
	if p.order <= l.placed.order {
		return
	}
	l.moves.retire(l.placed, p)
	l.placed = p
	for _, r := range l.remotes {
		r.leaving = !slices.Contains(p.brokers, r.remoteBroker)
		switch {
		case !r.leaving:
			r.leaveBy = 0
		case r.leaveBy == 0:
			r.leaveBy = l.now + leaveMost
		}
		l.moves.leaving = l.moves.leaving || r.leaving
	}
	l.attachRemotes()
	for _, q := range l.queues {
		l.move(q)
	}
	l.forgetRetired()
}

// move has a queue's publishes go where they are to.
func (l *shard) move(q *queue) {
	if to := l.storeFor(q); to != q.store {
		l.moveTo(q, to)
	}
	l.review(q)
	q.dropInheritedFIFO()
	l.unbindElsewhere(q)
	if len(q.consumers) > 0 || q.jobs != nil {
		q.demand()
	}
}

func (l *shard) moveTo(q *queue, to broker.Store) {
	if q.mayBeInOrder() {
		l.depart(q, to)
	}
	q.store = to
	q.renew() // another broker may have other defaults
	if q.bound != nil && !q.bound.Ended && !l.leaveUnattended(q) {
		l.bindRemote(q)
		l.rebound(q)
	}
}

// remoteAt is whose store it is; nil: the mesh's own.
func (l *shard) remoteAt(s broker.Store) *remote {
	for _, r := range l.remotes {
		if broker.Store(r.store) == s {
			return r
		}
	}
	return nil
}

// isElsewhere says whether a broker has had the queue that is not the one it is on.
func (l *shard) isElsewhere(q *queue, r *remote) bool {
	if broker.Store(r.store) == q.store || !r.store.Has(q.name) {
		return false
	}
	at := l.remoteAt(q.store)
	return at == nil || at.id != r.id
}

// rebound has the time that a queue receives its topic without a consumer begin anew
// where that ends.
func (l *shard) rebound(q *queue) {
	if q.bound.DetachedAt.IsZero() {
		return
	}
	delete(l.bindings.retained, q)
	q.bound.Until = time.Time{}
	if period, limited := q.retention().Duration(); limited {
		q.bound.Until = time.Unix(0, l.wall).UTC().Add(period)
		l.bindings.retain(q)
	}
	l.noteBinding(q)
}

// unbindElsewhere ends that a queue receives its topic where it is not any more.
func (l *shard) unbindElsewhere(q *queue) {
	if q.bound == nil || q.topic == "" {
		return
	}
	for _, r := range l.remotes {
		u := unbinding{q, r}
		if _, known := l.moves.unbinding[u]; known || !l.isElsewhere(q, r) {
			continue
		}
		if l.moves.unbinding == nil {
			l.moves.unbinding = make(map[unbinding]int64)
		}
		l.moves.unbinding[u] = l.now + unbindAfter
	}
}

// hold has a publish wait while notes about stays are on their way into the log; false:
// there are none.
func (m *moves) hold(p *publication) bool {
	if m.noting == 0 {
		return false
	}
	m.held = append(m.held, p)
	return true
}

// noted is the tag of a note about stays.
type noted struct{ l *shard }

// Noted has what waits be published.
func (n noted) Noted() {
	m := &n.l.moves
	m.noting--
	if m.noting > 0 {
		return
	}
	held := m.held
	m.held = nil
	for _, p := range held {
		p.apply(n.l)
	}
}

// closed refuses what waits: the lane is another's.
func (m *moves) closed(s *Service) {
	for _, p := range m.held {
		p.refuse(s, errMoving)
	}
	m.held = nil
}

// landed says that a publish to a queue is stored, or refused.
func (l *shard) landed(p *publication, q *queue) {
	if q.migration.get().before > 0 && p.since < q.migration.get().departed {
		q.migration.edit().before--
	}
}

// tick looks whether what new places wait for is over.
func (m *moves) tick(l *shard) {
	if l.now < m.lookAt || len(m.waiting)+len(m.unbinding) == 0 && !m.leaving {
		return
	}
	m.lookAt = l.now + lookAgain
	for q, looking := range m.waiting {
		switch {
		case looking:
		case l.waits(q):
			l.lookBehind(q)
		default:
			delete(m.waiting, q)
		}
	}
	for u, at := range m.unbinding {
		if l.unbindAt(u, at) {
			delete(m.unbinding, u)
		}
	}
	if m.leaving {
		l.letGo()
	}
}

func (m *moves) next(l *shard) int64 {
	if len(m.waiting) > 0 || len(m.unbinding) > 0 || m.leaving {
		return max(m.lookAt, l.now)
	}
	return l.now + int64(idle)
}

// remembering is where a publish goes that is to go to a store: if another has taken the
// same before, under its id, that answers it.
func (l *shard) remembering(p broker.Publish, to broker.Store) broker.Store {
	if p.Dedup == "" || len(l.remotes) == 0 || remembers(to, p) {
		return to
	}
	if remembers(l.store, p) {
		return l.store
	}
	for _, r := range l.remotes {
		if remembers(r.store, p) {
			return r.store
		}
	}
	return to
}

func remembers(s broker.Store, p broker.Publish) bool {
	r, can := s.(broker.Remembering)
	return can && r.Remembers(p)
}

// wrote keeps account of publishes that are on their way to a store.
func (l *shard) wrote(at broker.Store, n int) {
	for _, r := range l.remotes {
		if broker.Store(r.store) == at {
			r.writing += n
		}
	}
}

// unbindAt unbinds when the time has come; true: there is nothing more to do.
func (l *shard) unbindAt(u unbinding, at int64) bool {
	switch {
	case !slices.Contains(l.remotes, u.r) || !l.isElsewhere(u.q, u.r):
		return true // it is there again, or the broker is not
	case l.now < at || u.r.writing > 0 && l.now < at+leaveMost:
		return false
	}
	u.r.store.Unbind(u.q.name, u.q.topic)
	return true
}

// busyAt is how much there is to be done at a broker beside its messages.
func (l *shard) busyAt(id string) (n int64) {
	for _, r := range l.remotes {
		if r.id == id {
			n += int64(r.writing)
		}
	}
	for u := range l.moves.unbinding {
		if u.r.id == id {
			n++
		}
	}
	return n
}

// letGo leaves the brokers of which nothing is in hand any more.
func (l *shard) letGo() {
	l.moves.leaving = false
	before := len(l.remotes)
	l.remotes = slices.DeleteFunc(l.remotes, func(r *remote) bool {
		if !r.leaving {
			return false
		}
		if l.now < r.leaveBy && (r.writing > 0 || !isIdle(r.store)) {
			l.moves.leaving = true
			return false
		}
		for _, e := range entriesAt(r.store) {
			l.Lost(e)
		}
		r.store.Close()
		r.shards.Add(-1)
		l.bindings.bound(func(x bindingAt) bool { return x.r == r })
		return true
	})
	if len(l.remotes) < before {
		for _, q := range l.queues {
			l.move(q)
		}
		l.forgetRetired()
	}
}

func isIdle(s broker.RemoteStore) bool { return len(entriesAt(s)) == 0 }

func entriesAt(s broker.RemoteStore) (all []*broker.Entry) {
	for e := range s.Entries() {
		all = append(all, e)
	}
	return all
}
