package mesh

import (
	"errors"
	"regexp"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

var (
	semver            = regexp.MustCompile(`^(0|[1-9]\d*)\.(0|[1-9]\d*)\.(0|[1-9]\d*)(-[0-9A-Za-z-]+(\.[0-9A-Za-z-]+)*)?(\+[0-9A-Za-z-]+(\.[0-9A-Za-z-]+)*)?$`)
	invalidBuildChars = regexp.MustCompile(`[^0-9A-Za-z-]+`)
)

// serveDiscovery subscribes to the NATS micro PING, INFO and STATS subjects at all three scopes:
// all services, this service and this instance.
func (s *Service) serveDiscovery() error {
	replies := map[micro.Verb]func() any{
		micro.PingVerb:  func() any { return micro.Ping{ServiceIdentity: s.identity(), Type: micro.PingResponseType} },
		micro.InfoVerb:  func() any { return s.info() },
		micro.StatsVerb: func() any { return s.stats() },
	}
	for verb, reply := range replies {
		for _, who := range [][2]string{{"", ""}, {s.identity().Name, ""}, {s.identity().Name, s.id}} {
			subject, err := micro.ControlSubject(verb, who[0], who[1])
			if err != nil {
				return err
			}
			e := &Subscription{name: verb.String(), subject: subject}
			if err := s.subscribe(e, &s.discoverySubs, func(m *nats.Msg) { s.respondJSON(m, reply(), nil) }); err != nil {
				return err
			}
		}
	}
	return nil
}

func (s *Service) identity() micro.ServiceIdentity {
	return micro.ServiceIdentity{
		Name: "waybill-" + s.o.Name, ID: s.id, Version: s.o.Version,
		Metadata: map[string]string{"instance": s.o.Instance},
	}
}

func (s *Service) info() micro.Info {
	info := micro.Info{
		ServiceIdentity: s.identity(), Type: micro.InfoResponseType,
		Description: "Waybill's " + s.o.Name + " service", Endpoints: []micro.EndpointInfo{},
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range s.subs {
		info.Endpoints = append(info.Endpoints, micro.EndpointInfo{Name: e.name, Subject: e.subject, QueueGroup: e.queue})
	}
	return info
}

func (s *Service) stats() micro.Stats {
	stats := micro.Stats{
		ServiceIdentity: s.identity(), Type: micro.StatsResponseType,
		Started: s.started, Endpoints: []*micro.EndpointStats{},
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range s.subs {
		stats.Endpoints = append(stats.Endpoints, e.counts.stats(e))
	}
	return stats
}

// endpointStats holds the counters reported in STATS replies.
type endpointStats struct {
	requests, errors, processingTime atomic.Int64
	lastError                        atomic.Pointer[string]
}

func (c *endpointStats) recordError(err error) {
	text := err.Error()
	c.errors.Add(1)
	c.lastError.Store(&text)
}

func (c *endpointStats) stats(e *Subscription) *micro.EndpointStats {
	st := &micro.EndpointStats{
		Name: e.name, Subject: e.subject, QueueGroup: e.queue,
		NumRequests: int(c.requests.Load()), NumErrors: int(c.errors.Load()),
		ProcessingTime: time.Duration(c.processingTime.Load()),
	}
	if st.NumRequests > 0 {
		st.AverageProcessingTime = st.ProcessingTime / time.Duration(st.NumRequests)
	}
	if text := c.lastError.Load(); text != nil {
		st.LastError = *text
	}
	return st
}

// countCalls wraps h to count its calls. It does not time them, which would be too costly at
// 100,000 calls per second.
func (e *Subscription) countCalls(h nats.MsgHandler) nats.MsgHandler {
	return func(m *nats.Msg) {
		e.counts.requests.Add(1)
		h(m)
	}
}

// respondJSON replies to m, or sends PAYLOAD_TOO_LARGE if the reply exceeds the NATS limit. Other
// send failures are only logged; the requester then times out. r is nil for a discovery request.
func (s *Service) respondJSON(m *nats.Msg, reply any, r *admitted) {
	body, err := encodeReply(reply)
	if r != nil {
		r.ticket.Replying(len(body))
		if r.isCallerParked && len(body) > MaxParkedReply {
			s.respondError(m, errLargeReply)
			return
		}
	}
	if err == nil {
		err = m.Respond(body)
	}
	if errors.Is(err, nats.ErrMaxPayload) {
		err = m.RespondMsg(ErrorReply(protocol.Errorf(protocol.CodePayloadTooLarge,
			"reply of %d bytes exceeds the NATS max_payload of %d; request less data or raise max_payload", len(body), s.nc.MaxPayload())))
	}
	if err != nil {
		s.o.Logger.Debug("failed to send reply", "subject", m.Subject, "error", err)
	}
}
