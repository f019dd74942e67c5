package queue

import (
	"cmp"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// SubscriberPolicy returns the policy of sub's deliveries from q, whose own options are shared.
//
// If neither sets max_retries, a webhook is retried with jitter for wire.WebhookRetryPeriod. The gateway cannot send that
// default as options: the queue would store them, and they would override its definition and pass to other subscribers.
func (q *Queue) SubscriberPolicy(shared protocol.QueueOptions, sub *wire.Subscription) Policy {
	o := shared.Merge(sub.QueueOptions)
	if o.MaxRetries != 0 || !sub.IsWebhook() || !q.Capabilities().Retries {
		return ResolvePolicy(o, q.Defaults())
	}
	o.MaxRetries, o.BackoffJitter = protocol.MaxMaxRetries, cmp.Or(o.BackoffJitter, protocol.JitterEqual)
	p := ResolvePolicy(o, q.Defaults())
	p.retryPeriod = wire.WebhookRetryPeriod
	return p
}

// UnknownConsumerPolicy returns the policy for a delivery whose outcome reached a new owner of the shard before its
// consumer was known. It prefers that of a webhook, whose message may already be past the queue's default attempt limit.
func (q *Queue) UnknownConsumerPolicy() Policy {
	for _, c := range q.Consumers {
		if c.IsWebhook() {
			return c.Policy()
		}
	}
	return *q.Policy
}

// AttemptLimit returns the number of attempts that a message gets if it has just failed at the time now. Both times are
// in Unix nanoseconds, and firstFailure is 0 if the message has not failed before.
func (p Policy) AttemptLimit(firstFailure, now int64) int {
	if p.retryPeriod > 0 && firstFailure != 0 && time.Duration(now-firstFailure) >= p.retryPeriod {
		return 1
	}
	return p.MaxRetries
}
