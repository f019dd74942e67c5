package ingress

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
)

// request is a publish that is being validated.
type request struct {
	publish.Request

	*jobHeaders                     // nil unless the publish is a job
	onEnd          *protocol.EndJob // nil unless the job has protocol.HeaderOnEnd
	queueNamespace string           // replaces a job's default namespace, unless it is empty
}

// PayloadLimit holds the maximum payload sizes in bytes.
type PayloadLimit struct {
	// Any applies to every publish.
	Any int
	// Builtin also applies on the builtin broker, which enforces it.
	Builtin int
}

// exceededBy returns the error for a payload above l.Any. The publish's broker is not known yet, so
// the error names both limits if the builtin broker's is lower.
func (l PayloadLimit) exceededBy(size int) error {
	limit := strconv.Itoa(l.Any)
	if l.Builtin < l.Any {
		limit = fmt.Sprintf("%d on the builtin broker and of %d on remote brokers", l.Builtin, l.Any)
	}
	return protocol.Errorf(protocol.CodePayloadTooLarge, "the payload of %d bytes exceeds the limit of %s: configure a blob store, or publish a reference", size, limit)
}

// buildMessage validates m and builds p.Message from it.
func (p *request) buildMessage(m *nats.Msg, maxPayload PayloadLimit) error {
	if len(m.Data) > maxPayload.Any {
		return maxPayload.exceededBy(len(m.Data))
	}
	if p.queueNamespace != "" {
		p.namespace = []string{p.resolvedNamespace()}
	}
	now := meshtime.Now()
	if len(m.Header) > 0 {
		if err := p.parseHeaders(m.Header, now); err != nil {
			return err
		}
	}
	if p.jobHeaders != nil {
		p.Message.Headers = p.addTo(p.Message.Headers)
	}
	id, err := newMessageID(p.Dedup, now)
	if err != nil {
		return err
	}
	// The receipt of a duplicate reveals the first message's handle, so namespaces must not share deduplication IDs.
	if namespace := p.Message.Headers[protocol.HeaderNamespace]; len(namespace) > 0 && p.Dedup != "" {
		p.Dedup = "\n" + namespace[0] + "\n" + p.Dedup
	}
	p.Message.ID, p.Message.Body, p.Message.PublishedAt = id, m.Data, now.UnixNano()
	p.Message.Publisher = strings.TrimPrefix(clientwire.PublisherOf(m.Reply), users.DelegatedPrefix)
	return nil
}

// newMessageID returns the ID that a deduplication ID contains, or else a new one.
func newMessageID(dedup string, now time.Time) (protocol.MessageID, error) {
	text, isChosen := strings.CutPrefix(dedup, clientwire.DedupMessageID)
	if !isChosen {
		return meshtime.NewID(now), nil
	}
	id, err := uuid.Parse(text)
	if err != nil || id.Version() != 7 || time.Unix(id.Time().UnixTime()).Sub(now) > time.Hour {
		return id, protocol.Errorf(protocol.CodeInvalidArgs, "invalid deduplication id %.100q: %s must be followed by a UUID of version 7 whose time is not in the future", dedup, clientwire.DedupMessageID)
	}
	return id, nil
}

// computeSize sets p.Size to the size of the body and headers.
func (p *request) computeSize() {
	p.Size = int64(len(p.Message.Body))
	for name, values := range p.Message.Headers {
		p.Size += int64(len(name) + len(values[0]))
	}
}

// parseHeaders validates the publisher's headers. It moves the deduplication, schedule and ordering
// headers into p and stores the others with the message.
func (p *request) parseHeaders(h nats.Header, now time.Time) error {
	if parent := popHeader(h, clientwire.HeaderParent); len(parent) > 0 {
		p.Parent = parent[0]
	}
	if err := cmp.Or(p.extractUnique(h), p.extractOnceKey(h)); err != nil {
		return err
	}
	if err := protocol.CheckHeaders(h); err != nil {
		return err
	}
	if err := cmp.Or(p.extractOnEnd(h), p.normalizeLabels(h)); err != nil {
		return err
	}
	due, err := wire.ExtractSchedule(h, now)
	if err != nil {
		return err
	}
	if p.Message.Group, p.Message.Priority, err = wire.ExtractOrdering(h); err != nil {
		return err
	}
	expiry, err := wire.ExtractExpiry(h, now, due)
	if err != nil {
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
	clientwire.SanitizeTrace(h)
	if len(h) > 0 {
		p.Message.Headers = h
	}
	if !expiry.IsZero() {
		p.Message.SetExpiry(expiry)
	}
	return nil
}

// normalizeLabels validates the labels in h, and replaces them with their canonical form.
func (p *request) normalizeLabels(h nats.Header) error {
	values := popHeader(h, protocol.HeaderLabels)
	if values == nil {
		return nil
	}
	labels, err := protocol.ParseLabels(values[0])
	if len(labels) > 0 {
		h[protocol.HeaderLabels], p.Needs = []string{labels.String()}, format.Labels
	}
	return err
}

// startSpan starts a span for a publish without trace context and stores its traceparent in the
// message. It starts none if the publisher has decided not to sample the message.
func (p *request) startSpan(t *tracing.Tracer) {
	if len(p.Message.Headers[protocol.HeaderTraceparent]) > 0 {
		return
	}
	switch unsampled := strings.HasSuffix(p.Reply, protocol.ReplyUnsampled); {
	case unsampled && t == nil: // pass the decision on, because workers may have tracing enabled
		if p.Message.Headers == nil {
			p.Message.Headers = make(map[string][]string, 1)
		}
		p.Message.Headers[protocol.HeaderTraceparent] = []string{tracing.NewUnsampledParent()}
	case !unsampled && t != nil:
		p.Message.Headers, p.Span = t.PublishFor(p.Message.Headers, p.Route.Destination(), len(p.Message.Body))
	}
}
