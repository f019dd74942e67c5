package execution

import (
	"bytes"
	"context"
	"slices"

	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// countHeld counts the held messages in this router's shards.
func (a *API) countHeld(ctx context.Context, q wire.HeldRequest) (wire.HeldPage, error) {
	var tables []*Table
	for i := range a.Leases.Total() {
		if t := a.Local(i); t != nil {
			tables = append(tables, t)
		}
	}
	page := wire.HeldPage{Total: a.Leases.Total(), Held: map[string]map[string]int64{}}
	for _, t := range lease.FilterHeld(ctx, a.Leases, tables) {
		if counts, err := t.heldByRoute(ctx, &q); err == nil { // otherwise the shard has closed, and the coverage omits it
			page.Shards, page.Held[t.Name()] = append(page.Shards, t.Name()), counts
		}
	}
	return page, ctx.Err()
}

// heldByRoute counts the held messages of the executions that q selects. It must not be called on the shard's goroutine.
func (t *Table) heldByRoute(ctx context.Context, q *wire.HeldRequest) (map[string]int64, error) {
	ids := t.byApplication.of(nil) // an execution can hold a message for the stage of another application
	if q.Execution != "" {
		ids = slices.Values([]string{q.Execution})
	}
	counts := map[string]int64{}
	add := func(route string, n int64) {
		if q.Applications.HasQueue(route) {
			counts[route] += n
		}
	}
	err := shardhost.Scan(ctx, t.exec, ids, func(id string) bool {
		for route, n := range t.Joins.Held(id) {
			add(route, n)
		}
		if final := t.pendingFinal(id); final != nil {
			add(scope.Template(final.Queue), 1)
		}
		return true
	})
	return counts, err
}

// pendingFinal returns the final stage of a close that is not the message of a join yet, or nil. Unlike find, it does not
// activate a parked execution.
func (t *Table) pendingFinal(id string) *wire.EndingMessage {
	if r := t.active[id]; r != nil {
		return r.Final
	}
	if _, isParked := t.parking.runs[id]; isParked && bytes.Contains(t.Ledger.Metadata(wire.ExecutionKeyPrefix+id), []byte(`"final":`)) {
		return t.load(id).Final
	}
	return nil
}
