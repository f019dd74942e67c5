package dlq

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	jsonpatch "github.com/evanphx/json-patch/v5"
	"github.com/google/uuid"
	"github.com/nats-io/nats.go"
	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/ops/blobref"
	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

var editRPC = rpc[editRequest, protocol.DeadLetter]{Verb: "edit", Handle: handleEdit}

// editRequest edits a dead letter in a DLQ shard. Its queue is always set.
type editRequest struct {
	wire.DLQEditRequest
	Limits sizeLimits `json:"limits"`
}

// sizeLimits holds the limits of an edited message, in bytes.
type sizeLimits struct {
	Payload int `json:"payload"` // the router's limit for publishes
	Stored  int `json:"stored"`  // the ledger's limit for message.Message.Size
}

// check returns PAYLOAD_TOO_LARGE if m exceeds a limit.
func (l sizeLimits) check(m *message.Message) error {
	if len(m.Body) > l.Payload {
		return protocol.Errorf(protocol.CodePayloadTooLarge, "the payload of %d bytes exceeds the limit of %d: use a smaller payload", len(m.Body), l.Payload)
	}
	if size := int(m.Size()); size > l.Stored {
		return protocol.Errorf(protocol.CodePayloadTooLarge,
			"the message needs %d bytes, including %d for its original payload, but at most %d can be stored: use a smaller payload, or publish it as a new message", size, len(m.Original), l.Stored)
	}
	return nil
}

// edit changes the payload of a dead letter in a DLQ shard. It returns UNSUPPORTED for one inside a remote broker,
// which can neither replace a message atomically nor hold its original payload in a header.
func (s *Service) edit(ctx context.Context, q wire.DLQEditRequest) (none protocol.DeadLetter, err error) {
	if err := checkEdit(&q); err != nil {
		return none, err
	}
	shard, err := s.findEditTarget(ctx, &q)
	if err != nil {
		return none, err
	}
	admitted, err := s.admit(ctx, shardhost.DLQAdmitRequest{Queue: q.Queue})
	if err != nil {
		return none, err
	}
	limits := sizeLimits{Payload: admitted.MaxPayload, Stored: ledger.MaxPayloadSize(s.host.Conn.MaxPayload())}
	return shardhost.SendRequest(ctx, s.host, shard, editRPC, editRequest{q, limits})
}

func checkEdit(q *wire.DLQEditRequest) error {
	if (q.Payload == nil) == (len(q.Patch) == 0) {
		return protocol.Errorf(protocol.CodeInvalidArgs, "an edit needs either a payload or a patch: set exactly one")
	}
	return shardhost.CheckActor(q.Actor)
}

// findEditTarget finds the dead letter that q selects and sets q.Queue. It returns the DLQ shard that
// holds the dead letter.
func (s *Service) findEditTarget(ctx context.Context, q *wire.DLQEditRequest) (shard string, err error) {
	id, err := uuid.Parse(q.MessageID)
	if err != nil || id == uuid.Nil {
		return "", notFoundError(q.MessageID)
	}
	selector := wire.DLQSelector{MessageIDs: []string{q.MessageID}, Queue: q.Queue, Applications: q.Applications}
	found, remoteErr := find(ctx, s.routerSources(selector), selector, false)
	shards, err := s.locate(ctx, id)
	if err != nil {
		return "", err
	}
	names := slices.Collect(maps.Keys(shards))
	for i := range found {
		names = append(names, found[i].Queue)
	}
	names = slices.DeleteFunc(names, func(queue string) bool { return q.Queue != "" && queue != q.Queue || !q.Applications.HasQueue(queue) })
	slices.Sort(names)
	names = slices.Compact(names)
	switch total := len(names); {
	case total == 0:
		return "", cmp.Or(remoteErr, s.checkHasDLQ(ctx, q.Queue, ""), notFoundError(q.MessageID))
	case total > 1:
		return "", protocol.Errorf(protocol.CodeInvalidArgs, "message %s is dead-lettered in %d queues, and nothing was changed: specify one of the queues %s", id, total, strings.Join(names, ", "))
	case remoteErr != nil && q.Queue == "" && scope.SubscribedTopic(names[0]) != "": // another subscriber may have failed too
		return "", remoteErr
	}
	q.Queue = names[0]
	if shard = shards[q.Queue]; shard == "" {
		return "", protocol.Errorf(protocol.CodeUnsupported, "cannot edit dead letter %s of %s inside a remote broker, and nothing was changed: "+
			"publish the corrected payload as a new message, and discard the dead letter", id, q.Queue)
	}
	return shard, nil
}

