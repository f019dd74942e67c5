package ingress

import (
	"cmp"
	"fmt"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
)

// ParseStart validates the input of a start request, as if each message were a publish. The caller must end the Span of
// the first message.
func (in *Ingress) ParseStart(execution string, q *clientwire.ExecutionStartRequest) ([]publish.Request, error) {
	all, room := make([]publish.Request, 0, len(q.Input)), clientwire.MaxInputBytes
	for i, m := range q.Input {
		f := frame.FollowUp{Route: m.Route, Body: m.Data, Headers: headerOf(m.Headers)}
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
	if len(all) > 0 {
		first := request{Request: all[0]}
		first.startSpan(in.opts.Tracer)
		all[0] = first.Request
	}
	return all, nil
}

// ParseEnding validates the messages with which an execution ends.
func (in *Ingress) ParseEnding(execution string, e clientwire.Ending) (parsed publish.Ending, _ error) {
	if m := e.Final; m != nil {
		p := new(request)
		err := p.fill(in.resolveQueue(execution+"."+m.Route), &nats.Msg{Header: headerOf(m.Headers), Data: m.Data}, in.opts.MaxPayload)
		if err = cmp.Or(err, p.checkDeferrable()); err != nil {
			return publish.Ending{}, invalidPart("final stage", err)
		}
		parsed.Final = &p.Request
	}
	if e.OnEnd != nil {
		p := new(request)
		if err := in.fillEndJob(p, protocol.RunEnd{ID: execution}, e.OnEnd); err != nil {
			return publish.Ending{}, invalidPart("on_end job", err)
		}
		parsed.OnEnd = &p.Request
	}
	if size := parsed.Size(); size > clientwire.MaxEndingBytes {
		return publish.Ending{}, protocol.Errorf(protocol.CodePayloadTooLarge, "the final stage and the on_end job have %d bytes, which exceeds the limit of %d: "+
			"configure a blob store, or pass a reference", size, clientwire.MaxEndingBytes)
	}
	return parsed, nil
}

// checkDeferrable returns UNSUPPORTED if p has an option that cannot apply to a message which the shard stores later.
func (p *request) checkDeferrable() error {
	if p.Due != 0 || p.Dedup != "" || p.Unique != nil || p.OnceKey != "" || p.Message.Expiry() != 0 || p.onEnd != nil {
		return protocol.Errorf(protocol.CodeUnsupported, "a message that waits for others cannot have a delay, an expiry, a deduplication id, a unique key, a once key or an on_end job: remove the option")
	}
	return nil
}

func headerOf(headers map[string]string) nats.Header {
	h := make(nats.Header, len(headers))
	for name, value := range headers {
		h[name] = []string{value}
	}
	return h
}

func invalidPart(part string, err error) error {
	return protocol.Errorf(protocol.CodeOf(err), "invalid %s: %s", part, protocol.AsError(err).Message)
}
