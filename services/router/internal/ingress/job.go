package ingress

import (
	"cmp"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
)

// A job is enqueued either by a publish that names its function in a header, or by a call of
// protocol.FunctionEnqueue with a JSON object. Both are submitted to the queue's shard.

// extractJobHeaders moves the job headers from h into p and validates them. They must be removed
// before the remaining headers are validated, because their names are reserved. The namespace comes
// only from the subject, where NATS permissions can restrict it.
func (p *request) extractJobHeaders(h nats.Header, namespace []string) error {
	if _, set := h[protocol.HeaderNamespace]; set {
		return protocol.Errorf(protocol.CodeReservedHeader, "header %q is reserved: remove it and publish to %s<namespace>.<queue>", protocol.HeaderNamespace, clientwire.SubjectPublishJob)
	}
	p.jobHeaders = &jobHeaders{function: popHeader(h, protocol.HeaderFunction), namespace: namespace, receipt: popHeader(h, protocol.HeaderReceipt)}
	return p.validate()
}

// mayHaveQueueNamespace reports whether r is a named queue that an application can declare, and names no namespace.
func (r *route) mayHaveQueueNamespace() bool {
	return r.namespace == nil && scope.ApplicationOf(r.NamedQueue) != ""
}

// namespaceOf returns the application that has declared r's named queue, or "" if r needs none. Its namespace replaces
// the default one, so that no caller has to name it.
func (in *Ingress) namespaceOf(r *route) (string, error) {
	if !r.mayHaveQueueNamespace() {
		return "", nil
	}
	namespace, err := in.opts.Definitions.NamespaceOf(r.NamedQueue)
	if namespace == protocol.DefaultNamespace {
		return "", nil
	}
	return namespace, err
}

// resolvedNamespace returns the namespace in which p's job runs.
func (p *request) resolvedNamespace() string {
	if len(p.namespace) > 0 && p.namespace[0] != protocol.DefaultNamespace {
		return p.namespace[0]
	}
	return cmp.Or(p.queueNamespace, protocol.DefaultNamespace)
}

func popHeader(h nats.Header, name string) []string {
	values := h[name]
	delete(h, name)
	return values
}

// jobHeaders holds the header values that are stored with a job.
type jobHeaders struct{ function, namespace, receipt []string }

func (j *jobHeaders) validate() error {
	if max(len(j.function), len(j.receipt)) > 1 {
		return protocol.Errorf(protocol.CodeInvalidArgs, "duplicate %s or %s header: send each at most once", protocol.HeaderFunction, protocol.HeaderReceipt)
	}
	if len(j.function) == 0 {
		return protocol.Errorf(protocol.CodeInvalidArgs, "the job has no function: set the %s header", protocol.HeaderFunction)
	}
	if err := scope.CheckFunction(j.function[0]); err != nil {
		return err
	}
	f := clientwire.FunctionSpec{Namespace: protocol.DefaultNamespace, ID: j.function[0]}
	if len(j.namespace) > 0 {
		f.Namespace = j.namespace[0]
		if err := scope.CheckNamespace(f.Namespace); err != nil {
			return err
		}
	}
	if f.IsReserved() {
		return protocol.Errorf(protocol.CodeForbidden, "%s is a built-in function and does not accept jobs: call it directly", f.ID)
	}
	if len(j.receipt) > 0 {
		return checkReceipt(j.receipt[0])
	}
	return nil
}

func checkReceipt(receipt string) error {
	if receipt == "" || len(receipt) > protocol.MaxReceipt || strings.ContainsAny(receipt, "\r\n\x00") || strings.TrimSpace(receipt) != receipt {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid job receipt id %.64q: use 1 to %d bytes on one line, without leading or trailing space", receipt, protocol.MaxReceipt)
	}
	return nil
}

// addTo adds the job headers to h, allocating h if it is nil, and returns it.
func (j *jobHeaders) addTo(h map[string][]string) map[string][]string {
	if h == nil {
		h = make(map[string][]string, 3)
	}
	h[protocol.HeaderFunction] = j.function
	if len(j.namespace) > 0 {
		h[protocol.HeaderNamespace] = j.namespace
	}
	if len(j.receipt) > 0 {
		h[protocol.HeaderReceipt] = j.receipt
	}
	return h
}

// setJobOrdering validates that the job's payload is JSON and sets its group and priority from the
// fields that the queue definition names. An empty payload becomes null, and a byte-order mark is removed.
func (p *request) setJobOrdering(d *protocol.QueueOptions, document *filter.Document) error {
	if p.Message.Body = filter.TrimMark(p.Message.Body); len(p.Message.Body) == 0 {
		p.Message.Body = []byte("null")
	}
	group, err := message.JobGroup(p.Route.NamedQueue, d, document.Input(p.Message.Body))
	if err != nil {
		return err
	}
	p.Definition = d
	p.Message.Group = cmp.Or(group, p.Message.Group)
	if d.PriorityField != "" && document.Member(d.PriorityField) != "" {
		p.Message.Priority = publish.ParsePriority(document.Member(d.PriorityField))
	}
	return nil
}

// parseEnqueueCall decodes a call of protocol.FunctionEnqueue.
func parseEnqueueCall(m *nats.Msg) (parsedCall, error) {
	var q wire.EnqueueRequest
	if err := mesh.ReadInput(protocol.FunctionEnqueue, m.Data, &q); err != nil {
		return parsedCall{}, err
	}
	if strings.TrimSpace(q.Queue) == "" || strings.TrimSpace(q.FunctionID) == "" {
		return parsedCall{}, protocol.Errorf(protocol.CodeInvalidArgs, "queue and function_id are required")
	}
	return parsedCall{q.Queue, func(p *request, maxPayload PayloadLimit) error { return p.fillFromEnqueue(&q, m, maxPayload) }}, nil
}

// fillFromEnqueue builds the message of an enqueue call. Trace context in the request body takes
// precedence over the call's headers.
func (p *request) fillFromEnqueue(q *wire.EnqueueRequest, m *nats.Msg, maxPayload PayloadLimit) error {
	j := &jobHeaders{function: []string{q.FunctionID}}
	if q.Namespace != "" {
		j.namespace = []string{q.Namespace}
	}
	if q.ReceiptID != "" {
		p.ReceiptID, j.receipt = q.ReceiptID, []string{q.ReceiptID}
	}
	if err := j.validate(); err != nil {
		return err
	}
	p.jobHeaders = j
	header := messageHeadersOfCall(m.Header, q.Traceparent+q.Baggage == "")
	if q.Traceparent != "" {
		header[protocol.HeaderTraceparent] = []string{q.Traceparent}
	}
	if q.Baggage != "" {
		header[protocol.HeaderBaggage] = []string{q.Baggage}
	}
	return p.buildMessage(&nats.Msg{Reply: m.Reply, Header: header, Data: q.Data}, maxPayload)
}
