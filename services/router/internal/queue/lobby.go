package queue

import (
	"maps"
	"slices"
	"time"
	"unique"

	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

const (
	// frontSize is the number of a lobby's queues that have consumers while they wait for their first delivery.
	frontSize = 128
	// lobbyInterval is the time between two reviews of the fronts.
	lobbyInterval = int64(10 * time.Millisecond)
	// arrivalTime is how long a queue in a front may take to get its first message from a remote broker.
	arrivalTime = int64(time.Second)
	// maxLobbyPause is the longest time in which a lobby admits no queue, whatever its front waits for.
	maxLobbyPause = int64(time.Second)
)

// Lobbies keeps the queues of most queued runs without consumers. A consumer takes a kilobyte for each worker, so a backlog of
// runs would otherwise need more memory with each worker that is added to drain it. The zero value is empty.
type Lobbies struct {
	table    *Table
	byID     map[lobbyID]*lobby // none is empty
	members  map[*Queue]*lobby
	reviewAt int64
}

type lobbyID struct {
	route string
	user  unique.Handle[string]
}

// lobby holds the queues of one route whose runs belong to one user and have had no delivery.
type lobby struct {
	id         lobbyID
	front      map[*Queue]int64     // when each was admitted
	parked     clock.Alarms[*Queue] // by the start of their runs
	admittedAt int64
}

// parks reports whether q must get no consumer yet. It is called when q, which has none, is about to get one.
func (ls *Lobbies) parks(q *Queue) bool {
	if l := ls.members[q]; l != nil {
		_, isInFront := l.front[q]
		return !isInFront
	}
	tb, route := ls.table, RouteOf(q.Name)
	if len(tb.byRoute[route]) <= frontSize || !tb.Shard.IsQueued(q.Name) {
		return false
	}
	rank := tb.Shard.RankOf(q.Name)
	id := lobbyID{route, rank.User}
	if ls.byID == nil {
		ls.byID, ls.members = make(map[lobbyID]*lobby), make(map[*Queue]*lobby)
	}
	l := ls.byID[id]
	if l == nil {
		l = &lobby{id: id, front: make(map[*Queue]int64)}
		ls.byID[id] = l
	}
	if ls.members[q] = l; len(l.front) < frontSize && l.parked.Len() == 0 {
		l.front[q], l.admittedAt = tb.Clock.Now, tb.Clock.Now
		return false
	}
	l.parked.Set(q, rank.Started)
	return true
}

// forget removes q from its lobby, if it has one.
func (ls *Lobbies) forget(q *Queue) {
	l := ls.members[q]
	if l == nil {
		return
	}
	delete(ls.members, q)
	delete(l.front, q)
	l.parked.Remove(q)
	if len(l.front)+l.parked.Len() == 0 {
		delete(ls.byID, l.id)
	}
	if len(ls.byID) == 0 {
		ls.byID, ls.members = nil, nil
	}
}

// Tick removes the queues from the fronts that no longer wait for their turn, and admits the oldest parked ones.
func (ls *Lobbies) Tick(backlog *Backlog) {
	now := ls.table.Clock.Now
	if now < ls.NextDeadline() {
		return
	}
	ls.reviewAt = now + lobbyInterval
	for _, l := range ls.byID {
		for q, since := range l.front {
			if q.LastDispatch.At != 0 || !q.awaitsTurn() && (now >= since+arrivalTime || !q.IsRemote()) {
				ls.forget(q)
			}
		}
		switch {
		case len(l.front) <= frontSize/2:
			ls.admit(l, frontSize-len(l.front), backlog)
		case now >= l.admittedAt+maxLobbyPause:
			ls.admit(l, 1, backlog)
		}
	}
}

// admit moves up to n queues to the front of l. Runs of the same age are adjacent in the log, so one read loads their first
// messages. A read for each would delay the loads of all other queues.
func (ls *Lobbies) admit(l *lobby, n int, backlog *Backlog) {
	now, subscriptions := ls.table.Clock.Now, slices.Collect(maps.Keys(ls.table.Routes.byRoute[l.id.route]))
	for range min(n, l.parked.Len()) {
		q := l.parked.First()
		l.parked.Remove(q)
		l.front[q], l.admittedAt = now, now
		execution, _ := splitRouteQueue(q.Name)
		ls.table.Routes.apply(q, execution, subscriptions)
		if e := q.ready.Peek(); e != nil && len(q.Consumers) > 0 && q.Gate() == GateOpen && backlog.prefetchedBytes < maxPrefetchedBytes/2 {
			backlog.cachedMessage(q, e)
		}
	}
}

// NextDeadline returns when Tick must run next.
func (ls *Lobbies) NextDeadline() int64 {
	if len(ls.byID) == 0 {
		return clock.Never
	}
	return ls.reviewAt
}

// awaitsTurn reports whether q waits for something that the later queues of its route would also wait for, such as a free
// worker or a read from the log.
func (q *Queue) awaitsTurn() bool {
	if len(q.Consumers) > 0 && q.Consumers[0].claim.isWaiting() { // the usual case
		return true
	}
	switch q.Gate() {
	case GateOpen, GateBusy, GateRoom, GateRate, GateConcurrency:
		return q.ready.Available() > 0 || q.Staged() > 0 || q.IsRecovering()
	default:
		return false
	}
}
