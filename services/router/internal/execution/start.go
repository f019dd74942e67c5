package execution

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/staging"
)

const (
	// maxStoredRequest limits the JSON form of a start request, so that a status with its input fits into a NATS message.
	// Only a request with much escaped header text can exceed it within clientwire.MaxInputBytes.
	maxStoredRequest = 800 << 10
	minRetentionMs   = int64(time.Second / time.Millisecond)
	// maxStartBacklog is the size of the ledger's uncommitted records above which start requests wait.
	maxStartBacklog = 8 << 20
	// inputRoute completes the name under which a start request is stored. It does not affect a queue of that name.
	inputRoute = "input"
)

// start is a parsed start request.
type start struct {
	*clientwire.ExecutionStartRequest

	user     string
	digest   string
	stored   []byte            // the request as JSON, without its trace context
	messages []publish.Request // the input, and then any final stage
	// refusal applies only if the request is no repetition, because an expiry can pass between two attempts.
	refusal error
}

// checkStart validates the settings of a client's start request.
func checkStart(q *clientwire.ExecutionStartRequest) error {
	switch {
	case q.RerunOf != "" && (len(q.Input) > 0 || q.Final != nil || q.DeadlineMs != 0 || q.MaxFailed != 0 || q.RetentionMs != 0):
		return protocol.Errorf(protocol.CodeInvalidArgs, "rerun_of cannot be combined with other fields, because a rerun uses the stored request: omit them")
	case q.DeadlineMs < 0 || q.DeadlineMs > protocol.MaxDurationMs:
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid deadline_ms %d: must be from 1 to %d (one year), or omitted", q.DeadlineMs, protocol.MaxDurationMs)
	case q.MaxFailed < 0:
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid max_failed %d: must not be negative", q.MaxFailed)
	case q.RetentionMs != 0 && (q.RetentionMs < minRetentionMs || q.RetentionMs > protocol.MaxDurationMs):
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid retention_ms %d: must be from %d to %d (one year), or omitted", q.RetentionMs, minRetentionMs, protocol.MaxDurationMs)
	case q.Final != nil && q.Final.Route == "":
		return protocol.Errorf(protocol.CodeInvalidName, "the final stage has no route: set one")
	}
	_, err := encodeStart(*q)
	return err
}

// encodeStart returns the stored form of q.
func encodeStart(q clientwire.ExecutionStartRequest) ([]byte, error) {
	q.Input = slices.Clone(q.Input)
	for i := range q.Input {
		q.Input[i].Headers = withoutTrace(q.Input[i].Headers)
	}
	if m := q.Final; m != nil {
		q.Final = &protocol.StageMessage{Route: m.Route, Data: m.Data, Headers: withoutTrace(m.Headers)}
	}
	encoded, err := json.Marshal(q)
	if len(encoded) > maxStoredRequest {
		return nil, protocol.Errorf(protocol.CodePayloadTooLarge, "the input exceeds the limit of %d bytes: "+
			"configure a blob store for large values, or start with one message whose handler emits the others", clientwire.MaxInputBytes)
	}
	return encoded, err
}

func withoutTrace(headers map[string]string) map[string]string {
	headers = maps.Clone(headers)
	for _, name := range []string{protocol.HeaderTraceparent, protocol.HeaderTracestate, protocol.HeaderBaggage} {
		delete(headers, name)
	}
	return headers
}

// parseStart prepares q.Start. It is safe for concurrent use.
func (t *Table) parseStart(q *wire.ExecutionRequest) *start {
	stored, encodeErr := encodeStart(*q.Start)
	sum := sha256.Sum256(stored)
	messages, err := t.Parser.ParseStart(q.Execution, q.Start)
	for i := range messages {
		messages[i].Message.Publisher = q.User
		messages[i].Message.Membership = membershipOf(q.Start, i)
	}
	return &start{
		ExecutionStartRequest: q.Start, user: q.User, digest: hex.EncodeToString(sum[:16]), stored: stored, messages: messages,
		refusal: cmp.Or(encodeErr, err),
	}
}

// membershipOf returns the membership of an input message of q or, for the index after those, of its final stage.
func membershipOf(q *clientwire.ExecutionStartRequest, index int) message.Membership {
	switch {
	case q.Final == nil:
		return message.Membership{IsOutput: len(q.Input) == 1}
	case index < len(q.Input):
		return message.Membership{Join: message.OutermostJoin}
	default:
		return message.Membership{Consumes: message.OutermostJoin, IsOutput: true}
	}
}

