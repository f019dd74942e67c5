package client

import (
	"context"
	"encoding/json"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

// settle records a delivery's outcome and sends it. It does nothing if the delivery is already
// settled.
func (p *session) settle(j *deliveryRecord, end settlement) {
	p.settling.RLock()
	defer p.settling.RUnlock()
	if p.tracker.finish(j, end) {
		p.sendOutcome(j)
	}
}

// sendOutcome queues a delivery's outcome for the next batch to its shard.
func (p *session) sendOutcome(j *deliveryRecord) {
	token := j.key[len(clientwire.SubjectOutcome)+len(j.shard)+1:]
	p.outbox.put(j.shard, &frame.Outcome{
		Token: token, Outcome: j.outcome, Text: j.text, RetryAfterMs: ceilMilliseconds(j.after),
		FollowUps: j.followUps, Result: j.result, ResultSize: j.resultSize, Waited: j.waited, Ran: j.ran,
	})
}

// signal queues a signal about a delivery. Unlike an outcome, it is never sent again.
func (p *session) signal(j *deliveryRecord, signal protocol.Outcome) {
	p.outbox.put(j.shard, &frame.Outcome{Token: lastToken(j.key), Outcome: signal})
}

// reportStart sends protocol.SignalStarted, and reports whether NATS has received it. The router then counts the
// delivery even if its handler ends the process at once.
func (p *session) reportStart(ctx context.Context, j *deliveryRecord) bool {
	ctx, cancel := context.WithTimeout(ctx, bestEffortTimeout)
	defer cancel()
	connection := p.connection()
	p.signal(j, protocol.SignalStarted)
	p.outbox.flush()
	return p.c.nc.FlushWithContext(ctx) == nil && p.connection() == connection
}

// signalOverdue queues the signal that ends an attempt at its timeout. text can contain the handler's stack.
func (p *session) signalOverdue(j *deliveryRecord, text string) {
	p.outbox.put(j.shard, &frame.Outcome{Token: lastToken(j.key), Outcome: protocol.SignalOverdue, Text: text})
}

func (p *session) onInFlightRequest(msg *nats.Msg, q clientwire.InFlightRequest) {
	p.tracker.observeOwner(q.Shard, q.Epoch)
	claims, err := json.Marshal(p.tracker.inFlightReport(q.Shard, int(p.c.nc.MaxPayload()/2)))
	if err != nil {
		p.c.log.Error("failed to encode the in-flight report", "error", err)
		return
	}
	p.respond(msg, claims)
}

// onResendRequest repeats the acknowledgments whose follow-ups a router has not received.
func (p *session) onResendRequest(_ *nats.Msg, q clientwire.ResendRequest) {
	for _, token := range q.Tokens {
		if j := p.tracker.finished(clientwire.SubjectOutcome + q.Shard + "." + token); j != nil {
			p.sendOutcome(j)
		}
	}
}
