package join

import (
	"bytes"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/delivery"
)

// SetParent records that the handler of parent has sent m to its own execution. m inherits parent's join, unless it is
// a member of a new one.
func (t *Table) SetParent(m *message.Message, parent *ledger.Entry) {
	m.ParentID, m.ParentRoute = parent.ID, scope.Template(parent.Queue.Name)
	if m.Membership.Join == 0 {
		m.Membership.Join = t.Stores.Membership(parent).Join
	}
}

// RouteOf returns the route of the message of a member's join, or "" for a final stage that is not named yet.
func (t *Table) RouteOf(memberQueue string, number uint64) string {
	if j := t.lookup(scope.ExecutionOf(memberQueue), number); j != nil && j.isCreated {
		return scope.Template(j.queue)
	}
	return ""
}

// releasePadding stands for the headers that a release adds.
var releasePadding = make([]byte, releaseOverhead)

// CheckHold returns the size that Hold would stage, or PAYLOAD_TOO_LARGE if m could not be released.
func (t *Table) CheckHold(queueName string, m *message.Message) (size int, err error) {
	if limit := t.Ledger.MaxPayload(); len(m.Body) > limit {
		return 0, protocol.Errorf(protocol.CodePayloadTooLarge, "the message of a join has %d bytes, which exceeds the limit of %d: %s", len(m.Body), limit, sizeRemedy)
	}
	size, err = t.Ledger.CheckAccept(m, []message.Meta{{Queue: queueName, RecordKind: uint8(ledger.RecordHeld), Extra: releasePadding}}, nil)
	return size - len(releasePadding), err
}

const sizeRemedy = "configure a blob store, or store the data elsewhere and pass a reference"

// Result is the output of a handler, in the form in which it is stored.
type Result struct {
	record  ledger.Record
	content message.Message
}

// Size returns an upper bound on the bytes that r adds to a commit. r may be nil.
func (r *Result) Size() int {
	const overhead = 256
	if r == nil {
		return 0
	}
	return overhead + len(r.record.Queue) + len(r.content.Body)
}

// NewResult returns the result of e, which has the membership m, for which user is charged, or nil if it is empty or not needed. output and size
// are the fields of frame.Outcome. The error describes a needed result that cannot be stored.
func (t *Table) NewResult(e *ledger.Entry, m message.Membership, user string, output []byte, size int) (r *Result, _ error) {
	size = max(size, len(output))
	switch err := delivery.CheckResult(output, size, min(clientwire.MaxResultBytes, t.Ledger.MaxPayload())); {
	case !m.NeedsResult():
	case err != nil:
		return nil, err
	case size > len(output):
		return nil, protocol.Errorf(protocol.CodePayloadTooLarge, "its %d bytes did not fit into the acknowledgment: emit fewer follow-ups, or configure a blob store", size)
	case size > 0 && string(output) != "null":
		r = &Result{
			ledger.Record{Kind: ledger.RecordResult, Queue: e.Queue.Name},
			// A cached result would keep its whole frame of outcomes in memory if it were not copied.
			message.Message{ID: e.ID, Body: bytes.Clone(output), Publisher: user, Membership: message.Membership{Join: m.Join}},
		}
		if m.IsOutput {
			r.record.Kind, r.record.Owner = ledger.RecordOutput, e.Publisher()
		}
	}
	return r, nil
}

// StoreResult stages r, which may be nil. Its message must be settled in the same commit.
func (t *Table) StoreResult(r *Result) error {
	if r == nil {
		return nil
	}
	return t.Ledger.StoreRecord(r.record, &r.content)
}

// Consumed returns the usage of the results that the acknowledgment of e frees, and reports whether e is the message
// of a join.
func (t *Table) Consumed(e *ledger.Entry) (_ wire.Usage, isJoinMessage bool) {
	if number := t.Stores.Membership(e).Consumes; number != 0 {
		return t.getOrCreate(e.Queue.Name, number).resultUsage, true
	}
	return wire.Usage{}, false
}
