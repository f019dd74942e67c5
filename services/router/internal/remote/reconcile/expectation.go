package reconcile

import (
	"time"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// Expect returns the expectation for a queue of which the shard holds no messages. If it expects any, the
// background check samples the queue, which eventually corrects counters that are too high.
func (as *Accounts) Expect(queueName string) queue.Expectation {
	e := queue.Expectation{Messages: as.Outstanding(queueName)}
	if !as.tracks(queueName) {
		return e
	}
	s := as.state(queueName)
	a := s.account
	e.Missing = a.Missing
	window := max(driver.MaxDepthLag, as.Stores.RequeueTimeout(queueName))
	mayBeLow := !a.recoveredAt.IsZero() || s.Unconfirmed || s.expected < 0
	switch {
	case a.adminOps > 0:
		e.Unreliable = "an operator's request is changing its messages"
	case time.Since(a.recoveredAt) < window:
		// The crash may have lost the count of a message that the broker still assigns to the old connection.
		e.Unreliable = "its shard failed over less than " + window.String() + " ago"
	case mayBeLow && s.Receiving:
		e.Unreliable = "its counters may be too low and its broker has just sent a message"
	case mayBeLow && time.Since(s.LastWrite) < driver.MaxDepthLag:
		e.Unreliable = "its counters may be too low and its broker may not count its latest message yet"
	}
	return e
}
