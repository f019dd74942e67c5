package execution

import (
	"context"
	"encoding/json"
	"errors"
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/history"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/execution/signal"
)

// An execution that has moved to the history never changes. The shard's goroutine knows only its outline, which suffices to
// refuse a message. A request that meets an outline returns an *archivedError, and is then served by an archiveReader.

// states lists the states by their number in a history.Entry, which is stored.
var states = []protocol.ExecutionState{
	protocol.ExecutionOpen, protocol.ExecutionRunning, protocol.ExecutionSucceeded, protocol.ExecutionFailed, protocol.ExecutionCancelled,
}

func stateNumber(s protocol.ExecutionState) uint8 { return uint8(slices.Index(states, s)) }

// archived is the part of a run that has moved to the history.
type archived struct {
	item  history.Item
	value history.Value // empty in an outline, and if it was pruned or lost
	// isBrief means that its record comes from its history.Brief, and value was not read.
	isBrief bool
}

// outlineOf returns what is known of an execution without reading its batch.
func outlineOf(item *history.Item) *run {
	r := &run{id: item.Key, archived: &archived{item: *item}}
	r.ExecutionRecord = wire.ExecutionRecord{
		State: states[int(item.State)%len(states)], Application: item.Application, Started: item.Started, Closed: item.Started, Ended: item.Ended,
		Summary: map[string][4]int64{},
	}
	r.purging = r.State == protocol.ExecutionCancelled
	return r
}

// body returns the content of one of the retainedRecords.
func (a *archived) body(kind ledger.RecordKind) (_ []byte, ok bool) {
	for i := range a.value.Records {
		if record := &a.value.Records[i]; ledger.RecordKind(record.Meta.RecordKind) == kind {
			return record.Message.Body, true
		}
	}
	return nil, false
}

// hasPayloads reports whether the input and the result of r are still kept.
func (a *archived) hasPayloads(r *run, nowMs int64) bool {
	_, hasInput := a.body(ledger.RecordInput)
	return nowMs < r.keptUntil() && (a.isBrief || a.value.Head != nil && (hasInput || !r.keepsPayloads()))
}

// archivedError interrupts a request whose execution is in the history.
type archivedError struct{ item history.Item }

func (*archivedError) Error() string { return "the execution is in the history" }

// checkRequest is like Table.checkOwner, but returns an *archivedError for an outline.
func (t *Table) checkRequest(r *run, u *wire.User) error {
	err := t.checkOwner(r, u)
	if err == nil && r.archived != nil {
		return &archivedError{r.archived.item}
	}
	return err
}

// archiveReader serves requests for executions in the history. Its methods must not be called on the shard's goroutine.
type archiveReader struct{ table *Table }

// read returns the executions of items. One whose value is missing stays an outline. Without withBodies, their records are
// empty, so that a listing needs little memory.
func (ar archiveReader) read(ctx context.Context, withBodies bool, items ...history.Item) ([]*run, error) {
	runs := make([]*run, len(items))
	for i := range items {
		runs[i] = outlineOf(&items[i])
	}
	return runs, ar.table.History.Read(ctx, items, func(i int, v history.Value) error {
		for j := 0; j < len(v.Records) && !withBodies; j++ {
			v.Records[j].Message.Body = nil
		}
		runs[i].archived.value, runs[i].ExecutionRecord = v, wire.ExecutionRecord{}
		return json.Unmarshal(v.Head, &runs[i].ExecutionRecord)
	})
}

// readForListing is like read without bodies, but reads only the items that have no brief.
func (ar archiveReader) readForListing(ctx context.Context, items []history.Item) ([]*run, error) {
	runs := make([]*run, len(items))
	var others []history.Item
	for i := range items {
		if runs[i] = fromBrief(&items[i]); runs[i] == nil {
			others = append(others, items[i])
		}
	}
	read, err := ar.read(ctx, false, others...)
	for i := range runs {
		if runs[i] == nil {
			runs[i], read = read[0], read[1:]
		}
	}
	return runs, err
}

// status describes a result of read. It must be called on the shard's goroutine.
func (ar archiveReader) status(r *run) protocol.ExecutionStatus {
	s := ar.table.reporter.status(r, nil)
	ar.table.reporter.addDetails(&s, r)
	if r.archived.value.Head == nil && !r.archived.isBrief {
		s.Warnings = append(s.Warnings, "its counts, input and result were pruned, or storage damage has removed them")
	}
	return s
}

// handle is like Table.Handle.
func (ar archiveReader) handle(ctx context.Context, q *request, item *history.Item) (none protocol.ExecutionStatus, _ error) {
	t := ar.table
	runs, err := ar.read(ctx, true, *item)
	if err != nil {
		return none, err
	}
	var s protocol.ExecutionStatus
	var refusal error
	r, repeat := runs[0], ar.repetitionOf(q)
	if err := t.exec(ctx, func() {
		s = ar.status(r)
		s.IsDuplicate, refusal = repeat(r)
	}); err != nil {
		return none, err
	}
	switch {
	case refusal != nil:
	case q.Input && s.CanRerun:
		var stored clientwire.ExecutionStartRequest
		body, _ := r.archived.body(ledger.RecordInput)
		stored, refusal = decodeStart(r.id, body)
		s.Input, s.Final = stored.Input, stored.Final
	case q.Result && s.State == protocol.ExecutionSucceeded:
		s.Result, _ = r.archived.body(ledger.RecordOutput)
		refusal = checkPayload(r, ledger.RecordOutput, !s.KeptUntil.IsZero())
	}
	if refusal != nil {
		return none, refusal
	}
	return s, nil
}

// repetitionOf returns a function that applies q on the shard's goroutine. That changes nothing, because the execution has
// ended, so it succeeds only if q changes nothing or repeats an earlier request.
func (ar archiveReader) repetitionOf(q *request) func(*run) (isDuplicate bool, _ error) {
	t, change := ar.table, q.change()
	switch {
	case q.Start != nil:
		s := parseStart(q)
		change = func(r *run) error {
			err := s.create(r)
			s.endSpan(err)
			return err
		}
	case q.SkipAll || len(q.Skip) > 0:
		change = func(r *run) error {
			_, err := (&skipper{table: t, run: r, request: &q.ExecutionRequest}).selectFirst()
			return err
		}
	case q.Signal != nil:
		return func(r *run) (bool, error) {
			return q.stageSignal(r, signal.Ended(r.TakesSignals, r.archived.value.Records))
		}
	case change == nil:
		change = func(*run) error { return nil }
	}
	return func(r *run) (bool, error) { return false, change(r) }
}

// input is like request.readPayload for the input.
func (ar archiveReader) input(ctx context.Context, item *history.Item) ([]byte, error) {
	runs, err := ar.read(ctx, true, *item)
	if err != nil {
		return nil, err
	}
	r, isKept := runs[0], false
	if err := ar.table.exec(ctx, func() { isKept = r.archived.hasPayloads(r, ar.table.nowMs()) }); err != nil {
		return nil, err
	}
	body, _ := r.archived.body(ledger.RecordInput)
	return body, checkPayload(r, ledger.RecordInput, isKept)
}

// archivedItem returns the item of an *archivedError, or else nil.
func archivedItem(err error) *history.Item {
	if e, ok := errors.AsType[*archivedError](err); ok {
		return &e.item
	}
	return nil
}
