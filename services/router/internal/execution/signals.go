package execution

import (
	"cmp"
	"context"
	"slices"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/execution/signal"
)

func (a *API) signal(ctx context.Context, id string, q clientwire.ExecutionSignalRequest) (_ protocol.ExecutionStatus, err error) {
	q.Value, err = signal.Canonical(q.Value)
	if len(q.ID) > clientwire.MaxSignalIDBytes {
		err = protocol.Errorf(protocol.CodeInvalidArgs, "the id of the signal has %d bytes, which exceeds the limit of %d: send a shorter one, such as a UUID", len(q.ID), clientwire.MaxSignalIDBytes)
	}
	if err := cmp.Or(clientwire.CheckSignalNames([]string{q.Name}, protocol.CodeInvalidName), err, shardhost.CheckActor(q.Actor)); err != nil {
		return protocol.ExecutionStatus{}, err
	}
	return a.send(ctx, wire.ExecutionRequest{Execution: id, Signal: &q, RequestID: mesh.RequestID(ctx)})
}

// signal returns once the signal of q, if it has one, is committed. It reports whether the execution already had it.
func (q *request) signal(ctx context.Context) (isDuplicate bool, err error) {
	if q.Signal == nil {
		return false, nil
	}
	if q.Signal.Replace {
		if isReplaced, err := (&replacement{table: q.table, request: q, signal: q.sentSignal()}).run(ctx); isReplaced || err != nil {
			return false, err
		}
	}
	var duplicate bool // the shard can set it after ctx has ended
	if err := q.commitChange(ctx, func(r *run) (err error) {
		duplicate, err = q.stageSignal(r, q.table.Signals)
		return err
	}); err != nil {
		return false, err
	}
	return duplicate, nil
}

func (q *request) sentSignal() *signal.Signal {
	return &signal.Signal{Execution: q.Execution, Name: q.Signal.Name, ID: q.Signal.ID, Value: q.Signal.Value, RequestID: q.RequestID}
}

// commitChange calls change with the execution of q, and returns its error once the execution's changes are committed.
func (q *request) commitChange(ctx context.Context, change func(*run) error) error {
	t := q.table
	var refusal error
	if err := t.Shard.Call(ctx, func(done func()) {
		r := t.lookup(q.Execution)
		if refusal = t.checkRequest(r, q.Sender); refusal == nil {
			refusal = change(r)
		}
		t.awaitCommit(r, done)
	}); err != nil {
		return err
	}
	return refusal
}

// stageSignal stages the signal of q for r, unless it is among the known signals. A replacement that has found no failed message must be
// a repetition.
func (q *request) stageSignal(r *run, known *signal.Table) (isDuplicate bool, _ error) {
	t, s, isReplacement := q.table, q.sentSignal(), q.Signal.Replace
	isSent, isDuplicate, err := known.Find(s)
	switch {
	case r.State == "":
		return false, protocol.Errorf(protocol.CodeNotFound, "execution %s has never had a message, or its summary has expired, and %v was not stored: check the id", r.id, s)
	case isSent:
		return isDuplicate, nil
	case isReplacement && r.isTracked():
		return false, protocol.Errorf(protocol.CodeConflict, "no dead letter or handed-back message of execution %s holds %v, so nothing was replaced: "+
			"use the name and id of the original signal, and check `waybill execution show`", r.id, s)
	case err != nil && !isReplacement:
		return false, err
	case !r.isTracked():
		return false, protocol.Errorf(protocol.CodeConflict, "execution %s has ended for good (%s), and %v was not stored: check the id", r.id, r.State, s)
	}
	if err := t.Signals.Send(s); err != nil {
		return false, err
	}
	t.flush(r)
	return false, nil
}

// TakesSignals implements signal.Executions.
func (t *Table) TakesSignals(id string) bool { return t.lookup(id).TakesSignals }

// addSignals adds the awaited signals to s. Their names may have to be read from the log.
func (q *request) addSignals(ctx context.Context, s *protocol.ExecutionStatus) error {
	if !slices.Contains(s.WaitsFor, protocol.WaitSignal) {
		return nil
	}
	var awaited []protocol.AwaitedSignal
	err := q.table.Shard.Call(ctx, func(done func()) {
		q.table.Signals.Describe(s.Execution, func(all []protocol.AwaitedSignal) {
			awaited = all
			done()
		})
	})
	if err == nil {
		s.Signals = awaited
	}
	return err
}
