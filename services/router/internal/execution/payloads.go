package execution

import (
	"cmp"
	"context"
	"encoding/json"
	"strings"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// StoredStart returns the request that has started an execution. It returns NOT_FOUND if that is not kept anymore, and
// CONFLICT if a publish has created the execution.
func (t *Table) StoredStart(ctx context.Context, sent wire.ExecutionRequest) (stored clientwire.ExecutionStartRequest, _ error) {
	q, err := newRequest(ctx, t, &sent)
	if err != nil {
		return stored, err
	}
	body, err := q.readPayload(ctx, ledger.RecordInput)
	if item := archivedItem(err); item != nil {
		body, err = archiveReader{t}.input(ctx, item)
	}
	if err != nil {
		return stored, err
	}
	return decodeStart(q.Execution, body)
}

// decodeStart decodes the body of an execution's ledger.RecordInput.
func decodeStart(id string, body []byte) (stored clientwire.ExecutionStartRequest, _ error) {
	if len(body) == 0 {
		return stored, protocol.Errorf(protocol.CodeConflict, "execution %s has no stored input, because no start request created it: publish its input to a new execution", id)
	}
	err := json.Unmarshal(body, &stored)
	return stored, err
}

// maxCachedOutputBytes limits the results that RecordCommitted caches.
const maxCachedOutputBytes = 4 << 10

// RecordCommitted must be called for each commit that concerns a record. It caches a small result until its execution is
// released, so that a waiting request needs no read from the log, which would fetch the whole commit.
func (t *Table) RecordCommitted(c *ledger.Commit) {
	e := c.Entries[0]
	r := t.of(e.Queue.Name)
	if r == nil {
		return
	}
	if c.Kind == ledger.KindAccept && e.RecordKind() == ledger.RecordOutput && e.Size <= maxCachedOutputBytes {
		t.Ledger.CacheRecord(e, c.Message)
	}
	t.checks.touch(r)
}

// cachedOutput returns the result of the execution if it is cached, or else nil.
func (q *request) cachedOutput() []byte {
	for _, e := range q.table.Ledger.RecordsOf(q.Execution, ledger.RecordOutput) {
		if m := q.table.Ledger.Message(e); m != nil {
			return m.Body
		}
	}
	return nil
}

// addPayloads adds the input or the result to s, if q requests it. An expired result is an error, so that no client
// mistakes it for an empty one.
func (q *request) addPayloads(ctx context.Context, s *protocol.ExecutionStatus) (err error) {
	switch {
	case q.Input && s.CanRerun:
		var stored clientwire.ExecutionStartRequest
		stored, err = q.table.StoredStart(ctx, q.ExecutionRequest)
		s.Input, s.Final = stored.Input, stored.Final
	case q.Result && s.State == protocol.ExecutionSucceeded && s.Result == nil:
		s.Result, err = q.readPayload(ctx, ledger.RecordOutput)
	}
	return err
}

// readPayload returns the body of one of the retainedRecords, or nil if the execution has never had it.
func (q *request) readPayload(ctx context.Context, kind ledger.RecordKind) ([]byte, error) {
	t, id := q.table, q.Execution
	var body []byte
	var refusal error
	err := t.Shard.Call(ctx, func(done func()) {
		r := t.lookup(id)
		t.awaitCommit(r, func() {
			isKept := r.State != "" && (!r.keepsPayloads() || len(t.Ledger.RecordsOf(id, ledger.RecordInput)) > 0)
			if refusal = cmp.Or(t.checkRequest(r, q.Sender), checkPayload(r, kind, isKept)); refusal != nil {
				done()
				return
			}
			t.Reader.Load(t.Ledger, t.Ledger.RecordsOf(id, kind), func(_ int, _ *ledger.Entry, m *message.Message, _ message.Meta, err error) {
				switch {
				case err != nil:
					refusal = err
				case m == nil: // it has expired or moved during the read
					refusal = cmp.Or(t.checkRequest(t.lookup(id), q.Sender), payloadsExpired(id))
				default:
					body = m.Body
				}
			}, done)
		})
	})
	if err != nil {
		return nil, err
	}
	return body, refusal
}

// checkPayload returns NOT_FOUND unless one of the retainedRecords of r can be read. isKept is false after their deletion.
func checkPayload(r *run, kind ledger.RecordKind, isKept bool) error {
	switch {
	case !isKept:
		return payloadsExpired(r.id)
	case kind == ledger.RecordOutput && r.Cause == causeDoubtfulResult:
		return protocol.Errorf(protocol.CodeNotFound, "execution %s has succeeded, but %s: rerun it", r.id, r.Cause)
	default:
		return nil
	}
}

// keepsPayloads reports whether r can have a result. It then has a record of its input, which is empty after a close.
func (r *run) keepsPayloads() bool { return r.StartDigest != "" || r.HasFinal }

// causeDoubtfulResult is stored as the Cause of a succeeded execution, so it must not change.
const causeDoubtfulResult = "storage damage may have removed its result"

// markDoubtfulResult stages that the missing result of r, which has a summary, may be lost rather than empty.
func (t *Table) markDoubtfulResult(r *run) {
	mayHaveResult := r.State == protocol.ExecutionSucceeded && r.keepsPayloads()
	if t.Ledger.HasAcceptedLoss() && mayHaveResult && len(t.Ledger.RecordsOf(r.id, ledger.RecordOutput)) == 0 {
		r.Cause = causeDoubtfulResult
		t.put(r)
	}
}

func payloadsExpired(id string) error {
	return protocol.Errorf(protocol.CodeNotFound, "the input and result of execution %s are not stored: check the id; "+
		"they are deleted after the execution's retention, by `waybill execution prune`, or when room is short before `waybill mesh upgrade finalize`", id)
}

// rerun starts the execution id with the stored request of original, which can be in another shard.
func (a *API) rerun(ctx context.Context, id, original string) (protocol.ExecutionStatus, error) {
	if err := checkID(original); err != nil {
		return protocol.ExecutionStatus{}, err
	}
	// A repeated request must not depend on the original, which may have expired since the first.
	if status, err := a.send(ctx, wire.ExecutionRequest{Execution: id}); status.RerunOf == original || err != nil && protocol.CodeOf(err) != protocol.CodeNotFound {
		return status, err
	}
	q, err := callOwner(ctx, a, wire.VerbStoredStart, (*Table).StoredStart, wire.ExecutionRequest{Execution: original, User: senderOf(ctx)})
	if err != nil {
		return protocol.ExecutionStatus{}, err
	}
	q.RerunOf = original
	for i := range q.Input {
		detach(&q.Input[i], original)
	}
	if q.Final != nil {
		detach(q.Final, original)
	}
	return a.send(ctx, wire.ExecutionRequest{Execution: id, Start: &q})
}

// detach removes what ties a stored message to its execution: a full queue name, and a chosen message id.
func detach(m *protocol.StageMessage, execution string) {
	m.Route = strings.TrimPrefix(m.Route, scope.ScopedName(execution, ""))
	for name, value := range m.Headers {
		if strings.EqualFold(name, protocol.HeaderDedup) {
			m.Headers[name] = strings.TrimPrefix(value, clientwire.DedupMessageID)
		}
	}
}
