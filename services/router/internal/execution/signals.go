package execution

import (
	"cmp"
	"context"
	"slices"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/execution/signal"
)

func (a *API) signal(ctx context.Context, id string, q clientwire.ExecutionSignalRequest) (protocol.ExecutionStatus, error) {
	value, err := signal.Canonical(q.Value)
	if err := cmp.Or(wire.CheckSignalName(q.Name), err, shardhost.CheckActor(q.Actor)); err != nil {
		return protocol.ExecutionStatus{}, err
	}
	return a.send(ctx, wire.ExecutionRequest{Execution: id, Signal: &clientwire.ExecutionSignalRequest{Name: q.Name, Value: value}})
}

// signal stages a signal for r, unless r has it already.
func (t *Table) signal(r *run, q *clientwire.ExecutionSignalRequest) error {
	if r.State == "" { // the status reports it
		return nil
	}
	if isSent, err := t.Signals.IsSent(r.id, q.Name, q.Value); isSent || err != nil {
		return err
	}
	if !t.isTracked(r) {
		return protocol.Errorf(protocol.CodeConflict, "execution %s has ended for good (%s), and signal %q was not stored: check the id", r.id, r.State, q.Name)
	}
	if err := t.Signals.Send(r.id, q.Name, q.Value); err != nil {
		return err
	}
	t.flush(r)
	return nil
}

// addSignals adds the awaited signals to s. Their names may have to be read from the log.
func (t *Table) addSignals(ctx context.Context, s *protocol.ExecutionStatus) error {
	if !slices.Contains(s.WaitsFor, protocol.WaitSignal) {
		return nil
	}
	var awaited []protocol.AwaitedSignal
	err := t.Shard.Call(ctx, func(done func()) {
		t.Signals.Describe(s.Execution, func(all []protocol.AwaitedSignal) {
			awaited = all
			done()
		})
	})
	if err == nil {
		s.Signals = awaited
	}
	return err
}
