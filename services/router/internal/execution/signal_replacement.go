package execution

import (
	"cmp"
	"context"
	"slices"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/execution/signal"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// maxReplacements limits the results that one commit of a replacement rewrites.
const maxReplacements = 128

// replacement applies one request that corrects a signal. It gives the new value to each message that has failed with
// the old one, and runs that message again. A repetition of the request completes it after a crash.
type replacement struct {
	table   *Table
	request *request
	signal  *signal.Signal

	// newest is the key of the newest result to replace, or 0 before the first batch. It excludes the request's own results.
	newest ledger.Key
	batch  []failedWait
}

// failedWait is a message that has got a signal, and is a dead letter or was handed back.
type failedWait struct {
	result     *ledger.Entry
	handedBack *broker.Entry     // nil for a dead letter
	redrive    wire.DLQOpRequest // selects the dead letter
}

// run reports whether it has found a failed message.
func (rp *replacement) run(ctx context.Context) (isReplaced bool, _ error) {
	for {
		if err := rp.request.commitChange(ctx, rp.stageBatch); err != nil || len(rp.batch) == 0 {
			return isReplaced, err
		}
		isReplaced = true
		for _, f := range rp.batch {
			if f.handedBack != nil {
				continue
			}
			if _, err := mesh.Call(ctx, rp.table.Services.Conn, wire.OpDLQRedrive, f.redrive); err != nil {
				return true, protocol.Errorf(protocol.CodeTimeout, "%v was replaced, but the redrive of its message has failed (%v): repeat the request", rp.signal, err)
			}
		}
	}
}

func (rp *replacement) stageBatch(r *run) error {
	t := rp.table
	if rp.batch = nil; !r.isTracked() {
		return nil
	}
	all := rp.findFailed(r)
	if len(all) == 0 {
		return nil
	}
	slices.SortFunc(all, func(a, b failedWait) int { return cmp.Compare(a.result.Key, b.result.Key) })
	rp.newest, rp.batch = all[len(all)-1].result.Key, all[:min(len(all), maxReplacements)]
	var results []*ledger.Entry
	for _, f := range rp.batch {
		if f.handedBack != nil && queue.StateOf(f.handedBack) == queue.StateInFlight {
			return protocol.Errorf(protocol.CodeUnavailable, "a delivery with the old value of %v has not finished: repeat the request", rp.signal)
		}
		results = append(results, f.result)
	}
	if err := t.Signals.Replace(rp.signal, results); err != nil {
		return err
	}
	for _, f := range rp.batch {
		if f.handedBack != nil {
			t.Queues.Of(f.handedBack).Refusals().Reoffer(f.handedBack)
		}
	}
	t.flush(r)
	return nil
}

// findFailed returns the failed messages of r that hold a value which the request has not replaced yet.
func (rp *replacement) findFailed(r *run) (all []failedWait) {
	t, results, queues := rp.table, rp.table.Signals.Results(rp.signal), make(map[string]bool)
	for join, e := range results {
		if rp.newest != 0 && e.Key > rp.newest {
			delete(results, join)
		} else {
			queues[e.Queue.Name] = true
		}
	}
	actor := cmp.Or(rp.request.User, rp.request.Signal.Actor)
	for _, e := range t.Ledger.RecordsOf(r.id, ledger.RecordFailure) {
		if result := results[t.Ledger.Membership(e).Consumes]; result != nil && t.Items.IsDead(e.Queue.Name, e.ID) {
			all = append(all, failedWait{result: result, redrive: wire.DLQOpRequest{Queue: e.Queue.Name, MessageID: e.ID.String(), Actor: actor}})
		}
	}
	for name := range queues {
		for e := range t.Stores.EntriesOf(name) {
			// The status reports a refusal before it is stored.
			result := results[t.Stores.Membership(e).Consumes]
			if result != nil && !e.IsLeaving() && (t.Queues.IsRefused(e) || t.Queues.Of(e).Refusals().CountOf(e) > 0) {
				all = append(all, failedWait{result: result, handedBack: e})
			}
		}
	}
	return all
}
