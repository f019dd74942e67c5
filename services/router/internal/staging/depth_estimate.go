package staging

import (
	"time"
)

// depthPollInterval is the minimum time between two depth polls of a remote queue.
const depthPollInterval = int64(500 * time.Millisecond)

// depthEstimate tracks how many ready, in-flight and delayed messages a remote queue holds, so that its
// quota is checked without a broker request per publish. It counts admitted publishes. Periodic
// polls of the broker correct it for consumed messages and for those that other programs have
// written.
type depthEstimate struct {
	messages  int64
	racing    int64 // publishes that the running poll may or may not count
	scheduled int64 // staged publishes that go to the ledger instead of the broker
	polling   bool
	nextPoll  int64
}

// admit counts one publish.
func (e *depthEstimate) admit() {
	e.messages++
	e.racing++
}

// startPoll reports whether a poll is due and, if so, marks it as running. unconfirmed is
// the number of admitted publishes that the broker has not confirmed yet.
func (e *depthEstimate) startPoll(now, unconfirmed int64) bool {
	if e.polling || now < e.nextPoll {
		return false
	}
	e.polling, e.racing = true, unconfirmed
	return true
}

// finishPoll applies the result of a poll. The true depth lies between polled and polled
// plus the racing publishes, so an estimate within that range is kept.
func (e *depthEstimate) finishPoll(now, polled int64, err error) {
	e.polling, e.nextPoll = false, now+depthPollInterval
	if err == nil {
		e.messages = min(max(e.messages, polled), polled+e.racing)
	}
}
