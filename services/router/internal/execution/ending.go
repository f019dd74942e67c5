package execution

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"maps"
	"slices"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
)

// outcomeSize is an upper bound on the bytes of an execution's record and one message of its ending.
const outcomeSize = 2 * ledger.MaxMetadataSize

// ending is the parsed ending of a start or a close.
type ending struct {
	publish.Ending

	user   string
	sender *wire.User
	digest string // identifies the whole request, apart from its trace context
	// refusal applies only if the request is no repetition, because an expiry can pass between two attempts.
	refusal error
}

// parseEnding prepares the ending of q. stored is the result of encodeStart. It is safe for concurrent use.
func (t *Table) parseEnding(q *wire.ExecutionRequest, e clientwire.Ending, stored []byte) ending {
	sum := sha256.Sum256(stored)
	parsed, err := t.Parser.ParseEnding(q.Execution, e)
	if e.OnEnd != nil { // first, so that the error does not reveal whether another user's queue exists
		err = cmp.Or(access.CheckName(q.Sender, access.Queue, e.OnEnd.Queue), err)
	}
	err = cmp.Or(err, checkDestinations(q.Sender, parsed.Final, parsed.OnEnd))
	if parsed.Final != nil {
		m := &parsed.Final.Message
		m.Publisher, m.Membership = q.User, message.Membership{Consumes: message.OutermostJoin, IsOutput: true}
	}
	if parsed.OnEnd != nil {
		parsed.OnEnd.Message.Publisher = q.User
	}
	return ending{Ending: parsed, user: q.User, sender: q.Sender, digest: hex.EncodeToString(sum[:16]), refusal: err}
}

// parseClose prepares q.Close. The digest of an empty ending is empty.
func (t *Table) parseClose(q *wire.ExecutionRequest) ending {
	if *q.Close == (clientwire.Ending{}) {
		return ending{user: q.User}
	}
	stored, _ := encodeStart(clientwire.ExecutionStartRequest{Ending: *q.Close}) // parseEnding refuses a smaller size
	return t.parseEnding(q, *q.Close, stored)
}

// close stages that r has all of its input.
func (t *Table) close(r *run, e ending) (err error) {
	switch {
	case r.State == "" && e.refusal != nil:
		return e.refusal
	case r.State == "":
		return protocol.Errorf(protocol.CodeNotFound, "cannot close execution %s, which has never had a message or whose summary has expired: "+
			"check the id, close it only after its first publish is confirmed, or start it without input (`waybill execution start`)", r.id)
	case r.isClosed() && (e.digest == "" || e.digest == r.CloseDigest):
		return nil
	case e.refusal != nil:
		return e.refusal
	case r.isClosed():
		return protocol.Errorf(protocol.CodeConflict, "execution %s is not open (%s), and was not closed with this final stage and on_end job, which were not stored: "+
			"name them in the start or the first close", r.id, r.State)
	}
	user := cmp.Or(r.User, e.user)
	if err := t.admitEnding(r, user, &e); err != nil {
		return err
	}
	t.transition(r, protocol.ExecutionRunning, "", "")
	r.User, r.CloseDigest = user, e.digest
	t.Ledger.Atomically(outcomeSize, func() {
		if err = t.setOnEnd(r, e.OnEnd); e.Final != nil {
			r.Final, r.HasFinal, r.FinalRoute = encodeEnding(e.Final), true, scope.Template(e.Final.Route.Queue)
			t.ReserveRoute(r.Final.Queue)
			err = cmp.Or(err, t.storeInput(r, user, nil))
		}
		t.put(r)
	})
	return err
}

func (t *Table) admitEnding(r *run, user string, e *ending) error {
	if e.digest == "" {
		return nil
	}
	if e.Final != nil {
		if err := t.checkRoutes(r, e.Final.Route.Queue); err != nil {
			return err
		}
	}
	return t.Stager.Admission.CheckRecord(user, e.Size())
}

func encodeEnding(p *publish.Request) *wire.EndingMessage {
	return &wire.EndingMessage{Queue: p.Route.Queue, Message: message.Encode(&p.Message)}
}

// setOnEnd names r's on_end job, unless that is nil, and stages the record that holds its room in the quotas.
func (t *Table) setOnEnd(r *run, job *publish.Request) error {
	if job == nil {
		return nil
	}
	r.OnEnd = encodeEnding(job)
	reservation := ledger.Record{Kind: ledger.RecordReserved, Queue: scope.ScopedName(r.id, inputRoute)}
	return t.Ledger.StoreRecord(reservation, &message.Message{ID: uuid.New(), Publisher: r.User})
}

// holdFinal stages the final stage of a close as the message of the outermost join, once all other messages have finished.
// Those were no members of that join, which therefore has only their results and is released at once.
func (t *Table) holdFinal(r *run, c *snapshot) {
	final := r.Final
	for route, n := range c.routes {
		r.OmitsResults = r.OmitsResults || n.Acknowledged > 0 && !t.Queues.Stages.Declares(scope.ScopedName(r.id, route))
	}
	r.Final, c.isStale = nil, true
	t.Ledger.Atomically(outcomeSize, func() {
		m, err := message.Decode(final.Message)
		if err == nil {
			err = t.Joins.Hold(final.Queue, m)
		}
		if skipped := c.total().Skipped; err == nil && skipped > 0 {
			err = t.Joins.AddSkipped(final.Queue, message.OutermostJoin, m.Account(), skipped)
		}
		if err != nil { // ParseEnding rules this out
			t.Log.Error("failed to store the final stage", "execution", r.id, "error", err)
			r.Abandoned = true
		}
		t.resume(r)
	})
}

// reportOutcome stages r's on_end job, if it has one, for its new State. The caller must stage r's record in the same
// commit, and must have halted r's queues if they have messages.
func (t *Table) reportOutcome(r *run, reason protocol.EndReason, cause string) {
	if r.OnEnd == nil {
		return
	}
	r.Outcomes++
	if slices.ContainsFunc(r.queues, t.hasDeliveries) {
		t.Shard.WatchHandlers(r.id)
	}
	m, err := message.Decode(r.OnEnd.Message)
	if err == nil {
		end := protocol.RunEnd{ID: r.id, Outcome: r.State, Reason: reason, Cause: cause, Sequence: r.Outcomes}
		_, end.UntakenSignals = t.Signals.Untaken(r.id)
		m.Body, _ = json.Marshal(end) //nolint:errchkjson // it has only strings and integers
		err = t.EndJobs.Store(r.id, r.User, r.OnEnd.Queue, m)
	}
	if err != nil { // ParseEnding rules this out
		t.Log.Error("failed to store the on_end job", "execution", r.id, "error", err)
	}
}

func (t *Table) hasDeliveries(queueName string) bool {
	q := t.Queues.Lookup(queueName)
	return q != nil && q.InFlight() > 0
}

// HasActive reports whether the shard has an execution that has queues or has not ended.
func (t *Table) HasActive() bool { return len(t.active) > 0 }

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
