package lease

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// renew writes a heartbeat to the lease table, acquires and releases leases in the same update, and
// then opens and closes ledgers (the shards' logs) to match.
func (m *Manager) renew(ctx context.Context) error {
	closed, kept := m.closedLedgers(), m.activeLedgers()
	var (
		now       table
		surplus   []string
		failed    map[string]bool
		before    map[string]bool // the ledgers of this instance before the update; nil if the table was not read
		began     time.Time
		extension time.Duration
	)
	m.pace.begin(time.Now())
	err := m.updateLeases(ctx, func(t *table) {
		began = time.Now() // precedes the announcement and the write, from which the peers count the lease
		extension = m.nextExtension(began)
		failed, before = m.peers.expired(began, t.Instances, extension), t.held(m.o.Instance)
		m.beacon.send(t.renew(m.o.Instance, failed, extension))
		for _, name := range closed {
			if t.Holders[name] == m.o.Instance {
				delete(t.Holders, name)
			}
		}
		surplus = t.rebalance(m.o.Instance, m.all)
		for _, name := range surplus {
			if !kept[name] { // left over from a crashed run of this instance, so nothing is open
				delete(t.Holders, name)
			}
		}
		now = *t
	})
	m.mu.Lock()
	defer m.mu.Unlock()
	if before != nil { // even after an error, because a write without a confirmation may have been stored
		m.markLost(before)
	}
	if err != nil {
		return err
	}
	m.lastRenewal, m.extension = began, extension
	m.pace.succeed(time.Now(), time.Since(began))
	if m.pace.lease(time.Now())-m.o.Lease < extension/2 {
		m.wakeUp() // a needless extension would delay a failover
	}
	for _, name := range closed {
		delete(m.leaving, name)
	}
	for instance := range failed {
		m.o.Logger.Warn("lease expired; failing over", "instance", instance)
	}
	if len(closed)+len(failed) > 0 {
		m.notifyPeers()
	}
	m.others = m.peers.countAlive()
	m.applyAssignments(&now, surplus)
	return nil
}

// nextExtension returns the extension of the heartbeat that is about to be written. It also shortens the current lease
// to end no later than the new one, because the write may be stored without a confirmation.
func (m *Manager) nextExtension(now time.Time) time.Duration {
	extension := (m.pace.lease(now) - m.o.Lease).Truncate(time.Millisecond)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.extension = min(m.extension, now.Add(extension).Sub(m.lastRenewal))
	return extension
}

// markLost marks the running ledgers that are not in held. Another instance may have written to them
// and freed them again, which an idle ledger does not notice. They must be reopened even if this instance
// acquires their leases again.
func (m *Manager) markLost(held map[string]bool) {
	for _, runners := range []map[string]*runner{m.runners, m.leaving} {
		for name, s := range runners {
			s.lost = s.lost || !held[name]
		}
	}
}

// closedLedgers returns the released ledgers that have closed, whose leases can now be freed.
func (m *Manager) closedLedgers() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	var names []string
	for name, s := range m.leaving {
		select {
		case <-s.done:
			names = append(names, name)
		default:
		}
	}
	return names
}

// activeLedgers returns the ledgers that this process runs or is still closing.
func (m *Manager) activeLedgers() map[string]bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	names := make(map[string]bool, len(m.runners)+len(m.leaving))
	for name := range m.runners {
		names[name] = true
	}
	for name := range m.leaving {
		names[name] = true
	}
	return names
}

// applyAssignments opens the ledgers that t assigns to this instance, and releases those that are
// assigned elsewhere, in surplus or lost. A ledger that is still closing is not reopened until it has
// closed.
func (m *Manager) applyAssignments(t *table, surplus []string) {
	held := t.held(m.o.Instance)
	for name, s := range m.runners {
		if held[name] && !s.lost && !slices.Contains(surplus, name) {
			continue
		}
		m.o.Logger.Info("releasing ledger", "shard", name, "holder", t.Holders[name])
		s.release(context.Background())
		m.leaving[name] = s
		delete(m.runners, name)
	}
	for name, s := range m.leaving {
		if s.lost {
			delete(held, name)
		}
	}
	for name := range held {
		if m.runners[name] == nil && m.leaving[name] == nil && !slices.Contains(surplus, name) {
			m.runners[name] = newRunner(name, m.o, m.wakeUp)
		}
	}
	m.held, m.orphans = held, nil
	for _, name := range m.all {
		switch holder, ok := t.Holders[name]; {
		case !ok:
			m.orphans = append(m.orphans, name+" has no owner yet")
		case holder != m.o.Instance && !m.peers.isAlive(holder):
			m.orphans = append(m.orphans, fmt.Sprintf("%s is assigned to %s, which has not sent a heartbeat yet", name, holder))
		}
	}
}

