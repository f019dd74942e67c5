package ingress

import (
	"bytes"
	"cmp"
	"math"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
)

// ParseFollowUps validates a frame of follow-ups from a handler of the given execution, as if each were a publish.
func (in *Ingress) ParseFollowUps(execution string, data []byte) (all []publish.Request, _ error) {
	if execution == "" {
		return nil, protocol.Errorf(protocol.CodeUnsupported, "the message belongs to no execution: publish from this handler instead of emitting")
	}
	routes, room := map[string]*route{}, frame.MaxFollowUpsSize(math.MaxInt64)
	joins := frameJoins{}
	for f, err := range frame.FollowUps(data) {
		if err != nil {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "the frame is malformed: see Follow-ups in the protocol reference")
		}
		if room -= f.Size(execution); room < 0 {
			return nil, protocol.Errorf(protocol.CodePayloadTooLarge, "only %d of them fit into one acknowledgment: emit a part, and a message that continues with the rest", len(all))
		}
		if routes[f.Route] == nil {
			routes[f.Route] = in.resolveQueue(execution + "." + f.Route)
		}
		var p request
		// A cached message would keep its whole frame in memory if the body were not copied.
		if err := joins.fill(&p, routes[f.Route], &nats.Msg{Header: f.Headers, Data: bytes.Clone(f.Body)}, in.opts.MaxPayload); err != nil {
			return nil, err
		}
		all = append(all, p.Request)
	}
	return all, nil
}

func (p *request) fill(r *route, m *nats.Msg, limit PayloadLimit) error {
	p.Route = &r.Route
	err := cmp.Or(r.err, p.buildMessage(m, limit))
	p.computeSize()
	return err
}

// ParseCompletion validates the completion message of an execution.
func (in *Ingress) ParseCompletion(execution string, c *clientwire.Completion) (*publish.Request, error) {
	const headerOverhead = 16
	m, size := &nats.Msg{Header: nats.Header{}, Data: c.Data}, len(c.Data)
	for name, value := range c.Headers {
		m.Header[name], size = []string{value}, size+len(name)+len(value)+headerOverhead
	}
	p := new(request)
	var err error
	switch {
	case size > clientwire.MaxCompletionBytes:
		err = protocol.Errorf(protocol.CodePayloadTooLarge, "the completion message of %d bytes exceeds the limit of %d: configure a blob store, or pass a reference", size, clientwire.MaxCompletionBytes)
	case c.Route != "" && c.Queue+c.Function+c.Namespace == "":
		err = p.fill(in.resolveQueue(execution+"."+c.Route), m, in.opts.MaxPayload)
	case c.Route == "" && c.Queue != "" && c.Function != "":
		err = in.fillCompletionJob(p, c, m)
	default:
		err = protocol.Errorf(protocol.CodeInvalidArgs, "the completion message needs one destination: set either a route, or a named queue and a function")
	}
	if err == nil && (p.Due != 0 || p.Dedup != "" || p.Unique != nil || p.OnceKey != "" || p.Message.Expiry() != 0) {
		err = protocol.Errorf(protocol.CodeUnsupported, "a completion message cannot have a delay, an expiry, a deduplication id, a unique key or a once key; nothing was stored: remove the option")
	}
	return &p.Request, err
}

func (in *Ingress) fillCompletionJob(p *request, c *clientwire.Completion, m *nats.Msg) error {
	p.jobHeaders = &jobHeaders{function: []string{c.Function}}
	if c.Namespace != "" && c.Namespace != protocol.DefaultNamespace {
		p.namespace = []string{c.Namespace}
	}
	if err := cmp.Or(p.validate(), p.fill(in.resolveNamedQueue(c.Queue), m, in.opts.MaxPayload)); err != nil {
		return err
	}
	definition, err := in.opts.Definitions.Get(c.Queue)
	if err != nil {
		return err
	}
	return p.setJobOrdering(definition, new(filter.Document))
}
