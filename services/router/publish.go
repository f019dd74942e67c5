package router

import (
	"cmp"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go"
	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/internal/lease"
	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/message"
	"github.com/waybill-mq/waybill/internal/shardmap"
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/tracing"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// maxBacklogBytes is the number of uncommitted bytes at which a shard refuses publishes.
const maxBacklogBytes = 64 << 20

// publicationOverhead approximates the memory of a publication, excluding its body.
const publicationOverhead = 512

var (
	Qpublish_ErrShardMoving = protocol.Errorf(protocol.CodeUnavailable, "the queue's shard is moving to another router: publish again")
	errShardOverloaded      = protocol.Errorf(protocol.CodeUnavailable, "the queue's shard is overloaded with %d MiB of pending writes: publish again later", maxBacklogBytes>>20)
	errStorageFull          = protocol.Errorf(protocol.CodeUnavailable, "NATS storage is full: free disk space, restart NATS if it does not recover, and publish again")
	Qpublish_ErrNoLease     = protocol.Errorf(protocol.CodeUnavailable, "the router's lease on the shard has expired; the message was not stored: publish again, and check JetStream if this persists")
	Qpublish_ErrDraining    = protocol.Errorf(protocol.CodeUnavailable, "this router is shutting down: publish again")
)

// publication is the state of one publish from validation until it is stored or refused.
type publication struct {
	Message        message.Message
	Route          *Qpublish_Route
	targets        []*queue      // queues that receive a topic publish; set when it is staged
	remainingParts []publishPart // parts of a topic publish that are not stored yet
	filtered       []*queue      // queues whose filters rejected it
	Dedup          string
	Due            int64 // Unix nanoseconds; 0 means immediately
	Reply          string
	Size           int64        // bytes of headers and body
	stagedAt       ledger.Key   // shard.lastRemoteKey when it was staged; comparable to segment.Since
	segmentID      ledger.Key   // see segments.publishTag
	receiptStore   broker.Store // the first store that it was sent to; nil if none
	currentStore   broker.Store // the store that is currently storing it
	Span           trace.Span   // nil if the publisher supplied a span or tracing is off

	Stamp     protocol.PublishStamp // zero for a publish on a plain subject
	Rejection error                 // set if the ingress rejected it; the shard only records its position

	durability string // of the weakest confirmed copy; empty if nothing was stored

	// The remaining fields apply to jobs and function calls.
	*jobHeaders
	IsCall    bool   // the reply must use the function format
	ReceiptID string // if empty, the message id is used
}

// route is the resolved destination of a publish subject.
type Qpublish_Route struct {
	Queue      string // either queue or topic is set
	Topic      string
	NamedQueue string // short name of a named queue; queue holds its full name
	shard      *shardRef
	err        error // set if the subject is invalid

	cachedQueue     *queue               // accessed only on the shard's goroutine
	spanDestination *tracing.Destination // created on first use
}

// ingress validates the publishes of one subscription and submits them to their shards. It is not
// safe for concurrent use.
type ingress struct {
	svc        *Service
	prefix     string
	verb       string // subject token for forwarding to a shard's owner
	resolve    func(rest string) *Qpublish_Route
	routes     map[string]*Qpublish_Route // cache, keyed by the subject without prefix
	canForward bool                       // publishes for another router's shard may be forwarded
	lease      leaseGate

	document *filter.Document // parses job payloads; nil for other publishes
}

// maxRoutes limits the route cache of an ingress.
const maxRoutes = 1 << 16

// maxShardRoutes is the lower limit for an ingress that serves one shard, because a router has many
// of them.
const maxShardRoutes = maxRoutes / 16

func (s *Service) newQueueIngress(prefix string, canForward bool) *ingress {
	return &ingress{svc: s, prefix: prefix, verb: verbQueue, resolve: s.resolveQueue, canForward: canForward, routes: make(map[string]*Qpublish_Route)}
}

func (s *Service) newTopicIngress(prefix string, canForward bool) *ingress {
	return &ingress{svc: s, prefix: prefix, verb: verbTopic, resolve: s.resolveTopic, canForward: canForward, routes: make(map[string]*Qpublish_Route)}
}

// handlePublish submits a publish to its shard, forwards it to the shard's owner, or replies with
// an error.
func (in *ingress) handlePublish(m *nats.Msg) {
	if err := in.admit(m, in.lookupRoute(m.Subject[len(in.prefix):]), protocol.PublishStamp{}); err != nil {
		in.svc.refusePublish(m.Reply, err)
	}
}

// handleStampedPublish handles a publish on one of the shard subjects of o.
func (in *ingress) handleStampedPublish(o *shardHandle, m *nats.Msg) {
	r := in.lookupRoute(m.Subject[len(in.prefix):])
	stamp, err := protocol.ParsePublishStamp(m.Reply)
	if err = cmp.Or(r.err, err); err == nil && r.shard != o.ref {
		err = protocol.Errorf(protocol.CodeInvalidArgs, "wrong shard in subject %q; the message was not stored: publish it to shard %d", m.Subject, r.shard.index)
	}
	if err != nil {
		in.svc.refusePublish(m.Reply, err)
		return
	}
	if err = in.admit(m, r, stamp); err == nil {
		return
	}
	in.svc.refusePublish(m.Reply, err)
	if stamp.Sequence != 0 { // otherwise its successor would find a gap
		o.shard.queuedBytes.Add(publicationOverhead)
		o.running.Send(&publication{Route: r, Stamp: stamp, Rejection: err})
	}
}

func (in *ingress) admit(m *nats.Msg, r *Qpublish_Route, stamp protocol.PublishStamp) error {
	if r.err != nil {
		return r.err
	}
	if in.svc.draining.Load() {
		return Qpublish_ErrDraining
	}
	o := r.shard.owned.Load()
	if o == nil {
		return in.forward(r.shard, m)
	}
	p := &publication{Route: r, Reply: m.Reply, Stamp: stamp}
	if r.NamedQueue != "" {
		if err := p.extractJobHeaders(m.Header); err != nil {
			return err
		}
	}
	if err := p.buildMessage(m, in.svc.maxPayload); err != nil {
		return err
	}
	return in.accept(o, p)
}

// accept completes the validation of p and submits it to its shard.
func (in *ingress) accept(o *shardHandle, p *publication) error {
	if in.canForward && !o.awaitLease(&in.lease) { // subscribeAsOwner covers the other subjects
		return Qpublish_ErrNoLease
	}
	if p.Route.NamedQueue != "" {
		config, err := in.svc.definitions.Get(p.Route.NamedQueue)
		if err == nil {
			err = p.setJobOrdering(config, in.document)
		}
		if err != nil {
			return err
		}
	}
	p.startSpan(in.svc.tracer)
	p.computeSize()
	if err := o.submit(p); err != nil {
		tracing.EndPublish(p.Span, "", err)
		return err
	}
	return nil
}

// submit sends p to the shard's goroutine. It fails if the shard is overloaded, out of storage or
// closed.
func (o *shardHandle) submit(p *publication) error {
	if o.running.Full() {
		return errStorageFull
	}
	size := p.Size + publicationOverhead
	if int64(o.running.Backlog())+o.shard.queuedBytes.Add(size) > maxBacklogBytes {
		o.shard.queuedBytes.Add(-size)
		return errShardOverloaded
	}
	if !o.running.Send(p) {
		o.shard.queuedBytes.Add(-size)
		return Qpublish_ErrShardMoving
	}
	return nil
}

// lookupRoute returns the route for a subject suffix, using the cache.
func (in *ingress) lookupRoute(rest string) *Qpublish_Route {
	r := in.routes[rest]
	if r == nil {
		rest = strings.Clone(rest) // the route outlives the message
		r = in.resolve(rest)
		if len(in.routes) >= maxRoutes || !in.canForward && len(in.routes) >= maxShardRoutes {
			clear(in.routes)
		}
		if r.err == nil {
			in.routes[rest] = r
		}
	}
	return r
}

// resolveQueue validates the names that follow SubjectPublishQueue and returns their route.
func (s *Service) resolveQueue(rest string) *Qpublish_Route {
	execution, name, found := strings.Cut(rest, ".")
	if !found {
		return &Qpublish_Route{err: protocol.Errorf(protocol.CodeInvalidName, "the subject has no route: publish to %s<execution>.<route>", protocol.SubjectPublishQueue)}
	}
	if err := cmp.Or(scope.CheckExecution(execution), scope.CheckReserved(execution)); err != nil {
		return &Qpublish_Route{err: err}
	}
	name, err := scope.Route(execution, name)
	if err != nil {
		return &Qpublish_Route{err: err}
	}
	queue := scope.ScopedName(execution, name)
	return &Qpublish_Route{Queue: queue, shard: s.shardRefs()[shardmap.Index(queue, len(s.shardRefs()))]}
}

// forward sends a publish to the shard's owner, which replies directly to the publisher. A publish
// is forwarded at most once.
func (in *ingress) forward(ref *shardRef, m *nats.Msg) error {
	if !in.canForward || !ref.forwarded.add(m.Reply) {
		return Qpublish_ErrShardMoving
	}
	forward := nats.Msg{
		Subject: ref.subject(in.verb) + "." + m.Subject[len(in.prefix):],
		Reply:   m.Reply, Header: m.Header, Data: m.Data,
	}
	if err := in.svc.conn.PublishMsg(&forward); err != nil {
		return protocol.Errorf(protocol.CodeUnavailable, "failed to forward the publish to the shard's owner: %v", err)
	}
	return nil
}

// buildMessage validates m and builds p.message from it.
func (p *publication) buildMessage(m *nats.Msg, maxPayload int) error {
	if len(m.Data) > maxPayload {
		return protocol.Errorf(protocol.CodePayloadTooLarge, "the payload of %d bytes exceeds the limit of %d: store it elsewhere and publish a reference", len(m.Data), maxPayload)
	}
	now := time.Now()
	if len(m.Header) > 0 {
		if err := p.parseHeaders(m.Header, now); err != nil {
			return err
		}
	}
	if p.jobHeaders != nil {
		p.Message.Headers = p.addTo(p.Message.Headers)
	}
	id, err := uuid.NewV7()
	if err != nil {
		return err
	}
	p.Message.ID, p.Message.Body, p.Message.PublishedAt = id, m.Data, now.UnixNano()
	p.Message.Publisher = protocol.PublisherOf(m.Reply)
	return nil
}

// computeSize sets p.size to the size of the body and headers.
func (p *publication) computeSize() {
	p.Size = int64(len(p.Message.Body))
	for name, values := range p.Message.Headers {
		p.Size += int64(len(name) + len(values[0]))
	}
}

// parseHeaders validates the publisher's headers. It moves the deduplication, schedule and ordering
// headers into p and stores the others with the message.
func (p *publication) parseHeaders(h nats.Header, now time.Time) error {
	if err := protocol.CheckHeaders(h); err != nil {
		return err
	}
	due, err := protocol.ExtractSchedule(h, now)
	if err != nil {
		return err
	}
	if p.Message.Group, p.Message.Priority, err = protocol.ExtractOrdering(h); err != nil {
		return err
	}
	if !due.IsZero() {
		p.Due = due.UnixNano()
	}
	for name, values := range h {
		if strings.EqualFold(name, protocol.HeaderDedup) {
			if p.Dedup != "" {
				return protocol.Errorf(protocol.CodeInvalidArgs, "duplicate %s header: send it once", protocol.HeaderDedup)
			}
			if p.Dedup = values[0]; p.Dedup == "" || len(p.Dedup) > protocol.MaxDedupID {
				return protocol.Errorf(protocol.CodeInvalidArgs, "%s has %d bytes: use 1 to %d", protocol.HeaderDedup, len(p.Dedup), protocol.MaxDedupID)
			}
			delete(h, name)
		}
	}
	protocol.SanitizeTrace(h)
	if len(h) > 0 {
		p.Message.Headers = h
	}
	return nil
}

// apply stages the publish, or refuses it.
func (p *publication) apply(sh *shard) {
	if sh.migrations.holdPublish(p) {
		return
	}
	sh.queuedBytes.Add(-p.Size - publicationOverhead)
	err := sh.producers.admit(p.Stamp, p.Route, sh.wall)
	if err == nil {
		if err = sh.stagePublish(p); err != nil {
			sh.producers.fail(p.Stamp, p.Route, err)
		}
	}
	if err != nil && p.Rejection == nil {
		p.refuse(sh.env, err)
	}
}

// refuse replies to the publish with err.
func (p *publication) refuse(s *Service, err error) {
	tracing.EndPublish(p.Span, "", err)
	if p.IsCall {
		s.refused.Add(1)
		s.refuseCall(p.Reply, err)
		return
	}
	s.refusePublish(p.Reply, err)
}

func (sh *shard) stagePublish(p *publication) error {
	switch {
	case p.Rejection != nil:
		return p.Rejection
	case sh.draining:
		return Qpublish_ErrDraining
	case len(sh.remotes) > 0 && sh.env.leases.LeaseState(sh.handle.name) != lease.Held:
		return Qpublish_ErrNoLease // the log rejects a former owner's writes, but a remote broker does not
	}
	if p.Route.Topic != "" {
		return sh.stageTopic(p)
	}
	if err := sh.tombstones.CheckOpen(p.Route.Queue); err != nil {
		return err
	}
	q := sh.queueForRoute(p.Route)
	if err := sh.ensureDefined(q); err != nil {
		return err
	}
	if err := cmp.Or(q.checkPublishSupport(p), sh.admitPublish(p, q)); err != nil {
		if q.ledger == nil && q.jobs == nil && q.segments == nil && q.options == &noOptions && !sh.isOnRemote(q.name) {
			sh.DeleteQueue(q.name) // refused publishes to new queues must not use up memory
		}
		return err
	}
	sh.applyPriorityField(p, q)
	p.stagedAt, p.segmentID = sh.lastRemoteKey, q.segments.publishTag()
	out := broker.Publish{Message: &p.Message, Queue: q.name, Due: p.Due, Spans: p.spanRef(sh.env.tracer), Dedup: p.Dedup, Segment: p.segmentID, Tag: p}
	p.receiptStore = sh.dedupStore(out, q.publishStore(p.Due))
	p.currentStore = p.receiptStore
	if err := p.receiptStore.Publish(out); err != nil {
		return err
	}
	sh.addStaged(q, 1, p.Size)
	sh.addPendingPublishes(p.currentStore, 1)
	return nil
}

// addStaged adjusts the counts of uncommitted publishes, which count toward the limits.
func (sh *shard) addStaged(q *queue, messages, bytes int64) {
	q.staged += messages
	q.stagedBytes += bytes
	sh.liveEntries.Add(messages)
	sh.liveBytes.Add(bytes)
	sh.stagedEntries += messages
	sh.stagedBytes += bytes
}

// Stored acknowledges a publish that a store has confirmed.
func (sh *shard) Stored(tag any, r broker.Receipt) {
	p, ok := tag.(*publication)
	if !ok {
		return
	}
	p.recordDurability(sh)
	sh.addPendingPublishes(p.currentStore, -1)
	if p.Route.Topic != "" {
		sh.onPartStored(p, r)
		return
	}
	q := sh.queueForRoute(p.Route)
	sh.addStaged(q, -1, -p.Size)
	sh.onPublishFinished(p, q)
	if r.Duplicate {
		sh.count(q, ledger.Deduplicated)
	}
	sh.ackPublish(p, r, len(q.consumers))
}

// Rejected replies with an error to a publish that a store did not accept.
func (sh *shard) Rejected(tag any, err error) {
	p, ok := tag.(*publication)
	if !ok {
		return
	}
	sh.addPendingPublishes(p.currentStore, -1)
	if p.Route.Topic != "" {
		sh.finishTopicPublish(p)
	} else {
		q := sh.queueForRoute(p.Route)
		sh.addStaged(q, -1, -p.Size)
		sh.onPublishFinished(p, q)
	}
	sh.producers.fail(p.Stamp, p.Route, err)
	p.refuse(sh.env, err)
}

// ackPublish sends the receipt of a publish.
func (sh *shard) ackPublish(p *publication, r broker.Receipt, listeners int) {
	if p.Span != nil {
		tracing.EndPublish(p.Span, uuid.UUID(r.ID).String(), nil)
	}
	if p.Reply == "" {
		return
	}
	if p.IsCall {
		sh.replyToCall(p, uuid.UUID(r.ID))
		return
	}
	sh.ackBuffer = sh.ackTemplateFor(p).appendAck(sh.ackBuffer[:0], r, cmp.Or(p.durability, protocol.DurabilityNone), listeners)
	if err := sh.env.conn.Publish(p.Reply, sh.ackBuffer); err != nil {
		sh.env.log.Debug("failed to send publish receipt", "error", err)
	}
}

// appendAck appends a protocol.PublishAck as JSON. It avoids encoding/json because it runs for
// every message.
func (w *ackTemplate) appendAck(b []byte, r broker.Receipt, durability string, listeners int) []byte {
	b = append(b, w.stream...)
	b = strconv.AppendUint(b, r.Seq, 10)
	if r.Duplicate {
		b = append(b, `,"duplicate":true`...)
	}
	b = append(b, `,"message_id":"`...)
	b = append(b, uuid.UUID(r.ID).String()...)
	b = append(b, w.broker...)
	b = append(b, durability...)
	b = append(b, `","listeners":`...)
	b = strconv.AppendInt(b, int64(listeners), 10)
	return append(b, '}')
}

// refusePublish counts a refused publish and replies with err.
func (s *Service) refusePublish(reply string, err error) {
	s.refused.Add(1)
	if reply == "" {
		return
	}
	if err := s.conn.Publish(reply, protocol.MarshalErrorBody(protocol.AsError(err))); err != nil {
		s.log.Debug("failed to send publish error", "error", err)
	}
}
