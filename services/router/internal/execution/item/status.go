package item

import (
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Status describes the items of an execution.
type Status struct {
	Routes   map[string]Counts
	Failures []protocol.FailedItem // see protocol.ExecutionStatus
	// IsIncomplete means that Failures waits for a commit or a read, after which the execution is touched.
	IsIncomplete bool
}

// Status describes the items of an execution, and starts to read the error texts that it lacks.
func (t *Table) Status(execution string) (s Status) {
	g := t.groups[execution]
	if g == nil {
		return s
	}
	s.Routes = make(map[string]Counts, len(g.routes))
	for name, r := range g.routes {
		s.Routes[scope.Template(name)] = r.Counts
	}
	for _, kind := range []ledger.RecordKind{ledger.RecordFailure, ledger.RecordSkip} {
		for _, e := range t.Ledger.RecordsOf(execution, kind) {
			if len(s.Failures) == protocol.MaxStatusItems {
				break
			}
			if !e.IsLeaving() {
				s.Failures = append(s.Failures, t.describe(g, e))
			}
		}
	}
	s.IsIncomplete = g.uncommitted+g.loading > 0
	return s
}

func (t *Table) describe(g *group, e *ledger.Entry) protocol.FailedItem {
	if _, isKnown := g.errors[e.Key]; !isKnown && e.Size > 0 {
		t.loadError(g, e)
	}
	f := flags(e.Generation)
	failure := protocol.FailedItem{
		Route: scope.Template(e.Queue.Name), Kind: f.failureKind(), Error: g.errors[e.Key],
		Skipped: e.RecordKind() == ledger.RecordSkip, Final: f.has(flagFinal),
	}
	if !f.has(flagAnonymous) {
		failure.MessageID = e.ID.String()
	}
	return failure
}

func (t *Table) loadError(g *group, e *ledger.Entry) {
	g.errors[e.Key] = "" // stays if the record is unreadable
	g.loading++
	t.Reader.LoadOne(t.Ledger, e, func(m *message.Message, _ *message.Meta) {
		if m != nil && !e.IsLeaving() {
			g.errors[e.Key] = string(m.Body)
		}
		g.loading--
		t.Shard.Touch(e.Queue.Name)
	})
}
