package ingress

import (
	"cmp"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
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
	if err := h.admitPublish(m, h.lookupRoute(m.Subject[len(h.prefix):]), clientwire.PublishStamp{}); err != nil {
		h.opts.Replier.RefusePublish(m.Reply, err)
	}
}

// handleStampedPublish handles a publish that a client sent directly to the shard t. Its reply
// subject carries a stamp: the producer's id and a sequence number that keeps its publishes in
// order.
func (h *handler) handleStampedPublish(t *target, shard Shard, r *route, m *nats.Msg) {
	stamp, err := clientwire.ParsePublishStamp(m.Reply)
	if err = cmp.Or(r.err, err); err == nil && r.target != t {
		err = protocol.Errorf(protocol.CodeInvalidArgs, "wrong shard in subject %q; the message was not stored: publish it to shard %d", m.Subject, r.target.index)
	}
	if err != nil {
		h.opts.Replier.RefusePublish(m.Reply, err)
		return
	}
	if err = h.admitPublish(m, r, stamp); err == nil {
		return
	}
	h.opts.Replier.RefusePublish(m.Reply, err)
	if r.execution != "" && protocol.CodeOf(err) == protocol.CodeForbidden {
		return // a record would use the buffer of another user's queue
	}
	if stamp.Sequence != 0 { // record the number, or the producer's next publish would appear to be out of order
		shard.RecordRejection(&r.Route, stamp, err)
	}
}

func (h *handler) admitPublish(m *nats.Msg, r *route, stamp clientwire.PublishStamp) error {
	return h.admit(m, r, func(p *request, maxPayload PayloadLimit) error {
		p.Stamp, p.InFrame = stamp, h.inFrame
		if stamp.IsChained {
			p.Needs = format.OrderedInput
		}
		if r.NamedQueue != "" {
			if err := p.extractJobHeaders(m.Header, r.namespace); err != nil {
				return err
			}
		}
		if err := p.extractLate(m.Header); err != nil {
			return err
		}
		if err := p.buildMessage(m, maxPayload); err != nil {
			return err
		}
		if stamp.Producer == "" {
			return nil
		}
		slot, _, err := clientwire.CutPublishSlot(m.Reply)
		if slot.Number != 0 && p.Dedup == "" {
			p.Slot = ledger.NewSlotKey(p.Message.Publisher, slot)
		}
		return err
	})
}

// reset releases the message that p refers to.
func (p *request) reset() { *p = request{} }

// handleCalls returns a handler that decodes each function call with parse and then treats it like
// a publish.
func (h *handler) handleCalls(parse func(m *nats.Msg) (parsedCall, error)) nats.MsgHandler {
	return func(m *nats.Msg) {
		call, err := parse(m)
		if err = cmp.Or(err, checkCallHeaders(m.Header)); err == nil {
			err = h.admit(m, h.lookupRoute(call.name), call.fill)
		}
		if err != nil {
			h.opts.Replier.RefuseCall(m.Reply, err)
		}
	}
}

// servesCalls reports whether h receives function calls, which name their destinations in the body.
func (h *handler) servesCalls() bool { return h.prefix == "" }

// admit builds the request for a publish or call with fill, and submits it to the shard of r. If another
// router owns that shard, it forwards m instead.
func (h *handler) admit(m *nats.Msg, r *route, fill func(*request, PayloadLimit) error) error {
	if r.err != nil {
		return r.err
	}
	sender, err := h.identify(m, r)
	if err != nil {
		return err
	}
	if h.Draining() {
		return publish.ErrDraining
	}
	shard := r.target.local.Load()
	if shard == nil {
		return h.forward(r.target, m)
	}
	p := &h.request
	defer p.reset()
	p.Route, p.Reply, p.IsCall = &r.Route, m.Reply, h.servesCalls()
	if p.queueNamespace, err = h.namespaceOf(r); err != nil {
		return err
	}
	if err := fill(p, h.opts.MaxPayload); err != nil {
		return err
	}
	if r.execution != "" {
		p.Sender = sender
	} else if sender != nil {
		if err := access.CheckName(sender, access.Namespace, p.resolvedNamespace()); err != nil {
			return err
		}
	}
	return h.submit(r.target, *shard, p, sender)
}

// identify returns the user who has sent m, after checking that it may use r's queue. It returns no user if none is named,
// or if NATS or the gateway has made all checks. Those know neither an execution's owner, an unnamed namespace nor an on_end job.
func (h *handler) identify(m *nats.Msg, r *route) (user *wire.User, err error) {
	if r.execution == "" && !r.mayHaveQueueNamespace() && m.Header[protocol.HeaderOnEnd] == nil {
		return user, nil
	}
	name := clientwire.UserOfInbox(m.Reply)
	if name == "" {
		var isDelegated bool
		if name, isDelegated = strings.CutPrefix(clientwire.PublisherOf(m.Reply), users.DelegatedPrefix); !isDelegated {
			return user, nil
		}
	}
	if user, err = h.opts.User(name); err != nil {
		return nil, err
	}
	return user, access.CheckQueue(user, r.Queue)
}

// submit completes the validation of p and submits it to its shard.
func (h *handler) submit(t *target, shard Shard, p *request, sender *wire.User) error {
	if h.canForward && !h.awaitLease(&h.lease, t, shard) { // on the non-public subjects, ShardEndpoints has already checked the lease
		return publish.ErrNoLease
	}
	if p.Route.NamedQueue != "" {
		definition, err := h.opts.Definitions.Get(p.Route.NamedQueue)
		if err == nil {
			err = p.setJobOrdering(definition, &h.document)
		}
		if err != nil {
			return err
		}
	}
	p.startSpan(h.opts.Tracer)
	var err error
	if p.onEnd != nil { // after startSpan, because it continues the job's trace
		err = h.attachEndJob(p, sender)
	}
	p.computeSize()
	if err == nil {
		err = shard.Submit(&p.Request)
	}
	if err != nil {
		tracing.EndPublish(p.Span, "", err)
	}
	return err
}

// forward sends a publish or call to the shard's owner, which replies directly to the publisher.
// A publish is forwarded at most once.
func (h *handler) forward(t *target, m *nats.Msg) error {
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
	subject := t.subject(h.verb)
	if !h.servesCalls() {
		subject += "." + m.Subject[len(h.prefix):]
	}
	if err := h.opts.Conn.PublishMsg(&nats.Msg{Subject: subject, Reply: m.Reply, Header: m.Header, Data: m.Data}); err != nil {
		return protocol.Errorf(protocol.CodeUnavailable, "failed to forward the publish to the shard's owner: %v", err)
	}
	return nil
}
