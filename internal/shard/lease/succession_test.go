package lease_test

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

func TestManager_PreloadsEveryPlannedMove(t *testing.T) {
	f, server := newFakes(t), startLeaseServer(t, t.TempDir())
	var cold, preloads atomic.Int64
	var all []*lease.Manager
	isBalanced := func() bool {
		owned := 0
		for _, m := range all {
			if ok, _ := m.Ready(); !ok || len(m.Owned()) != 12/len(all) {
				return false
			}
			owned += len(m.Owned())
		}
		return owned == 12
	}
	for _, name := range []string{"b", "d", "a", "c"} {
		var m *lease.Manager
		m = lease.NewManager(lease.Options{
			Conn: connectLeaseServer(t, server), Service: "router", Ledgers: 12, Instance: name, Lease: longLease,
			Preloaded: func(*ledger.Preload) { preloads.Add(1) },
			Open: func(ctx context.Context, name string) (lease.Handle, error) {
				if m.TakePreload(ctx, name) == nil {
					cold.Add(1)
				}
				return f.Open(ctx, name)
			},
		})
		if err := m.Start(testContext(t)); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = m.Stop(testContext(t)) })
		all = append(all, m)
		f.until("the instances share the ledgers", isBalanced)
	}
	for len(all) > 1 {
		if err := all[0].PrepareSuccessors(testContext(t)); err != nil {
			t.Fatal(err)
		}
		if err := all[0].Stop(testContext(t)); err != nil {
			t.Fatal(err)
		}
		all = slices.Delete(all, 0, 1)
		f.until("the other instances share the ledgers", isBalanced)
	}
	if moves := int64(2 * (6 + 4 + 3)); cold.Load() != 12 || preloads.Load() != moves {
		t.Errorf("got %d ledgers without a preload and %d preloads, want only the first 12 and %d", cold.Load(), preloads.Load(), moves)
	}
}
