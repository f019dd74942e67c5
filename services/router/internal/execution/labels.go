package execution

import (
	"cmp"
	"encoding/json"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
)

// An execution has one set of labels and one correlation id, which come from its start or its first message. The shard adds
// them to each message that it stores for the execution, so they reach dead letters on any broker, whichever SDK has emitted them.

// maxCorrelationBytes limits the correlation id that an execution passes on.
const maxCorrelationBytes = 256

// adoptHeaders sets the labels and the correlation id of a new execution from one of its first messages, unless it has them.
func adoptHeaders(r *wire.ExecutionRecord, m *message.Message) {
	r.Labels = cmp.Or(r.Labels, m.Labels())
	if id := m.Header(protocol.HeaderCorrelation); len(id) <= maxCorrelationBytes {
		r.Correlation = cmp.Or(r.Correlation, id)
	}
}

// PassOn adds the labels and the correlation id of an execution to p, which may be nil. It returns CONFLICT if p has other
// labels. A message keeps its own correlation id.
func PassOn(r *wire.ExecutionRecord, p *publish.Request) error {
	if p == nil || r.Labels+r.Correlation == "" && p.Needs == "" {
		return nil
	}
	m := &p.Message
	if !protocol.IncludesLabels(r.Labels, m.Labels()) {
		return protocol.Errorf(protocol.CodeConflict, "the message for %s has the labels %q, but its execution has %q, so it was not stored: "+
			"set the labels in the start or the first message of the execution", scope.Template(p.Route.Queue), m.Labels(), r.Labels)
	}
	before := m.Size()
	m.SetHeader(protocol.HeaderLabels, r.Labels)
	m.SetHeader(protocol.HeaderCorrelation, cmp.Or(m.Header(protocol.HeaderCorrelation), r.Correlation))
	p.Size += int64(m.Size() - before)
	return nil
}

// PassOnTo is like PassOn for a publish to any queue.
func (t *Table) PassOnTo(p *publish.Request) error {
	if id := scope.ExecutionOf(p.Route.Queue); id != "" {
		if r := t.lookup(id); r.State != "" {
			return PassOn(&r.ExecutionRecord, p)
		}
	}
	return nil
}

// SetStateValue stages the state value of a queue's execution.
func (t *Table) SetStateValue(queueName string, value json.RawMessage) {
	if r := t.of(queueName); r != nil && r.State != "" {
		r.StateValue = value
		t.put(r)
	}
}

// label determines the labels and the correlation id of s, and adds them to its messages.
func (s *start) label() (err error) {
	s.inherited.Labels = s.request.Labels.String()
	for i := range s.input {
		adoptHeaders(&s.inherited, &s.input[i].Message)
	}
	for i := range s.input {
		err = cmp.Or(err, PassOn(&s.inherited, &s.input[i]))
	}
	if s.inherited.Labels != "" {
		err = cmp.Or(err, s.table.Ledger.Require(format.Labels))
	}
	return cmp.Or(s.request.Labels.Check(), err, s.passOn(&s.inherited))
}

// passOn is like PassOn for both messages of e, and checks that the mesh can store them.
func (e *ending) passOn(r *wire.ExecutionRecord) error {
	err := cmp.Or(PassOn(r, e.Final), PassOn(r, e.OnEnd))
	if e.OnEnd != nil && e.OnEnd.Needs != "" {
		err = cmp.Or(err, e.table.Ledger.Require(e.OnEnd.Needs))
	}
	return err
}
