package brokertest

import (
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// backoffOptions checks the cap and the jitter of retry delays on each kind of queue.
func (s *suite) backoffOptions() {
	if !s.Capabilities.DelayedAdmin && !s.Capabilities.CanPurgeDelayed() {
		return // the broker cannot remove the retries
	}
	const messages, longest = 12, 8 * time.Hour // all messages draw the same jitter step once in 8^11 runs
	const config = `{"backoff_ms": 28800000, "backoff_type": "fixed", "backoff_jitter": "full"}`
	topic := s.topic()
	work, observer := s.on("r"), tuned(topic, "a", config)
	work.BackoffMs, work.BackoffType, work.BackoffJitter = longest.Milliseconds(), protocol.BackoffFixed, protocol.JitterFull
	observer.BackoffMs = 0
	s.define(config)
	for _, w := range []*worker{s.worker(work), s.worker(observer), s.jobWorker("f")} {
		w.each(func(delivery) protocol.Outcome { return protocol.Failed })
	}
	for range messages {
		s.publish("r", nil)
		s.publishTopic(topic, nil)
		s.enqueue("f", `{}`)
	}
	for _, queue := range []string{scope.ScopedName(s.execution, "r"), s.observerQueue(topic, "a"), scope.JobsQueue(s.execution)} {
		var page wire.DelayedPage
		s.eventually("the retries of "+queue, func() bool {
			var err error
			page, err = request[wire.DelayedPage](s, wire.OpDelayedList.Subject, wire.DelayedListRequest{Queue: queue, Limit: messages})
			return err == nil && int64(len(page.Messages))+page.Unlisted == messages
		})
		delays := map[time.Duration]bool{}
		for _, m := range page.Messages {
			delays[time.Until(m.Due).Round(time.Hour)] = true
		}
		// A remote broker does not report the due times of its retries.
		if s.Capabilities.DelayedAdmin && (len(delays) < 2 || len(delays) > wire.JitterSteps) {
			s.Errorf("%s: got the delays %v, want 2 to %d different ones", queue, delays, wire.JitterSteps)
		}
		mustRequest[wire.DelayedOpReply](s, wire.OpDelayedCancel.Subject, wire.DelayedOpRequest{Queue: queue})
	}

	// The second subscriber inherits the hour-long backoff of the first, and caps it.
	slow, capped := s.on("capped"), s.on("capped")
	slow.BackoffMs, slow.Concurrency = time.Hour.Milliseconds(), new(0)
	capped.BackoffMs, capped.BackoffMaxMs = 0, 1
	s.worker(slow)
	w := s.worker(capped)
	s.publish("capped", nil)
	w.next().end(protocol.Failed)
	w.next().end(protocol.Acknowledged)
}

// webhookRetries checks that a webhook's subscription is retried beyond the default attempt limit.
func (s *suite) webhookRetries() {
	spec := s.on("r")
	spec.Name = wire.WebhookPrefix + "w"
	w := s.worker(spec)
	s.publish("r", nil)
	for range protocol.DefaultMaxRetries {
		w.next().end(protocol.Failed)
	}
	last := w.next()
	equal(s, "attempt", last.attempt(), protocol.DefaultMaxRetries+1)
	last.end(protocol.Acknowledged)
}
