package router

import (
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// Kinds of asynchronous request. All replies, including "no responders", arrive on one
// subscription. Their subjects have the form <inbox>.<kind>.<shard>.<detail>.
const (
	replyKindActions     = "actions"    // detail: request id
	replyKindInFlight    = "inflight"   // detail: <request time>-<worker id>
	replyKindDeadLetters = "dlq-exists" // detail: request id
)

// replySubject returns the reply subject for a request from this shard.
func (sh *shard) replySubject(kind string, requestID uint64) string {
	return sh.env.inbox + "." + kind + "." + sh.handle.name + "." + strconv.FormatUint(requestID, 10)
}

func (sh *shard) inFlightReplySubject(w *workers.Worker) string {
	return sh.env.inbox + "." + replyKindInFlight + "." + sh.handle.name + "." + strconv.FormatInt(sh.now, 10) + "-" + w.ID
}

// HandleReply passes a reply to the component of the shard that sent the request.
func (o *shardHandle) HandleReply(kind, detail string, m *nats.Msg) {
	switch kind {
	case replyKindActions:
		if requestID, err := strconv.ParseUint(detail, 10, 64); err == nil {
			o.send(funcEvent(func(sh *shard) { sh.decider.handleReply(sh, requestID, m) }))
		}
	case replyKindDeadLetters:
		if requestID, err := strconv.ParseUint(detail, 10, 64); err == nil {
			o.send(funcEvent(func(sh *shard) { sh.blocks.handleReply(sh, requestID, m) }))
		}
	case replyKindInFlight:
		timestamp, worker, _ := strings.Cut(detail, "-")
		if requestedAt, err := strconv.ParseInt(timestamp, 10, 64); err == nil {
			o.send(funcEvent(func(sh *shard) { sh.handleInFlightReport(worker, requestedAt, m) }))
		}
	}
}
