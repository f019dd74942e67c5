package relay

import (
	"cmp"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// row is a row of the outbox table. A null column is empty.
type row struct {
	id                  int64
	namespace, function string
	payload             []byte
	group, dedupID      string
	createdAt           time.Time
	headers             map[string]string
	isLast              bool // its destination had no further row to publish; only claimStarts sets it
}

// message converts r to a publish. Every error is a reason to refuse the row.
func (r *row) message(destination string) (m client.Message, err error) {
	m = client.Message{Data: r.payload, Group: r.group, DedupID: r.dedupID, Headers: make(map[string]string, len(r.headers))}
	if m.To, err = r.destination(destination); err != nil {
		return m, err
	}
	headers := make(map[string][]string, len(r.headers))
	for name, value := range r.headers {
		switch {
		case name == protocol.HeaderReceipt:
			m.JobReceipt = value
		case name == clientwire.HeaderOnceKey:
			m.Headers[name] = value
		case name == protocol.HeaderUniqueKey:
			m.UniqueKey, err = value, cmp.Or(err, protocol.CheckUniqueKey(value))
		case name == protocol.HeaderUniqueReplace && value == "true":
			m.Replace = true
		case strings.EqualFold(name, protocol.HeaderGroup), strings.EqualFold(name, protocol.HeaderDedup):
			return m, protocol.Errorf(protocol.CodeReservedHeader, "the header %q is not allowed in a row: use the column message_group or dedup_id", name)
		default:
			headers[name] = []string{value}
		}
	}
	if err := cmp.Or(err, protocol.CheckHeaders(headers)); err != nil {
		return m, err
	}
	// Absolute times keep an outage from extending a delay or a TTL.
	if m.DeliverAt, err = wire.ExtractSchedule(headers, r.createdAt); err != nil {
		return m, err
	}
	m.ExpiresAt, err = wire.ExtractExpiry(headers, r.createdAt, m.DeliverAt)
	for name, values := range headers {
		m.Headers[name] = values[0]
	}
	return m, err
}

// destination parses a full name. The publish reports any invalid name in the result.
func (r *row) destination(name string) (client.Destination, error) {
	if queue, isNamed := strings.CutPrefix(name, scope.JobsPrefix); isNamed {
		return client.Job(queue, cmp.Or(r.namespace, protocol.DefaultNamespace), r.function), nil
	}
	if strings.HasPrefix(name, scope.TopicPrefix) {
		return client.Topic(name), nil
	}
	execution, route, err := scope.ParseScoped(name)
	return client.Queue(execution, route), err
}

// isRefusal reports whether a publish has failed in a way that repeating it cannot fix. NOT_FOUND is temporary, because
// the first worker of a named queue defines it.
func isRefusal(err error) bool {
	switch protocol.CodeOf(err) {
	case protocol.CodeInvalidArgs, protocol.CodeInvalidName, protocol.CodeReservedHeader, protocol.CodePayloadTooLarge,
		protocol.CodeExecutionClosed, protocol.CodeForbidden, protocol.CodeUnsupported:
		return true
	case protocol.CodeLimitExceeded: // the code covers a broker's limits on headers, but also temporary limits
		return strings.Contains(err.Error(), "header")
	default:
		return false
	}
}
