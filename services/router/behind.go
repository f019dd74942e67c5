package router

import (
	"context"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// Whether a stay of a queue in order is over only its broker can tell.

const (
	lookAgain = int64(200 * time.Millisecond)
	// noticed is how long a broker may take to notice that the connections of the lane's
	// last owner are dead, and to have again what was unsettled there.
	noticed = int64(10 * time.Second)
	// sincePassed is for how long nothing earlier may come once something later has.
	sincePassed = int64(time.Second)
)

// lookBehind looks whether the stay that messages are delivered from is over: its broker
// holds nothing of it. It is known that it does not when it says so while nobody takes
// anything from it, and nothing of it is here. If the queue has come back there, it
// delivers what was published then once it has nothing else.
func (l *shard) lookBehind(q *queue) {
	i := q.stays.first()
	at, from := q.stays[i], l.remotesOf(q.stays[i].At)
	if len(from) == 0 { // it is the mesh, or could not be reached yet, or is left
		l.review(q)
		return
	}
	later := l.laterHere(q, i, from)
	if !l.nothingHere(q, at, from, later) {
		q.migration.edit().passedAt = 0
		return
	}
	l.moves.waiting[q] = true
	if later > 0 {
		l.seeBehind(q, from, isPassed, func(is bool) { l.seenPassed(q, at, is) })
		return
	}
	l.seeBehind(q, from, isEmpty, func(is bool) {
		if is && l.nothingHere(q, at, from, 0) {
			l.lookAlone(q, at, from)
			return
		}
		l.lookLater(q)
	})
}

// remotesOf are what the lane has at a broker: two, while it is left for another connection.
func (l *shard) remotesOf(id string) (all []*remote) {
	for _, r := range l.remotes {
		if r.id == id {
			all = append(all, r)
		}
	}
	return all
}

// laterHere is how many messages are here of those brokers' that were published in a stay after
// the i-th.
func (l *shard) laterHere(q *queue, i int, from []*remote) (n int) {
	if !q.stays.returns(i) {
		return 0
	}
	for _, r := range from {
		for e := range r.store.Entries() {
			if e.Queue.Name == q.name && q.stayOf(e) > i {
				n++
			}
		}
	}
	return n
}

// nothingHere says whether nothing of those brokers' is on its way here, or there, but so
// many. What the lane's last owner had comes back in a while.
func (l *shard) nothingHere(q *queue, at stay, from []*remote, but int) bool {
	if q.migration.get().before > 0 || !l.hasEndedAll(q, at) && l.now < l.bindings.since+noticed {
		return false
	}
	n := -but
	for _, r := range from {
		n += r.store.Live(q.name) + r.store.Comes(q.name)
	}
	return n <= 0
}

// hasEndedAll says whether, by the counters, all has that was published until the end of a
// stay: they miss what a killed owner had not written yet. Nothing ends that was published
// after it.
func (l *shard) hasEndedAll(q *queue, at stay) bool {
	return at.Until > 0 && ledger.Out(l.counters(q.name)) >= at.Until
}

// lookAlone looks once more with nobody taking anything.
func (l *shard) lookAlone(q *queue, at stay, from []*remote) {
	left, still := len(from), true
	for _, r := range from {
		r.resting[q.name] = true
		r.store.Rest(q.name, func(nothingCame bool) {
			still = still && nothingCame
			left--
			switch {
			case left > 0:
				return
			case !still:
				l.lookedAlone(q, at, from, false)
				return
			}
			l.seeBehind(q, from, isLeft, func(is bool) { l.lookedAlone(q, at, from, is && l.nothingHere(q, at, from, 0)) })
		})
	}
}

// lookedAlone has the stay be over, or its broker be taken from again.
func (l *shard) lookedAlone(q *queue, at stay, from []*remote, empty bool) {
	for _, r := range from {
		delete(r.resting, q.name)
	}
	l.lookedBehind(q, at, empty)
}

// seenPassed has the stay be over when nothing of it has come for a while.
func (l *shard) seenPassed(q *queue, at stay, is bool) {
	switch {
	case !is:
		q.migration.edit().passedAt = 0
	case q.migration.get().passedAt == 0:
		q.migration.edit().passedAt = l.now
	case l.now >= q.migration.get().passedAt+sincePassed:
		q.migration.edit().passedAt = 0
		l.lookedBehind(q, at, true)
		return
	}
	l.lookLater(q)
}

// lookedBehind has the stay be over if it is, and the queue go on.
func (l *shard) lookedBehind(q *queue, at stay, over bool) {
	l.lookLater(q)
	if q.shard != l { // it is forgotten
		return
	}
	i := q.stays.first()
	if over && q.stays.wait() && q.stays[i].At == at.At && q.stays[i].Since == at.Since {
		l.setStays(q, q.stays.end(i))
	}
	l.review(q)
	q.dropInheritedFIFO()
	q.demand()
}

func (l *shard) lookLater(q *queue) {
	if _, waits := l.moves.waiting[q]; waits {
		l.moves.waiting[q] = false
	}
}

// What is asked of a broker: whether it holds nothing of a queue, whether nobody has
// anything of it either, and whether nobody but the lane has.
func isEmpty(_ context.Context, _ *remote, _ string, d broker.Depth) bool {
	return d.Ready+d.Waiting == 0
}

func isLeft(_ context.Context, _ *remote, _ string, d broker.Depth) bool {
	return d.Ready+d.Waiting+d.Taken == 0
}

func isPassed(ctx context.Context, r *remote, queue string, d broker.Depth) bool {
	s, shares := r.Remote.(broker.Sharing)
	if d.Waiting > 0 || !shares {
		return d.Waiting == 0
	}
	n, err := s.Others(ctx, queue)
	return err == nil && n == 0
}

// seeBehind asks the brokers themselves.
func (l *shard) seeBehind(q *queue, from []*remote, what func(ctx context.Context, r *remote, queue string, d broker.Depth) bool, f func(is bool)) {
	delays := make([][]int64, len(from))
	for i, r := range from {
		delays[i] = r.delays(q.name)
	}
	all := slices.Clone(from)
	countersAgree := len(q.stays) == 0 || l.hasEndedAll(q, q.stays[q.stays.first()])
	l.s.shards.Go(func() {
		// A message that the broker has not counted yet would be overtaken by the next segment.
		is := countersAgree || !hasPendingShortfall(l.slot, q.name)
		ctx, cancel := context.WithTimeout(context.Background(), lookTimeout)
		defer cancel()
		for i, r := range all {
			depth, err := r.Depth(ctx, q.name, delays[i])
			is = is && err == nil && what(ctx, r, q.name, depth)
		}
		l.Post(func() { f(is) })
	})
}
