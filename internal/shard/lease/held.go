package lease

import (
	"context"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const renewalPollInterval = 20 * time.Millisecond

// RequireHeld returns a handler that calls h only while m holds the lease on the named ledger, and
// otherwise returns UNAVAILABLE. An instance that was frozen or partitioned receives requests until it
// notices that the ledger has a new owner, and would reply from outdated state.
//
// If the renewal of the lease is overdue, the handler first waits for it, at most for Options.Lease. A
// slow renewal therefore only delays the reply, and the reply of a new owner arrives first.
func RequireHeld[Q, R any](m *Manager, name string, h func(context.Context, Q) (R, error)) func(context.Context, Q) (R, error) {
	return func(ctx context.Context, q Q) (none R, _ error) {
		m.awaitRenewal(ctx)
		if m.LeaseState(name) != Held {
			return none, protocol.Errorf(protocol.CodeUnavailable,
				"the lease on shard %s has expired on this instance; try again, or check the storage with `waybill cluster status`", name)
		}
		return h(ctx, q)
	}
}

// FilterHeld removes from shards those whose leases m does not hold, and returns the rest. Use it for a
// reply that covers several shards. It waits for an overdue renewal as RequireHeld does.
func FilterHeld[S interface{ Name() string }](ctx context.Context, m *Manager, shards []S) []S {
	m.awaitRenewal(ctx)
	return slices.DeleteFunc(shards, func(s S) bool { return m.LeaseState(s.Name()) != Held })
}

// awaitRenewal waits while this instance has expired leases, at most for Options.Lease or until ctx
// ends.
func (m *Manager) awaitRenewal(ctx context.Context) {
	for began := time.Now(); m.hasExpired() && time.Since(began) < m.o.Lease; {
		if !mesh.Sleep(ctx, renewalPollInterval) {
			return
		}
	}
}

func (m *Manager) hasExpired() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.held) > 0 && !m.currentLocked()
}
