package ingress

import (
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// This file handles the built-in functions that publish. Each call carries a JSON object and
// is submitted like a plain publish.

// parsedCall is a decoded function call: its destination and a function that builds its message.
type parsedCall struct {
	name string // queue or topic name
	fill func(p *request, maxPayload PayloadLimit) error
}

// parsePublishCall decodes a call of the built-in function that publishes JSON data to a topic.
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
	return parsedCall{name, func(p *request, maxPayload PayloadLimit) error {
		return p.buildMessage(&nats.Msg{Reply: m.Reply, Header: messageHeadersOfCall(m.Header, true), Data: q.Data}, maxPayload)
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
