package ingress

import (
	"fmt"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
)

// ParseStart validates the messages of a start request, as if each were a publish. It returns the input, followed by
// the final stage if there is one. The caller must end the Span of the first message.
func (in *Ingress) ParseStart(execution string, q *clientwire.ExecutionStartRequest) ([]publish.Request, error) {
	all, room := make([]publish.Request, 0, len(q.Input)+1), clientwire.MaxInputBytes
	for i, m := range q.Input {
		f := frame.FollowUp{Route: m.Route, Body: m.Data, Headers: make(nats.Header, len(m.Headers))}
		for name, value := range m.Headers {
			f.Headers[name] = []string{value}
		}
		if room -= f.Size(execution); room < 0 {
			return nil, protocol.Errorf(protocol.CodePayloadTooLarge, "only %d of %d input messages fit into the limit of %d bytes: "+
				"configure a blob store for large values, or start with one message whose handler emits the others", i, len(q.Input), clientwire.MaxInputBytes)
		}
		var p request
		if err := p.fill(in.resolveQueue(execution+"."+m.Route), &nats.Msg{Header: f.Headers, Data: f.Body}, in.opts.MaxPayload); err != nil {
			return nil, invalidPart(fmt.Sprintf("input message %d", i+1), err)
		}
		all = append(all, p.Request)
	}
	if m := q.Final; m != nil {
		p, err := in.ParseCompletion(execution, &clientwire.Completion{Route: m.Route, Data: m.Data, Headers: m.Headers})
		if err != nil {
			return nil, invalidPart("final stage", err)
		}
		all = append(all, *p)
	}
	in.shareTrace(all)
	return all, nil
}

func invalidPart(part string, err error) error {
	return protocol.Errorf(protocol.CodeOf(err), "invalid %s: %s", part, protocol.AsError(err).Message)
}

// shareTrace adds the messages that have no trace context to the trace of the first one, which it starts if necessary.
func (in *Ingress) shareTrace(all []publish.Request) {
	if len(all) == 0 {
		return
	}
	first := request{Request: all[0]}
	first.startSpan(in.opts.Tracer)
	all[0] = first.Request
	parent := first.Message.Headers[protocol.HeaderTraceparent]
	if parent == nil {
		return
	}
	for i := range all {
		if m := &all[i].Message; m.Headers == nil {
			m.Headers = map[string][]string{protocol.HeaderTraceparent: parent}
		} else if m.Headers[protocol.HeaderTraceparent] == nil {
			m.Headers[protocol.HeaderTraceparent] = parent
		}
	}
}
