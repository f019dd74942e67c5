package execution

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"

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

	table  *Table
	user   string
	sender *wire.User
	digest string // identifies the whole request, apart from its trace context
	// refusal applies only if the request is no repetition, because an expiry can pass between two attempts.
	refusal error
}

// parseEnding prepares the ending of q. stored is the result of encodeStart. It is safe for concurrent use.
func parseEnding(q *request, e clientwire.Ending, stored []byte) ending {
	sum := sha256.Sum256(stored)
	parsed, err := q.table.Parser.ParseEnding(q.Execution, e)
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
	return ending{Ending: parsed, table: q.table, user: q.User, sender: q.Sender, digest: hex.EncodeToString(sum[:16]), refusal: err}
}

// parseClose prepares q.Close. The digest of an empty ending is empty.
func parseClose(q *request) ending {
	if *q.Close == (clientwire.Ending{}) {
		return ending{table: q.table, user: q.User}
	}
	stored, _ := encodeStart(clientwire.ExecutionStartRequest{Ending: *q.Close}) // parseEnding refuses a smaller size
	return parseEnding(q, *q.Close, stored)
}

// close stages that r has all of its input.
func (e *ending) close(r *run) (err error) {
	t := e.table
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
	if err := cmp.Or(e.passOn(&r.ExecutionRecord), e.admit(r, user)); err != nil {
		return err
	}
	t.transition(r, protocol.ExecutionRunning, "", "")
	r.User, r.CloseDigest = user, e.digest
	t.Ledger.Atomically(outcomeSize, func() {
		if err = e.setOnEnd(r); e.Final != nil {
			r.Final, r.HasFinal, r.FinalRoute = encodeEnding(e.Final), true, scope.Template(e.Final.Route.Queue)
			t.Routes.Reserve(r.Final.Queue)
			err = cmp.Or(err, e.storeInput(r, user, nil))
		}
		t.put(r)
	})
	return err
}

func (e *ending) admit(r *run, user string) error {
	t := e.table
	if e.digest == "" {
		return nil
	}
	if e.Final != nil {
		if err := cmp.Or(t.checkInput(r, e.Final.Route.Queue), t.Routes.check(r, e.Final.Route.Queue)); err != nil {
			return err
		}
	}
	return t.Stager.Admission.CheckRecord(user, e.Size())
}

func encodeEnding(p *publish.Request) *wire.EndingMessage {
	return &wire.EndingMessage{Queue: p.Route.Queue, Message: message.Encode(&p.Message)}
}

// setOnEnd names r's on_end job, if e has one, and stages the record that holds its room in the quotas.
func (e *ending) setOnEnd(r *run) error {
	if e.OnEnd == nil {
		return nil
	}
	r.OnEnd = encodeEnding(e.OnEnd)
	reservation := ledger.Record{Kind: ledger.RecordReserved, Queue: scope.ScopedName(r.id, inputRoute)}
	return e.table.Ledger.StoreRecord(reservation, &message.Message{ID: uuid.New(), Publisher: r.User})
}

// storeInput stages r's ledger.RecordInput.
func (e *ending) storeInput(r *run, user string, request []byte) error {
	m := &message.Message{ID: uuid.New(), PublishedAt: e.table.Clock.Wall, Publisher: user, Body: request}
	return e.table.Ledger.StoreRecord(ledger.Record{Kind: ledger.RecordInput, Queue: scope.ScopedName(r.id, inputRoute)}, m)
}
