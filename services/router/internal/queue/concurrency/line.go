package concurrency

import (
	"container/list"
	"time"
)

// reuseTime is how long after its grant a permit may pass from a finished handler to a waiting queue of the same shard.
// Short handlers then need no round trip each, and the other shards wait at most this much longer for their turn.
const reuseTime = int64(50 * time.Millisecond)

// line holds a shard's permits for one group of a limit, and the queues that wait for them.
type line struct {
	limit *heldLimit
	group uint64

	granted  []int64 // the end of each permit's reuseTime, earliest first
	borrowed int     // permits of handlers that began without one, such as those of a previous owner; they are never reused
	running  int
	turns    int       // places that have a permit for their next delivery
	waiting  list.List // of *place
	wanted   int       // the sum of the waiting places' weights

	reportedHeld, reportedNeed int    // as the issuer counts them once it has all reports
	reportedIn                 uint64 // the number of the report that last changed them
	isChanged                  bool
}

func (ln *line) markChanged() {
	if !ln.isChanged {
		ln.isChanged, ln.limit.changed = true, append(ln.limit.changed, ln)
	}
	ln.limit.activate()
}

func (ln *line) held() int { return len(ln.granted) + ln.borrowed }

// spare returns the number of permits that neither a handler nor a turn uses.
func (ln *line) spare() int { return ln.held() - ln.running - ln.turns }

func (ln *line) add(permits int) {
	for range permits {
		ln.granted = append(ln.granted, ln.limit.now()+reuseTime)
	}
	ln.reportedHeld += permits
}

// begin counts a running handler, even if no permit is spare.
func (ln *line) begin() {
	if ln.spare() == 0 {
		ln.borrowed++
	}
	ln.running++
	ln.markChanged()
}

// end reverses begin. The permit stays as a spare one only if it may be reused.
func (ln *line) end() {
	ln.running--
	if ln.borrowed > 0 || ln.granted[0] <= ln.limit.now() {
		ln.returnPermit()
	}
	ln.markChanged()
}

func (ln *line) returnPermit() {
	if ln.borrowed > 0 {
		ln.borrowed--
	} else {
		ln.granted = ln.granted[1:]
	}
}

// offerTurns gives the spare permits to the first waiting places, and reports whether there were any. It wakes their
// queues, except that of the place admitting, which may be nil.
func (ln *line) offerTurns(admitting *place) (hasOffered bool) {
	for ; ln.spare() > 0 && ln.waiting.Len() > 0; hasOffered = true {
		p, _ := ln.waiting.Front().Value.(*place)
		p.leaveLine()
		p.beginTurn()
		if p != admitting {
			p.member.queue.OnTurn(ln.group)
		}
	}
	return hasOffered
}

// takeUsage returns the spare permits to the issuer, and reports whether the result differs from the previous report.
func (ln *line) takeUsage() (u Usage, isNew bool) {
	for ln.spare() > 0 {
		ln.returnPermit()
	}
	held := ln.held()
	u = Usage{Group: ln.group, Change: held - ln.reportedHeld, Need: max(held, min(held+ln.wanted, ln.limit.limit))}
	if isNew = u.Change != 0 || u.Need != ln.reportedNeed; isNew {
		ln.reportedHeld, ln.reportedNeed, ln.reportedIn = held, u.Need, ln.limit.sent+1
	}
	ln.isChanged = false
	return u, isNew
}
