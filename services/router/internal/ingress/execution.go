package ingress

import (
	"bytes"
	"cmp"
	"encoding/json"
	"math"
	"unicode/utf8"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire/format"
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
		if f.Headers[clientwire.HeaderState] != nil {
			if len(f.Body) > protocol.MaxStateBytes || !json.Valid(f.Body) || !utf8.Valid(f.Body) {
				return nil, protocol.Errorf(protocol.CodeInvalidArgs, "the state value of %d bytes is invalid: set JSON of at most %d bytes", len(f.Body), protocol.MaxStateBytes)
			}
			all = append(all, publish.Request{StateValue: bytes.Clone(f.Body), Needs: format.StateValues})
			continue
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
