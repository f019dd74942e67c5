package ingress

import (
	"cmp"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/protocol/frame"
	"github.com/waybill-mq/waybill/pkg/tracing"
	"github.com/waybill-mq/waybill/services/router/internal/publish"
)

// natsTracePrefix starts the headers that make NATS publish a report to a subject of the sender's choice.
const natsTracePrefix = "Nats-Trace-"

// handler validates the publishes of one subscription and submits them to their shards. It is not
// safe for concurrent use.
type handler struct {
	*Ingress

	prefix     string // precedes the destination in the subject
	verb       string // subject token for forwarding to a shard's owner
	resolve    func(rest string) *route
	routes     map[string]*route // cache, keyed by the subject without prefix
	canForward bool              // publishes for another router's shard may be forwarded
	lease      leaseGate

	document filter.Document // parses job payloads
	request  request         // reused for each publish
	decoded  []frame.Publish // reused for each publish frame
	inFrame  bool            // the current publish arrived in a frame
}

// handlePublish submits a publish to its shard, forwards it to the shard's owner, or replies with
// an error.
func (h *handler) handlePublish(m *nats.Msg) {
	if err := h.admit(m, h.lookupRoute(m.Subject[len(h.prefix):]), protocol.PublishStamp{}); err != nil {
		h.opts.Replier.RefusePublish(m.Reply, err)
	}
}

// handleStampedPublish handles a publish that a client sent directly to the shard t. Its reply
// subject carries a stamp: the producer's id and a sequence number that keeps its publishes in
// order.
func (h *handler) handleStampedPublish(t *target, shard Shard, r *route, m *nats.Msg) {
	stamp, err := protocol.ParsePublishStamp(m.Reply)
	if err = cmp.Or(r.err, err); err == nil && r.target != t {
		err = protocol.Errorf(protocol.CodeInvalidArgs, "wrong shard in subject %q; the message was not stored: publish it to shard %d", m.Subject, r.target.index)
	}
	if err != nil {
		h.opts.Replier.RefusePublish(m.Reply, err)
		return
	}
	if err = h.admit(m, r, stamp); err == nil {
		return
	}
	h.opts.Replier.RefusePublish(m.Reply, err)
	if stamp.Sequence != 0 { // record the number, or the producer's next publish would appear to be out of order
		shard.RecordRejection(&r.Route, stamp, err)
	}
}

func (h *handler) admit(m *nats.Msg, r *route, stamp protocol.PublishStamp) error {
	shard, err := h.localShard(r)
	if err != nil {
		return err
	}
	if shard == nil {
		return h.forward(r.target, "."+m.Subject[len(h.prefix):], m)
	}
	p := &h.request
	defer p.reset()
	p.Route, p.Reply, p.Stamp, p.InFrame = &r.Route, m.Reply, stamp, h.inFrame
	if r.NamedQueue != "" {
		if err := p.extractJobHeaders(m.Header, r.namespace); err != nil {
			return err
		}
	}
	if err := p.buildMessage(m, h.opts.MaxPayload); err != nil {
		return err
	}
	if p.Dedup == "" {
		p.Dedup = stamp.GeneratedDedupID(m.Reply)
	}
	return h.submit(r.target, shard, p)
}

// reset releases the message that p refers to.
func (p *request) reset() { *p = request{} }

// handleCalls returns a handler that decodes each function call with parse and then treats it like
// a publish.
func (h *handler) handleCalls(parse func(m *nats.Msg) (parsedCall, error)) nats.MsgHandler {
	return func(m *nats.Msg) {
		call, err := parse(m)
		if err == nil {
			err = h.admitCall(call, m)
		}
		if err != nil {
			h.opts.Replier.RefuseCall(m.Reply, err)
		}
	}
}

func (h *handler) admitCall(call parsedCall, m *nats.Msg) error {
	if err := checkCallHeaders(m.Header); err != nil {
		return err
	}
	r := h.lookupRoute(call.name)
	shard, err := h.localShard(r)
	if err != nil {
		return err
	}
	if shard == nil {
		return h.forward(r.target, "", m)
	}
	p := &h.request
	defer p.reset()
	p.Route, p.Reply, p.IsCall = &r.Route, m.Reply, true
	if err := call.fill(p, h.opts.MaxPayload); err != nil {
		return err
	}
	return h.submit(r.target, shard, p)
}

// localShard returns the shard of r, which is nil if another router owns it. It returns an error if
// r is invalid or the router is shutting down.
func (h *handler) localShard(r *route) (Shard, error) {
	if r.err != nil {
		return nil, r.err
	}
	if h.Draining() {
		return nil, publish.ErrDraining
	}
	var shard Shard
	if local := r.target.local.Load(); local != nil {
		shard = *local
	}
	return shard, nil
}

// submit completes the validation of p and submits it to its shard.
func (h *handler) submit(t *target, shard Shard, p *request) error {
	if h.canForward && !h.awaitLease(&h.lease, t, shard) { // on the non-public subjects, ShardEndpoints has already checked the lease
		return publish.ErrNoLease
	}
	if p.Route.NamedQueue != "" {
		definition, err := h.opts.Definition(p.Route.NamedQueue)
		if err == nil {
			err = p.setJobOrdering(definition, &h.document)
		}
		if err != nil {
			return err
		}
	}
	p.startSpan(h.opts.Tracer)
	p.computeSize()
	err := shard.Submit(&p.Request)
	if err != nil {
		tracing.EndPublish(p.Span, "", err)
	}
	return err
}

// forward sends a publish or call to the shard's owner, which replies directly to the publisher.
// suffix follows the verb in the subject. A publish is forwarded at most once.
func (h *handler) forward(t *target, suffix string, m *nats.Msg) error {
	// NATS acts on tracing headers with the sender's permissions, which from here on are the router's.
	// It may have overlooked them in the original, because it parses headers more strictly than nats.go.
	for name := range m.Header {
		if strings.Contains(name, natsTracePrefix) {
			return protocol.Errorf(protocol.CodeReservedHeader, "header %.200q is reserved for NATS message tracing: remove it", name)
		}
	}
	if !h.canForward || !t.forwarded.add(m.Reply) {
		return publish.ErrShardMoving
	}
	if err := h.opts.Conn.PublishMsg(&nats.Msg{Subject: t.subject(h.verb) + suffix, Reply: m.Reply, Header: m.Header, Data: m.Data}); err != nil {
		return protocol.Errorf(protocol.CodeUnavailable, "failed to forward the publish to the shard's owner: %v", err)
	}
	return nil
}
