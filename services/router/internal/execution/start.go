package execution

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"time"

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
	// inputRoute completes the name under which the records of a whole execution are stored. It does not affect a queue of that name.
	inputRoute = "input"
)

// start is a parsed start request.
type start struct {
	ending

	request   *clientwire.ExecutionStartRequest
	stored    []byte // the request as JSON, without its trace context
	input     []publish.Request
	inherited wire.ExecutionRecord // has only the fields of PassOn
}

// checkStart validates the settings of a client's start request.
func checkStart(q *clientwire.ExecutionStartRequest) error {
	switch {
	case q.RerunOf != "" && (len(q.Input) > 0 || q.Ending != clientwire.Ending{} || q.DeadlineMs != 0 || q.ResumableMs != 0 || q.RetentionMs != 0 || len(q.Labels) > 0):
		return protocol.Errorf(protocol.CodeInvalidArgs, "rerun_of cannot be combined with other fields, because a rerun uses the stored request: omit them")
	case q.DeadlineMs < 0 || q.DeadlineMs > protocol.MaxDurationMs:
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid deadline_ms %d: must be from 1 to %d (one year), or omitted", q.DeadlineMs, protocol.MaxDurationMs)
	case q.ResumableMs != 0 && (q.ResumableMs < minRetentionMs || q.ResumableMs > protocol.MaxDurationMs):
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid resumable_ms %d: must be from %d to %d (one year), or omitted", q.ResumableMs, minRetentionMs, protocol.MaxDurationMs)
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
	if job := q.OnEnd; job != nil {
		q.OnEnd = &protocol.EndJob{Queue: job.Queue, Function: job.Function, Namespace: job.Namespace, Headers: withoutTrace(job.Headers), Args: job.Args}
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
func parseStart(q *request) *start {
	stored, encodeErr := encodeStart(*q.Start)
	s := &start{ending: parseEnding(q, q.Start.Ending, stored), request: q.Start, stored: stored}
	var err error
	s.input, err = q.table.Parser.ParseStart(q.Execution, q.Start)
	for i := range s.input {
		err = cmp.Or(err, checkDestinations(q.Sender, &s.input[i]))
	}
	s.refusal = cmp.Or(encodeErr, err, s.refusal)
	if s.refusal == nil {
		s.refusal = s.label()
	}
	membership := message.Membership{IsOutput: len(s.input) == 1}
	if s.Final != nil {
		membership = message.Membership{Join: message.OutermostJoin}
	}
	for i := range s.input {
		s.input[i].Message.Publisher, s.input[i].Message.Membership = q.User, membership
		shareTrace(&s.input[0], &s.input[i])
	}
	if len(s.input) > 0 {
		shareTrace(&s.input[0], s.Final)
		shareTrace(&s.input[0], s.OnEnd)
	}
	return s
}

// shareTrace adds a message to the trace of the first one, unless it is nil or has a trace context.
func shareTrace(first, other *publish.Request) {
	parent := first.Message.Headers[protocol.HeaderTraceparent]
	switch {
	case parent == nil, other == nil:
	case other.Message.Headers == nil:
		other.Message.Headers = map[string][]string{protocol.HeaderTraceparent: parent}
	case other.Message.Headers[protocol.HeaderTraceparent] == nil:
		other.Message.Headers[protocol.HeaderTraceparent] = parent
	}
}

// queues returns the names of the execution's queues for which s has messages.
func (s *start) queues() []string {
	names := make([]string, len(s.input), len(s.input)+1)
	for i := range s.input {
		names[i] = s.input[i].Route.Queue
	}
	if s.Final != nil {
		names = append(names, s.Final.Route.Queue)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func (s *start) endSpan(err error) {
	if len(s.input) > 0 {
		tracing.EndPublish(s.input[0].Span, s.input[0].Message.ID.String(), err)
	}
}

// batch returns what s stores.
func (s *start) batch(id string) *staging.Start {
	const ownEntries = 2 // the execution's record and its stored request
	b := &staging.Start{Execution: id, User: s.user, OtherEntries: ownEntries, OtherBytes: int64(len(s.stored)) + s.Size()}
	for i := range s.input {
		p := &staging.Publication{Request: s.input[i]}
		p.Span = nil // see endSpan
		b.Input = append(b.Input, p)
	}
	if s.OnEnd != nil {
		b.OtherEntries++
	}
	return b
}

// fill completes the record of an execution that has just been opened.
func (s *start) fill(r *wire.ExecutionRecord) {
	r.StartDigest, r.User, r.RerunOf = s.digest, s.user, s.request.RerunOf
	r.Labels, r.Correlation = s.inherited.Labels, s.inherited.Correlation
	r.ResumableMs, r.RetentionMs, r.HasFinal = s.request.ResumableMs, s.request.RetentionMs, s.Final != nil
	if s.Final != nil {
		r.FinalRoute = scope.Template(s.Final.Route.Queue)
	}
	if s.request.DeadlineMs > 0 {
		r.Deadline = r.Started + s.request.DeadlineMs
	}
	if len(s.input) > 0 {
		r.TraceID = traceOf(&s.input[0].Message)
	}
}

// traceOf returns the id of m's trace, or "" if m is not sampled.
func traceOf(m *message.Message) string {
	if !tracing.Sampled(m.Headers) {
		return ""
	}
	return tracing.Parent(m.Headers).TraceID().String()
}

// commit applies s and waits for the commit, after which a status counts the input. It returns a minimal status.
func (s *start) commit(ctx context.Context, id string) (protocol.ExecutionStatus, error) {
	t := s.table
	var status protocol.ExecutionStatus
	var refusal error
	err := t.Shard.Call(ctx, func(done func()) {
		r := t.lookup(id)
		if refusal = t.checkRequest(r, s.sender); refusal == nil {
			refusal = s.create(r)
		}
		if refusal == nil {
			status = r.minimalStatus()
		}
		t.awaitCommit(r, done)
	})
	if err != nil {
		return protocol.ExecutionStatus{}, err
	}
	return status, refusal
}

// create stages a running execution with its input in one commit, unless s has already created it.
func (s *start) create(r *run) error {
	t := s.table
	switch {
	case r.StartDigest == s.digest, r.RerunOf != "" && r.RerunOf == s.request.RerunOf:
		return nil
	case s.refusal != nil:
		return s.refusal
	case r.State != "" && s.request.FirstRoute() != "" && s.applicationOf(r) != r.Application:
		return protocol.Errorf(protocol.CodeConflict, "execution %s already exists in another application, so the request was not stored: %s", r.id, idRemedy(s.applicationOf(r), r.id))
	case r.State != "":
		return protocol.Errorf(protocol.CodeConflict, "execution %s already exists (%s) and was not started by this request, which was not stored: use another execution id", r.id, r.State)
	case r.uncommitted > 0, t.Ledger.Backlog() > maxStartBacklog:
		return protocol.Errorf(protocol.CodeUnavailable, "the shard of execution %s is busy; the execution was not started: send the request again", r.id)
	}
	if err := t.Routes.check(r, s.queues()...); err != nil {
		return err
	}
	if err := t.Room.CheckStart(s.user, s.applicationOf(r)); err != nil {
		return err
	}
	t.checks.touch(t.activate(r)) // the check deletes the queues of a refused request
	b := s.batch(r.id)
	size, err := t.Stager.AdmitStart(b)
	if err != nil {
		return err
	}
	size += len(s.stored) + ledger.MaxMetadataSize // the latter covers the record and the ending
	if size > t.Ledger.MaxAtomicSize() || len(s.stored) > t.Ledger.MaxPayload() {
		return protocol.Errorf(protocol.CodePayloadTooLarge, "the input and its stored copy have %d bytes, which do not fit into one commit: configure a blob store for large values, or raise the NATS max_payload", size)
	}
	t.Ledger.Atomically(size, func() { err = s.stage(r, b.Input) })
	t.Meter.schedule(r, t.counter.usageOf(r).Add(ledger.EstimateUsage(b.OtherEntries, b.OtherBytes)))
	return err
}

// applicationOf returns the application that r gets if s creates it.
func (s *start) applicationOf(r *run) string {
	if route := s.request.FirstRoute(); route != "" {
		return scope.ApplicationOf(route)
	}
	return s.table.ownerOf(r, s.sender)
}

func (s *start) stage(r *run, input []*staging.Publication) error {
	t := s.table
	err := s.storeInput(r, s.user, s.stored)
	if err != nil {
		return err
	}
	t.open(r, s.applicationOf(r))
	t.transition(r, protocol.ExecutionRunning, "", "")
	s.fill(&r.ExecutionRecord)
	if err = s.setOnEnd(r); s.Final != nil {
		t.Routes.Reserve(s.Final.Route.Queue)
		err = cmp.Or(err, t.Joins.Hold(s.Final.Route.Queue, &s.Final.Message))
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