// apply returns an edited copy of m, or m itself if the edit does not change its payload.
func (q *editRequest) apply(m *message.Message) (_ *message.Message, err error) {
	if q.IfEdits != nil && *q.IfEdits != m.Edits {
		return nil, protocol.Errorf(protocol.CodeConflict, "the dead letter has %d edits, not %d, and nothing was changed: read it again and repeat the edit", m.Edits, *q.IfEdits)
	}
	edited := *m
	if edited.Body = q.Payload; len(q.Patch) > 0 {
		if edited.Body, err = applyPatch(q.Patch, m.Body, q.Limits.Stored); err != nil {
			return nil, err
		}
	}
	if bytes.Equal(edited.Body, m.Body) {
		return m, nil
	}
	if err := checkEditedReference(m.Body, edited.Body); err != nil {
		return nil, err
	}
	if _, isJob := scope.NamedQueue(q.Queue); isJob {
		if err := checkEditedJob(&edited); err != nil {
			return nil, err
		}
	}
	original := m.Body
	if m.Edits > 0 {
		if original, err = originalOf(m); err != nil {
			return nil, err
		}
	}
	edited.Edits++
	if err := setOriginal(&edited, original); err != nil {
		return nil, err
	}
	return &edited, q.Limits.check(&edited)
}

// checkEditedReference refuses an edit that keeps a blob reference, because workers ignore the fields beside it.
func checkEditedReference(before, after []byte) error {
	old, isReference := blobref.Parse(before)
	if !isReference {
		return nil
	}
	if kept, _ := blobref.Find(after); kept != old {
		return nil
	}
	return protocol.Errorf(protocol.CodeInvalidArgs, "the edit would have no effect, and nothing was changed: workers read the arguments from the blob %.64q "+
		"and ignore the copies beside $waybill_blob; replace the whole payload with the corrected arguments, or with a reference to another blob", old.SHA256)
}

func checkEditedJob(m *message.Message) error {
	if !json.Valid(m.Body) || !utf8.Valid(m.Body) {
		return protocol.Errorf(protocol.CodeInvalidArgs, "the payload of a job must be one UTF-8 JSON value, and nothing was changed: correct the new payload")
	}
	return checkJobFunction(m.Headers)
}

// applyPatch applies a JSON Patch. maxGrowth limits the bytes that its copy operations may add.
func applyPatch(text, payload []byte, maxGrowth int) ([]byte, error) {
	patch, err := jsonpatch.DecodePatch(text)
	if err != nil || len(patch) == 0 {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, `invalid JSON Patch: use a list of operations (RFC 6902), such as [{"op":"replace","path":"/amount","value":5}]; `+
			`"op" is add, replace or test with a "value", move or copy with a "from", or remove`)
	}
	payload = filter.TrimMark(payload)
	if trimmed := bytes.TrimSpace(payload); !json.Valid(trimmed) || !utf8.Valid(trimmed) || trimmed[0] != '{' && trimmed[0] != '[' {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "the payload is not a JSON object or array, so it cannot be patched: replace the whole payload instead")
	}
	patched, err := patch.ApplyWithOptions(bytes.TrimSpace(payload), &jsonpatch.ApplyOptions{AccumulatedCopySizeLimit: int64(maxGrowth)})
	switch {
	case errors.Is(err, jsonpatch.ErrTestFailed):
		return nil, protocol.Errorf(protocol.CodeConflict, "a test operation of the patch failed, and nothing was changed: %.300v", err)
	case err != nil:
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "the patch does not apply to the payload, and nothing was changed: %.300v", err)
	}
	return patched, nil
}

// editSnapshot is a dead letter at the start of an edit.
type editSnapshot struct {
	*message.Message
	meta   message.Meta
	letter *deadLetter
	keys   *redriveCheck
}

// errEditRace reports that a dead letter was edited or removed after its snapshot was taken.
var errEditRace = errors.New("the dead letter changed during the edit")

// handleEdit computes the new payload outside the shard's goroutine, and starts again if the dead
// letter changed meanwhile.
func handleEdit(ctx context.Context, shard *shardhost.Shard[*dlqShard], q editRequest) (protocol.DeadLetter, error) {
	for {
		letter, err := tryEdit(ctx, shard, &q)
		if !errors.Is(err, errEditRace) {
			return letter, err
		}
	}
}

