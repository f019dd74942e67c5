package queue

import (
	"slices"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

const (
	minProbePause = int64(10 * time.Millisecond)
	maxProbePause = int64(time.Second) // also applies while a probe has no outcome
	// sortPausePerMessage spaces the rechecks of a large backlog, because each of them sorts all its messages.
	sortPausePerMessage = int64(time.Millisecond)
	// requeueStep is the number of messages that requeueStale moves in one turn of its queue.
	requeueStep = 8
)

// probePause returns the wait after a probe of the given duration. Probes then use about a tenth of one slot.
func probePause(duration int64) int64 { return min(max(10*duration, minProbePause), maxProbePause) }

// offerKey identifies a deferredList of refused messages. It is zero for any other list.
type offerKey struct {
	ring *consumerRing // the consumers of the queue, or of the jobs' function
	// candidate may receive every message of the list, so the first one cannot block the others for good. Other
	// consumers may take the first one too. It is nil if every consumer has refused the messages.
	candidate *Consumer
}

func (k offerKey) isRefused() bool { return k.ring != nil }

// offers selects the next delivery of a queue that has refused messages; see Refusals.
type offers struct {
	*Selector
	*Refusals
}

// deliverNext is like Selector.DeliverNext. A refused message precedes the others unless its delivery is a probe,
// because it would otherwise wait for the whole backlog of a busy worker.
func (o offers) deliverNext() bool {
	q := o.owner
	if !o.requeueStale() {
		return true
	}
	o.wakeBy(o.recheckAt)
	if e := q.ready.Peek(); e != nil && o.Queues.IsRefused(e) && o.setAside(e) {
		return true
	}
	if o.mustYield() && o.deliverUnrefused(q) {
		o.hadTurn = false
		return true
	}
	if o.deliverRefused(false) || o.Clock.Now >= o.nextProbe && o.deliverRefused(true) {
		return true
	}
	return o.deliverUnrefused(q) || o.deliverRefused(true)
}

// requeueStale returns a few of the messages whose list may no longer be the right one to the ready entries. It reports
// whether none remains.
func (o offers) requeueStale() (isDone bool) {
	state := o.owner.filtering.Edit()
	if hasChanged := o.sortedVersion != o.version; hasChanged || o.Clock.Now >= o.recheckAt {
		o.sortedVersion, o.recheckAt, o.hasStale = o.version, clock.Never, true
		for _, list := range state.deferred {
			list.isStale = list.isStale || list.isRefused() && (hasChanged || list.candidate == nil)
		}
	}
	if !o.hasStale {
		return true
	}
	o.hasStale = false
	state.deferred = slices.DeleteFunc(state.deferred, func(list *deferredList) bool {
		if !list.isStale || o.hasStale {
			return false
		}
		if o.hasStale = list.Available() > requeueStep; o.hasStale {
			for range requeueStep {
				o.owner.ready.Push(list.Pop())
			}
			return false
		}
		for _, e := range list.Drain() {
			o.owner.ready.Push(e)
		}
		return true
	})
	return !o.hasStale
}

// setAside moves e, the first ready entry, to the list of its next candidate. It returns false if e's body is being
// loaded or no consumer serves e. Selector.deliverUnrefused handles both cases.
func (o offers) setAside(e *broker.Entry) bool {
	q, m := o.owner, o.track(e)
	ring, matches := o.consumersOf(e, m)
	if ring == nil || !slices.ContainsFunc(ring.Consumers, matches.serves) {
		return false
	}
	m.recheckVersion = 0
	key := offerKey{ring, m.candidate(ring, matches)}
	m.await(key.candidate, o.Clock.Wall)
	switch wait := o.recheckDue(m) - o.Clock.Wall; {
	case key.candidate != nil:
	case wait <= 0:
		m.recheckVersion = o.version
		key.candidate = m.candidate(ring, matches)
	default:
		o.recheckAt = min(o.recheckAt, o.Clock.Now+max(wait, int64(len(o.messages))*sortPausePerMessage))
	}
	q.ready.Pop()
	if prefetchedBody(e) != nil {
		o.Backlog.releasePrefetched(q, e)
	}
	MarkReady(e)
	deferredListFor(q, key, matches).Push(e)
	return true
}

// consumersOf returns the consumers of e's queue or function, and the filters that match e. ring is nil while e's body
// is being loaded.
func (o offers) consumersOf(e *broker.Entry, m *refusedMessage) (ring *consumerRing, matches matchSet) {
	q := o.owner
	hasFilters := len(q.filtering.Get().filters) > 0
	if hasFilters || q.Jobs != nil && m.function.ID == "" || StateOf(e) == StateLoading {
		switch body := o.Backlog.cachedMessage(q, e); {
		case body == nil:
			return nil, nil
		case hasFilters:
			matches = o.matchFilters(q, o.document.Input(body.Body))
		default:
			m.function = o.Namespace.Key(FunctionOf(body))
		}
	}
	if q.Jobs != nil {
		return &o.Jobs.functionQueueFor(q, m.function).consumerRing, nil
	}
	return &q.consumerRing, matches
}

// candidate returns a consumer that may receive m, even if it is busy, or nil. It prefers one that is not doubtful.
func (m *refusedMessage) candidate(ring *consumerRing, matches matchSet) (found *Consumer) {
	for _, c := range ring.Consumers {
		if matches.serves(c) && m.mayGoTo(c) {
			if found = c; !c.isDoubtful() {
				break
			}
		}
	}
	return found
}

// mustYield reports whether the other messages come first, because groups take turns or because of their priority.
func (o offers) mustYield() bool {
	q := o.owner
	if o.hadTurn && q.ready.HasGroups() {
		return true
	}
	return !slices.ContainsFunc(q.filtering.Get().deferred, func(list *deferredList) bool {
		return list.candidate != nil && list.Available() > 0 && !isOutranked(q, list.Peek())
	})
}

// isOutranked reports whether a ready entry or a deferred job of q has a higher priority than e.
func isOutranked(q *Queue, e *broker.Entry) bool {
	return hasHigherPriority(q.ready.Peek(), e, &q.ready) ||
		q.Jobs != nil && slices.ContainsFunc(q.Jobs.active, func(fq *functionQueue) bool { return hasHigherPriority(fq.Peek(), e, &q.ready) })
}

// deliverRefused delivers the first message of a list, either as a probe or not, and reports whether it did.
func (o offers) deliverRefused(isProbe bool) bool {
	q := o.owner
	if !isProbe && !slices.ContainsFunc(q.Consumers, func(c *Consumer) bool { return !c.isDoubtful() && c.hasCapacity(o.Clock.Now) }) {
		return false // spares each other message the search of all lists
	}
	for i, list := range q.filtering.Get().deferred {
		if list.candidate == nil || list.Available() == 0 {
			continue
		}
		e := list.Peek()
		c := o.pickConsumer(list, o.track(e), isProbe)
		if c == nil {
			continue
		}
		body := o.Backlog.cachedOrLoad(q, e, func(add func(*broker.Entry) bool) { list.Scan(add) })
		if body == nil {
			continue
		}
		list.Pop()
		state := q.filtering.Edit()
		if state.deferred = slices.Delete(state.deferred, i, i+1); list.Len() > 0 { // the lists take turns
			state.deferred = append(state.deferred, list)
		}
		if isProbe {
			o.nextProbe = o.Clock.Now + maxProbePause
			c.refuser.nextProbe = o.nextProbe
		}
		o.hadTurn = true
		o.Backlog.refillPrefetch(q, e)
		o.deliver(e, c, body)
		return true
	}
	return false
}

// pickConsumer returns a consumer that can receive m, the first message of list, now.
func (o offers) pickConsumer(list *deferredList, m *refusedMessage, isProbe bool) *Consumer {
	return list.ring.pickMatchingConsumer(list.Peek(), o.Clock.Now, func(c *Consumer) bool {
		if !c.hasCapacity(o.Clock.Now) || !list.matches.serves(c) || !m.mayGoTo(c) || isProbe != (c.isDoubtful() || m.wasRefusedBy(c)) {
			return false
		}
		if isProbe && o.Clock.Now < c.refuser.nextProbe {
			o.wakeBy(c.refuser.nextProbe)
			return false
		}
		return true
	})
}

// wakeBy makes the shard dispatch the queue at the given time or earlier.
func (o offers) wakeBy(at int64) {
	o.wakeups = slices.DeleteFunc(o.wakeups, func(t int64) bool { return t <= o.Clock.Now })
	if at != clock.Never && (len(o.wakeups) == 0 || at < slices.Min(o.wakeups)) {
		o.wakeups = append(o.wakeups, at)
		o.Queues.wakeupTimers.Add(wakeupTimer{at, o.owner})
	}
}

// wakeupTimer is a time at which a queue may be able to offer a refused message, or to use a slow worker.
type wakeupTimer struct {
	at    int64
	queue *Queue
}

// Before orders timers by time.
func (t wakeupTimer) Before(other wakeupTimer) bool { return t.at < other.at }
