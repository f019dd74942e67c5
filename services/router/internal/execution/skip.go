package execution

import (
	"cmp"
	"context"
	"slices"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	dryrun "github.com/waybill-mq/waybill/internal/shard/snapshot"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/execution/item"
)

func (a *API) skip(ctx context.Context, id string, q clientwire.ExecutionSkipRequest) (none protocol.ExecutionStatus, _ error) {
	if q.All == (len(q.MessageIDs) > 0) || len(q.MessageIDs) > item.MaxBatch {
		return none, protocol.Errorf(protocol.CodeInvalidArgs, "nothing or too much selected to skip: set either all, or 1 to %d message_ids", item.MaxBatch)
	}
	if !q.All && (q.DryRun || q.Snapshot != "") {
		return none, protocol.Errorf(protocol.CodeInvalidArgs, "dry_run and snapshot cannot be combined with message_ids, and nothing was skipped: set all instead")
	}
	if err := cmp.Or(shardhost.CheckActor(q.Actor), dryrun.Scope{Execution: id}.Check(ctx, a.Conn, a.Gate.Require, q.DryRun, q.Snapshot)); err != nil {
		return none, err
	}
	request := wire.ExecutionRequest{Execution: id, SkipAll: q.All, SkipDryRun: q.DryRun, SkipSnapshot: q.Snapshot}
	for _, text := range q.MessageIDs {
		parsed, err := uuid.Parse(text)
		if err != nil {
			return none, protocol.Errorf(protocol.CodeInvalidArgs, "invalid message id %.64q, and nothing was skipped: use an id from `waybill execution show`", text)
		}
		request.Skip = append(request.Skip, parsed)
	}
	status, err := a.send(ctx, request)
	if err == nil {
		status.Snapshot, err = dryrun.Bind(ctx, a.Conn, status.Snapshot)
	}
	return status, err
}

// skipper applies one request to skip items, a batch per commit. It continues even if the client has left.
type skipper struct {
	table     *Table
	run       *run
	request   *wire.ExecutionRequest
	selection item.Selection
	done      func()
}

// skippable is the result of a skip's dry run.
type skippable struct {
	items    int64
	snapshot string
}

// skip returns once the skips that q requests, if any, are committed. Only a dry run has a result.
func (q *request) skip(ctx context.Context) (skippable, error) {
	t := q.table
	if !q.SkipAll && len(q.Skip) == 0 {
		return skippable{}, nil
	}
	scope := dryrun.Scope{Execution: q.Execution}
	counted, refusal := scope.Decode(q.SkipSnapshot)
	if refusal != nil {
		return skippable{}, refusal
	}
	var result skippable
	err := t.Shard.Call(ctx, func(done func()) {
		start := func() {
			s := &skipper{table: t, run: t.lookup(q.Execution), request: &q.ExecutionRequest, selection: item.Selection{Counted: counted}, done: done}
			var first []*ledger.Entry
			if refusal = t.checkRequest(s.run, q.Sender); refusal != nil {
				done()
				return
			}
			if first, refusal = s.selectFirst(); q.SkipDryRun && refusal == nil {
				result.items, counted = t.Items.Count(q.Execution)
				result.snapshot, refusal = scope.Encode(counted)
				done()
				return
			}
			s.run.skips++
			s.step(first)
		}
		if r := t.lookup(q.Execution); t.Items.Status(r.id).IsIncomplete { // a status can count an item before its commit
			t.flush(r)
			r.afterCommit(start)
		} else {
			start()
		}
	})
	if err != nil {
		return skippable{}, err
	}
	return result, refusal
}

// skipAll starts to skip all failed items of r.
func skipAll(t *Table, r *run) {
	s := &skipper{table: t, run: r, request: &wire.ExecutionRequest{SkipAll: true}, done: func() {}}
	r.skips++
	s.step(t.Items.Next(r.id, &s.selection))
}

// selectFirst validates the request and returns its first batch.
func (s *skipper) selectFirst() ([]*ledger.Entry, error) {
	t, r := s.table, s.run
	switch {
	case r.State == "": // the status reports it
		return nil, nil
	case r.State == protocol.ExecutionSucceeded && r.mayHaveSkipped(s.request.Skip):
		return nil, nil
	case r.Summary != nil || r.State == protocol.ExecutionCancelled:
		return nil, protocol.Errorf(protocol.CodeConflict, "execution %s has ended for good (%s), and nothing was skipped: rerun it, or use a new execution", r.id, r.State)
	}
	if s.request.SkipAll {
		return t.Items.Next(r.id, &s.selection), nil
	}
	return t.Items.Select(r.id, s.request.Skip)
}

// step skips a batch, and continues after its commit.
func (s *skipper) step(batch []*ledger.Entry) {
	t, r := s.table, s.run
	if len(batch) == 0 {
		r.skips--
		t.checks.touch(r)
		t.awaitCommit(r, s.done)
		return
	}
	if r.State == protocol.ExecutionFailed {
		t.resume(r)
	}
	t.Items.Skip(batch)
	t.flush(r)
	r.afterCommit(func() {
		var next []*ledger.Entry
		if s.request.SkipAll && r.isTracked() {
			next = t.Items.Next(r.id, &s.selection)
		}
		s.step(next)
	})
}

// mayHaveSkipped reports whether r's summary is consistent with an earlier skip of the given items.
func (r *run) mayHaveSkipped(ids []protocol.MessageID) bool {
	isUnlisted := func(id protocol.MessageID) bool {
		return !slices.ContainsFunc(r.Failures, func(f protocol.FailedItem) bool { return f.MessageID == id.String() })
	}
	return r.ItemCounts[""][1] > int64(len(r.Failures)) || !slices.ContainsFunc(ids, isUnlisted)
}