func tryEdit(ctx context.Context, shard *shardhost.Shard[*dlqShard], q *editRequest) (none protocol.DeadLetter, err error) {
	old, err := shardhost.AwaitResult(ctx, shard, func(d *dlqShard, respond func(editSnapshot, error)) {
		d.writes.whenIdle(func() { d.snapshot(q, respond) })
	})
	if err != nil {
		return none, err
	}
	edited, err := q.apply(old.Message)
	if err != nil {
		return none, err
	}
	letter, err := describeFully(old.letter, edited, old.meta)
	if err != nil {
		return none, err
	}
	var skips skipCheck
	skips.add(location{old.ID, q.Queue}, old.meta.Run())
	reply := []protocol.DeadLetter{*letter}
	skips.annotate(ctx, shard, reply)
	if q.DryRun {
		return reply[0], nil
	}
	if err := old.keys.query(ctx); err != nil {
		return none, err
	}
	by := trace.SpanContextFromContext(ctx)
	failure, err := shardhost.Await(ctx, shard, func(d *dlqShard, respond func(error)) {
		d.writes.whenIdle(func() { d.replace(old, edited, q, by, respond) })
	})
	return reply[0], cmp.Or(err, failure)
}

// snapshot reads the dead letter that q selects.
func (d *dlqShard) snapshot(q *editRequest, respond func(editSnapshot, error)) {
	id, err := uuid.Parse(q.MessageID)
	l := d.find(location{id, q.Queue})
	if err != nil || l == nil {
		respond(editSnapshot{}, notFoundError(q.MessageID))
		return
	}
	keys := new(redriveCheck)
	if q.Redrive {
		keys.collect(d, []*deadLetter{l})
	}
	d.load([]*deadLetter{l}, func(items []scanItem) {
		item := &items[0]
		if item.message == nil && item.err == nil {
			item.err = errEditRace
		}
		respond(editSnapshot{item.message, item.meta, l, keys}, item.err)
	})
}

// replace stores the edited message in place of old, and redrives it if q requests that. No other
// write may be in progress.
func (d *dlqShard) replace(old editSnapshot, edited *message.Message, q *editRequest, by trace.SpanContext, respond func(error)) {
	if old.letter.isRemoved() {
		respond(errEditRace)
		return
	}
	if q.Redrive && (old.keys.isSkipped(old.letter) || old.keys.isHeld(d, old.letter)) {
		respond(triage.ErrRedriveRefused)
		return
	}
	finish := func() {
		if !q.Redrive {
			respond(nil)
			return
		}
		batch := &wire.DLQApplyRequest{Action: triage.Redrive, Actor: q.Actor}
		var letters []*deadLetter
		if l := d.find(location{old.ID, q.Queue}); l != nil {
			letters = append(letters, l)
		}
		d.applyTo(letters, batch, old.keys, by, func(done shardhost.AdminBatchResult) {
			if done.Refused > 0 {
				respond(protocol.Errorf(protocol.CodeConflict, "the dead letter was edited but not redriven, because another message took its unique key: redrive it when that message has finished"))
				return
			}
			if done.Count == 0 {
				respond(protocol.Errorf(protocol.CodeConflict, "the dead letter was edited but not redriven, because another request removed it"))
				return
			}
			respond(nil)
		})
	}
	if edited == old.Message {
		finish()
		return
	}
	e, meta := old.letter.entry, old.meta
	meta.AddEvent(message.Event{Kind: message.EventEdited, At: meshtime.Now().UnixNano(), Generation: meta.Generation, Attempt: meta.Attempt, Actor: q.Actor})
	// The events move to the message, as in a handover, because a redrive replaces a dead letter's Meta.
	edited.History, meta.History = message.JoinHistories(edited.History, meta.History), nil
	err := d.ledger.Replace(e, edited, meta, onCommit(func() {
		d.byID.remove(old.letter)
		finish()
		d.writes.finish()
	}))
	if err != nil {
		respond(err)
		return
	}
	d.remove(old.letter)
	d.writes.busy = true
}

// checkJobFunction returns an error unless the headers of a job name a function that a worker can run.
func checkJobFunction(h nats.Header) error {
	f := clientwire.FunctionSpec{ID: h.Get(protocol.HeaderFunction), Namespace: cmp.Or(h.Get(protocol.HeaderNamespace), protocol.DefaultNamespace)}
	switch {
	case f.ID == "":
		return protocol.Errorf(protocol.CodeInvalidArgs, "the message is in a job queue but has no function in the header %s: enqueue a new job instead", protocol.HeaderFunction)
	case f.IsReserved():
		return protocol.Errorf(protocol.CodeForbidden, "%s is a built-in function and does not accept jobs: call it directly", f.ID)
	}
	return cmp.Or(scope.CheckFunction(f.ID), scope.CheckNamespace(f.Namespace))
}
