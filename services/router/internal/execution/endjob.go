package execution

import (
	"encoding/json"
	"maps"
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// reportOutcome stages r's on_end job, if it has one, for its new State. The caller must stage r's record in the same
// commit, and must have halted r's queues if they have messages.
func (t *Table) reportOutcome(r *run, reason protocol.EndReason, cause string) {
	if r.OnEnd == nil {
		return
	}
	r.Outcomes++
	if slices.ContainsFunc(r.queues, t.counter.hasDeliveries) {
		t.Shard.WatchHandlers(r.id)
	}
	m, err := message.Decode(r.OnEnd.Message)
	if err == nil {
		var report protocol.EndReport
		_ = json.Unmarshal(m.Body, &report) // the ingress has written it
		report.RunEnd = protocol.RunEnd{ID: r.id, Outcome: r.State, Reason: reason, Cause: cause, Sequence: r.Outcomes}
		_, report.UntakenSignals = t.Signals.Untaken(r.id)
		m.Body = report.Encode()
		err = t.EndJobs.Store(r.id, r.User, r.OnEnd.Queue, m)
	}
	if err != nil { // ParseEnding rules this out
		t.Log.Error("failed to store the on_end job", "execution", r.id, "error", err)
	}
}

// HasActive reports whether the shard has an execution that has queues or has not ended.
func (t *Table) HasActive() bool { return len(t.active)+len(t.parking.runs) > 0 }

// InheritedApplications returns the applications of an execution's routes. It returns false if no previous owner of the
// shard can have delivered its messages.
func (t *Table) InheritedApplications(id string) (applications []string, isInherited bool) {
	r := t.lookup(id)
	if r.isLocal {
		return nil, false
	}
	applications = []string{r.Application}
	for _, name := range slices.AppendSeq(slices.Clone([]string(r.queues)), maps.Keys(r.Summary)) {
		if application := scope.ApplicationOf(name); name != "" && !slices.Contains(applications, application) {
			applications = append(applications, application)
		}
	}
	return applications, true
}