// queues returns the names of the queues of s's messages.
func (s *start) queues() []string {
	names := make([]string, len(s.messages))
	for i := range s.messages {
		names[i] = s.messages[i].Route.Queue
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func (s *start) endSpan(err error) {
	if len(s.messages) > 0 {
		tracing.EndPublish(s.messages[0].Span, s.messages[0].Message.ID.String(), err)
	}
}

// batch returns what s stores.
func (s *start) batch(id string) *staging.Start {
	b := &staging.Start{Execution: id, User: s.user, OtherBytes: int64(len(s.stored))}
	for i := range s.Input {
		p := &staging.Publication{Request: s.messages[i]}
		p.Span = nil // see endSpan
		b.Input = append(b.Input, p)
	}
	if s.Final != nil {
		b.OtherBytes += s.messages[len(s.Input)].Size
	}
	return b
}

// fill completes the record of an execution that has just been opened.
func (s *start) fill(r *wire.ExecutionRecord) {
	r.State, r.Closed = protocol.ExecutionRunning, r.Started
	r.StartDigest, r.User, r.RerunOf = s.digest, s.user, s.RerunOf
	r.MaxFailed, r.RetentionMs, r.HasFinal = s.MaxFailed, s.RetentionMs, s.Final != nil
	if s.DeadlineMs > 0 {
		r.Deadline = r.Started + s.DeadlineMs
	}
	if len(s.messages) > 0 {
		r.TraceID = traceOf(&s.messages[0].Message)
	}
}

// traceOf returns the id of m's trace, or "" if m is not sampled.
func traceOf(m *message.Message) string {
	if !tracing.Sampled(m.Headers) {
		return ""
	}
	return tracing.Parent(m.Headers).TraceID().String()
}

// commitStart applies s and waits for the commit, after which a status counts the input.
func (t *Table) commitStart(ctx context.Context, id string, s *start) error {
	var refusal error
	err := t.Shard.Call(ctx, func(done func()) {
		r := t.lookup(id)
		refusal = t.create(r, s)
		t.awaitCommit(r, done)
	})
	if err != nil {
		return err
	}
	return refusal
}

// create stages a closed execution with its input in one commit, unless s has already created it.
func (t *Table) create(r *run, s *start) error {
	switch {
	case r.StartDigest == s.digest, r.RerunOf != "" && r.RerunOf == s.RerunOf:
		return nil
	case s.refusal != nil:
		return s.refusal
	case r.State != "":
		return protocol.Errorf(protocol.CodeConflict, "execution %s already exists (%s) and was not started by this request, which was not stored: use another execution id", r.id, r.State)
	case r.uncommitted > 0, t.Ledger.Backlog() > maxStartBacklog:
		return protocol.Errorf(protocol.CodeUnavailable, "the shard of execution %s is busy; the execution was not started: send the request again", r.id)
	}
	if err := t.checkRoutes(r, s.queues()...); err != nil {
		return err
	}
	t.touch(t.activate(r)) // the check deletes the queues of a refused request
	b := s.batch(r.id)
	size, err := t.Stager.AdmitStart(b)
	if err != nil {
		return err
	}
	size += len(s.stored) + ledger.MaxMetadataSize // the latter covers the record and the final stage
	if size > t.Ledger.MaxAtomicSize() || len(s.stored) > t.Ledger.MaxPayload() {
		return protocol.Errorf(protocol.CodePayloadTooLarge, "the input and its stored copy have %d bytes, which do not fit into one commit: configure a blob store for large values, or raise the NATS max_payload", size)
	}
	t.Ledger.Atomically(size, func() { err = t.stageStart(r, s, b.Input) })
	if err == nil && len(s.messages) > 0 {
		t.preparePipeline(s.messages[0].Route.Queue)
	}
	return err
}

func (t *Table) stageStart(r *run, s *start, input []*staging.Publication) error {
	request := &message.Message{ID: uuid.New(), PublishedAt: t.Clock.Wall, Publisher: s.user, Body: s.stored}
	err := t.Ledger.StoreRecord(ledger.Record{Kind: ledger.RecordInput, Queue: scope.ScopedName(r.id, inputRoute)}, request)
	if err != nil {
		return err
	}
	t.open(r)
	s.fill(&r.ExecutionRecord)
	if s.Final != nil {
		final := s.messages[len(s.Input)]
		t.ReserveRoute(final.Route.Queue)
		err = t.Joins.Hold(final.Route.Queue, &final.Message)
	}
	for _, p := range input {
		err = cmp.Or(err, t.Stager.StoreFollowUp(p))
	}
	if err != nil { // the checks of create rule this out
		t.Log.Error("failed to store a message of a start request", "execution", r.id, "error", err)
		r.Abandoned = true
	}
	t.put(r)
	return nil
}
