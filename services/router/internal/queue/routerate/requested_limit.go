package routerate

import (
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue/pace"
)

const (
	initialRoundTrip = int64(20 * time.Millisecond)
	// latencyMargin covers batching and late timers. Lifetimes are multiples of it, so that they rarely change.
	latencyMargin = int64(10 * time.Millisecond)
	// resendSpacing is the average time between the repeated demands of a limit with many throttled groups.
	resendSpacing = int64(time.Millisecond)
)

// requestedLimit is a shard's state for one key. It exists while it has a Member or a line.
type requestedLimit struct {
	requester *Requester
	key       string
	pace      pace.Pace
	members   int
	lines     map[uint64]*line // of the groups that wait, or have done so in the last seconds

	repliedAt        int64
	roundTrip        int64  // a moving average
	measuredSequence uint64 // only the reply to a later Demand updates roundTrip
}

func (l *requestedLimit) now() int64 { return l.requester.Clock.Now }

func (l *requestedLimit) set(limit protocol.RateLimit) {
	if l.pace.Limit == limit {
		return
	}
	l.pace = pace.New(limit, 0)
	for _, ln := range l.lines {
		ln.firstSequence = l.requester.sequence + 1
		ln.stock.expire(clock.Never)
		ln.activate()
	}
}

// lineOf returns the line of a group, creating it if necessary. The caller must activate it.
func (l *requestedLimit) lineOf(group uint64) *line {
	if l.lines == nil {
		l.lines = make(map[uint64]*line)
	}
	if l.lines[group] == nil {
		l.lines[group] = &line{requestedLimit: l, group: group, firstSequence: l.requester.sequence + 1}
	}
	return l.lines[group]
}

func (l *requestedLimit) deleteIfUnused() {
	if len(l.lines) > 0 {
		return
	}
	if l.lines = nil; l.members == 0 {
		delete(l.requester.limits, l.key)
	}
}

// observe records a reply of the issuer.
func (l *requestedLimit) observe(g *Grant) {
	l.repliedAt = l.now()
	if g.Sequence > l.measuredSequence { // one pause of a router must not lengthen the lifetime by much
		l.roundTrip += (min(l.now()-g.IssuedAfter, 2*l.keepTime(), maxLifetime) - l.roundTrip) / 8
		l.measuredSequence = l.requester.sequence
	}
}

// supplyTime returns the time within which an issuer that has permits meets a demand.
func (l *requestedLimit) supplyTime() int64 { return l.roundTrip*3/2 + latencyMargin }

// keepTime returns how long the shard keeps a permit that no queue can use.
func (l *requestedLimit) keepTime() int64 { return l.supplyTime() + latencyMargin }

// lifetime returns Demand.Lifetime. A long period can afford more than keepTime, which protects against delays.
func (l *requestedLimit) lifetime() int64 {
	rounded := (l.keepTime() + latencyMargin/2) / latencyMargin * latencyMargin
	return min(max(rounded, l.pace.Slack), maxLifetime)
}
