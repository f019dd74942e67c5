package router

import (
	"encoding/json"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"
)

// Kinds of asynchronous request. All replies, including "no responders", arrive on one
// subscription. Their subjects have the form <inbox>.<kind>.<shard or worker>.<detail>.
const (
	replyKindActions     = "actions"    // detail: request id
	replyKindInFlight    = "inflight"   // detail: <request time>-<worker id>
	replyKindDeadLetters = "dlq-exists" // detail: request id
	replyKindProbe       = "probe"      // followed only by the worker id
)

// replySubject returns the reply subject for a request from this shard.
func (sh *shard) replySubject(kind string, requestID uint64) string {
	return sh.env.inbox + "." + kind + "." + sh.handle.name + "." + strconv.FormatUint(requestID, 10)
}

func (sh *shard) inFlightReplySubject(w *Qworkers_Worker) string {
	return sh.env.inbox + "." + replyKindInFlight + "." + sh.handle.name + "." + strconv.FormatInt(sh.now, 10) + "-" + w.ID
}

// sendRequest publishes q as JSON without waiting. Service.routeReply receives any reply.
func (s *Service) sendRequest(subject, reply string, q any) error {
	body, err := json.Marshal(q)
	if err != nil {
		return err
	}
	return s.conn.PublishRequest(subject, reply, body)
}

// routeReply passes a reply to the component that sent the request.
func (s *Service) routeReply(m *nats.Msg) {
	kind, rest, _ := strings.Cut(m.Subject[len(s.inbox)+1:], ".")
	sender, detail, _ := strings.Cut(rest, ".")
	switch kind {
	case verbOwner:
		s.handleOwnerReply(s.shardByName(sender), m)
	case replyKindProbe:
		s.presence.HandleProbeReply(sender, m)
	case replyKindActions:
		if requestID, err := strconv.ParseUint(detail, 10, 64); err == nil {
			s.shardByName(sender).send(funcEvent(func(sh *shard) { sh.decider.handleReply(sh, requestID, m) }))
		}
	case replyKindDeadLetters:
		if requestID, err := strconv.ParseUint(detail, 10, 64); err == nil {
			s.shardByName(sender).send(funcEvent(func(sh *shard) { sh.blocks.handleReply(sh, requestID, m) }))
		}
	case replyKindInFlight:
		timestamp, worker, _ := strings.Cut(detail, "-")
		if requestedAt, err := strconv.ParseInt(timestamp, 10, 64); err == nil {
			s.shardByName(sender).send(funcEvent(func(sh *shard) { sh.handleInFlightReport(worker, requestedAt, m) }))
		}
	}
}
