package router

import (
	"github.com/google/uuid"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// This file handles the built-in functions that publish. Each call carries a JSON object and
// becomes a publication, like a plain publish.

// parsedCall is a decoded function call: its destination and a function that builds its message.
type parsedCall struct {
	name string // queue or topic name
	fill func(p *publication, maxPayload int) error
}

// callIngress handles the calls of one publishing function.
type callIngress struct {
	*ingress
	parse func(m *nats.Msg) (parsedCall, error)
}

func (s *Service) newEnqueueIngress(canForward bool) *callIngress {
	in := s.newJobIngress("", canForward)
	in.verb = verbEnqueue
	return &callIngress{in, parseEnqueueCall}
}

func (s *Service) newPublishCallIngress(canForward bool) *callIngress {
	in := s.newTopicIngress("", canForward)
	in.verb = verbData
	return &callIngress{in, parsePublishCall}
}

// handleCall submits a call to its shard, forwards it to the shard's owner, or replies with an
// error.
func (in *callIngress) handleCall(m *nats.Msg) {
	p := &publication{Reply: m.Reply, IsCall: true}
	if err := in.admitCall(p, m); err != nil {
		p.refuse(in.svc, err)
	}
}

func (in *callIngress) admitCall(p *publication, m *nats.Msg) error {
	r, err := in.parse(m)
	if err != nil {
		return err
	}
	p.Route = in.lookupRoute(r.name)
	if p.Route.err != nil {
		return p.Route.err
	}
	if in.svc.draining.Load() {
		return Qpublish_ErrDraining
	}
	o := p.Route.shard.owned.Load()
	if o == nil {
		return in.forwardCall(p.Route.shard, m)
	}
	if err := r.fill(p, in.svc.maxPayload); err != nil {
		return err
	}
	return in.accept(o, p)
}

// forwardCall forwards a call unchanged to the shard's owner.
func (in *callIngress) forwardCall(ref *shardRef, m *nats.Msg) error {
	if !in.canForward || !ref.forwarded.add(m.Reply) {
		return Qpublish_ErrShardMoving
	}
	forward := nats.Msg{Subject: ref.subject(in.verb), Reply: m.Reply, Header: m.Header, Data: m.Data}
	if err := in.svc.conn.PublishMsg(&forward); err != nil {
		return protocol.Errorf(protocol.CodeUnavailable, "failed to forward the call to the shard's owner: %v", err)
	}
	return nil
}

// parsePublishCall decodes a call of protocol.FunctionPublish.
func parsePublishCall(m *nats.Msg) (parsedCall, error) {
	var q protocol.DataRequest
	if err := mesh.ReadInput(protocol.FunctionPublish, m.Data, &q); err != nil {
		return parsedCall{}, err
	}
	name, err := q.Target()
	if err == nil && q.Data == nil {
		err = protocol.Errorf(protocol.CodeInvalidArgs, "data is missing: pass any JSON value, such as null")
	}
	if err == nil {
		name, err = scope.Topic(name)
	}
	return parsedCall{name, func(p *publication, maxPayload int) error {
		return p.buildMessage(&nats.Msg{Header: messageHeadersOfCall(m.Header, true), Data: q.Data}, maxPayload)
	}}, err
}

// messageHeadersOfCall returns the headers of a call that are copied to its message: the
// deduplication id and, if trace is set, the trace context.
func messageHeadersOfCall(h nats.Header, trace bool) nats.Header {
	header := make(nats.Header, 4)
	if id := h.Get(protocol.HeaderDedup); id != "" {
		header[protocol.HeaderDedup] = []string{id}
	}
	for _, name := range []string{protocol.HeaderTraceparent, protocol.HeaderTracestate, protocol.HeaderBaggage} {
		if v := h[name]; len(v) == 1 && trace {
			header[name] = v
		}
	}
	return header
}

// replyToCall replies to a call whose message has been stored.
func (sh *shard) replyToCall(p *publication, id uuid.UUID) {
	body, err := []byte("null"), error(nil)
	if p.Route.NamedQueue != "" {
		body, err = p.encodeEnqueueReply(id)
	}
	if err == nil {
		err = sh.env.conn.Publish(p.Reply, body)
	}
	if err != nil {
		sh.env.log.Debug("failed to reply to call", "error", err)
	}
}

// refuseCall replies to a call with err, in the error format of functions.
func (s *Service) refuseCall(reply string, err error) {
	if reply == "" {
		return
	}
	msg := mesh.ErrorReply(err)
	msg.Subject = reply
	if err := s.conn.PublishMsg(msg); err != nil {
		s.log.Debug("failed to send error reply to call", "error", err)
	}
}
