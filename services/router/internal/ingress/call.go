package ingress

import (
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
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
	var q wire.DataRequest
	if err := mesh.ReadInput(clientwire.FunctionPublish, m.Data, &q); err != nil {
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

// publishOptionHeaders are the headers of a plain publish that the built-in functions do not support.
var publishOptionHeaders = []string{
	protocol.HeaderDelayMs, protocol.HeaderDeliverAt, protocol.HeaderGroup, protocol.HeaderPriority,
	protocol.HeaderTTL, protocol.HeaderExpiresAt, protocol.HeaderUniqueKey, protocol.HeaderUniqueReplace, clientwire.HeaderOnceKey,
	protocol.HeaderLabels, protocol.HeaderOnEnd,
}

// checkCallHeaders refuses a call that sets a publish option, which would otherwise be ignored.
func checkCallHeaders(h nats.Header) error {
	for _, name := range publishOptionHeaders {
		if _, set := h[name]; set {
			return protocol.Errorf(protocol.CodeUnsupported, "built-in functions do not support the header %s; the message was not stored: remove the header, or publish the message instead of calling a function", name)
		}
	}
	return nil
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