// wrapWriteError describes a failed write of the lease table and adds a remedy if storage is full.
func (m *Manager) wrapWriteError(err error) error {
	if jslog.IsStorageFull(err) {
		return protocol.Errorf(protocol.CodeUnavailable, "NATS has no free storage for the leases of %s (%v); free disk space and restart it", m.o.Service, err)
	}
	return fmt.Errorf("failed to write the leases of %s: %w", m.o.Service, err)
}

// wakeUp triggers an immediate lease renewal.
func (m *Manager) wakeUp() { mesh.Notify(m.wake) }

// updateLeases applies change to the lease table with compare-and-set. It retries after conflicts
// and leader changes until ctx ends.
func (m *Manager) updateLeases(ctx context.Context, change func(*table)) error {
	for began := time.Now(); ; {
		var t table
		revision, err := m.read(ctx, &t)
		if err != nil {
			return fmt.Errorf("failed to read the leases of %s: %w", m.o.Service, err)
		}
		stored := t.clone()
		if err := m.streams.recordTails(&t); err != nil {
			return err
		}
		change(&t)
		if m.canSkipWrite(ctx, &stored, &t) {
			return nil
		}
		err = m.write(ctx, &t, revision)
		if err == nil {
			return nil
		}
		if !errors.Is(err, jetstream.ErrKeyExists) && !errors.Is(err, jetstream.ErrKeyRevisionMismatch) && !errors.Is(err, jswait.ErrLeaderChanged) {
			return m.wrapWriteError(err)
		}
		mesh.Sleep(ctx, rand.N(20*time.Millisecond+min(time.Since(began)/4, m.o.heartbeatInterval()/2))) //nolint:gosec // jitter needs no secure randomness
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
}

// canSkipWrite reports whether a renewal is valid without storing next, which keeps an idle single node
// from writing to its disk.
//
// Only other instances read heartbeats. Each subscribes to the beacons before it reads the table, so
// one that has not subscribed yet counts this lease from a later time than this instance does. The probe
// makes a renewal fail on a hung or full disk, as the write would.
func (m *Manager) canSkipWrite(ctx context.Context, stored, next *table) bool {
	local := m.o.Local
	return local != nil && len(next.Instances) == 1 && stored.MinWriter >= m.o.Gate.Level() && stored.equalExceptHeartbeats(next) &&
		local.Subscribers(m.beacon.subject) == 1 && local.ProbeStore(ctx)
}

// read reads the lease table into t and returns its revision, or 0 if it does not exist.
func (m *Manager) read(ctx context.Context, t *table) (revision uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, max(m.o.Lease, DefaultTTL)) // a lost request must not use up a long timeout
	defer cancel()
	entry, err := m.kv.Get(ctx, m.o.Service)
	if errors.Is(err, jetstream.ErrKeyNotFound) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	return entry.Revision(), kvdoc.Unmarshal(entry.Value(), t)
}

// write stores the lease table if its revision is unchanged.
func (m *Manager) write(ctx context.Context, t *table, revision uint64) error {
	t.MinWriter = max(t.MinWriter, m.o.Gate.Level())
	data, err := kvdoc.Marshal(t)
	if err != nil {
		return err
	}
	_, err = jswait.DuringTerm(ctx, &m.term, func(ctx context.Context) (uint64, error) {
		if revision == 0 {
			return m.kv.Create(ctx, m.o.Service, data)
		}
		return m.kv.Update(ctx, m.o.Service, data, revision)
	})
	return err
}
