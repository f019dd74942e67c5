package shardtest

import (
	"cmp"
	"context"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// Fakes holds a fake of each shared interface in the packages shardenv and queue. Their fields supply their results.
// A test that needs other behavior embeds a fake and overrides a method.
type Fakes struct {
	Shard      Shard
	Targets    Targets
	Conn       Conn
	Builtin    Builtin
	Executions Executions
	Accounts   Accounts
	Tracker    Tracker
	Expirer    Expirer
	Mover      Mover
	Blocks     Blocks
	Admission  Admission
	Remote     Remote
}

// Shard is a shard that holds its lease, runs calls immediately and ignores events.
type Shard struct {
	Outstanding []*broker.Entry

	f *Fixture
}

// Exec calls run.
func (*Shard) Exec(_ context.Context, run func()) error {
	run()
	return nil
}

// Commit calls run.
func (*Shard) Commit(_ context.Context, run func() error) error { return run() }

// HoldsLease returns true.
func (*Shard) HoldsLease() bool { return true }

// Current returns Fixture.Settings.
func (s *Shard) Current() wire.Settings { return s.f.Settings }

// OnQueueCreated does nothing.
func (*Shard) OnQueueCreated(string) {}

// RefusalOf returns nil.
func (*Shard) RefusalOf(*queue.Queue) error { return nil }

// IsBusy returns false.
func (*Shard) IsBusy(*queue.Queue) bool { return false }

// ApplyBackpressure returns false.
func (*Shard) ApplyBackpressure(*queue.Queue) bool { return false }

// ApplyRoom returns false.
func (*Shard) ApplyRoom(*queue.Queue) bool { return false }

// IsQueued returns false.
func (*Shard) IsQueued(string) bool { return false }

// RankOf returns the zero Rank.
func (*Shard) RankOf(string) workers.Rank { return workers.Rank{} }

// OnConsumerAttached does nothing.
func (*Shard) OnConsumerAttached(*queue.Queue) {}

// OnConsumerDetached does nothing.
func (*Shard) OnConsumerDetached(*queue.Queue) {}

// OnBound does nothing.
func (*Shard) OnBound(*queue.Queue) {}

// OnSettling does nothing.
func (*Shard) OnSettling(*broker.Entry, *queue.Queue, ledger.Counter) {}

// ResumePaused adds e to q.
func (*Shard) ResumePaused(q *queue.Queue, e *broker.Entry) { q.Add(e) }

// Returned adds e to its queue.
func (s *Shard) Returned(e *broker.Entry) {
	queue.MarkReady(e)
	s.f.Queues.Of(e).Add(e)
}

// OutstandingEntries returns Outstanding.
func (s *Shard) OutstandingEntries(*queue.Queue) []*broker.Entry { return s.Outstanding }

// DeleteQueue removes a queue from the table.
func (s *Shard) DeleteQueue(name string) bool {
	s.f.Queues.Remove(s.f.Queues.Lookup(name))
	return true
}

// Targets is a fake shardenv.Targets.
type Targets struct{ AreUnknown bool }

// Known returns true unless AreUnknown is set.
func (t *Targets) Known() bool { return !t.AreUnknown }

// Of returns fixed names unless AreUnknown is set.
func (t *Targets) Of(string) (retry, dlq string) {
	if t.AreUnknown {
		return "", ""
	}
	return "retry", "dlq"
}

// Conn is a fake shardenv.Conn.
type Conn struct {
	// OnPublish, unless nil, receives each message and supplies the result.
	OnPublish func(m *nats.Msg) error
	IsDown    bool
}

// Publish calls OnPublish.
func (c *Conn) Publish(subject string, data []byte) error {
	return c.PublishMsg(&nats.Msg{Subject: subject, Data: data})
}

// PublishMsg calls OnPublish.
func (c *Conn) PublishMsg(m *nats.Msg) error {
	if c.OnPublish == nil {
		return nil
	}
	return c.OnPublish(m)
}

// IsConnected returns true unless IsDown is set.
func (c *Conn) IsConnected() bool { return !c.IsDown }

// MaxPayload returns 1 MiB.
func (*Conn) MaxPayload() int64 { return 1 << 20 }

// Builtin is a fake shardenv.Builtin.
type Builtin struct{ Level string }

// Durability returns Level, which defaults to fsync.
func (b *Builtin) Durability(string) string { return cmp.Or(b.Level, protocol.DurabilityFsync) }

// Executions is a fake shardenv.Executions.
type Executions struct {
	Purged, Closed string
	Edges          [][2]string
}

// IsPurged reports whether name equals Purged.
func (x *Executions) IsPurged(name string) bool { return name == x.Purged }

// IsClosed reports whether name equals Closed.
func (x *Executions) IsClosed(name string) bool { return name == x.Closed }

// QueuesOf returns nil.
func (*Executions) QueuesOf(string) []string { return nil }

// EdgesOf returns Edges.
func (x *Executions) EdgesOf(string) [][2]string { return x.Edges }

// Accounts is a fake migrate.Accounts.
type Accounts struct {
	Expected                int64
	HasShortfall, IsInexact bool
}

// BeginAdminOp does nothing.
func (*Accounts) BeginAdminOp(string) func(bool) { return func(bool) {} }

// ExpectedOnBrokers returns Expected.
func (a *Accounts) ExpectedOnBrokers(string) int64 { return a.Expected }

// HasPendingShortfall returns HasShortfall.
func (a *Accounts) HasPendingShortfall(string) bool { return a.HasShortfall }

// CheckShortfall reports HasShortfall and IsInexact.
func (a *Accounts) CheckShortfall(string) (isPending, isExact bool) {
	return a.HasShortfall, !a.IsInexact
}

// Tracker is a fake queue.Tracker.
type Tracker struct {
	Running []*broker.Entry

	f *Fixture
}

// EntriesInFlight returns Running.
func (t *Tracker) EntriesInFlight(*queue.Queue) []*broker.Entry { return t.Running }

// SettleFiltered settles e.
func (t *Tracker) SettleFiltered(e *broker.Entry, q *queue.Queue) {
	t.f.Backlog.Settle(e, q, ledger.Filtered)
}

// Discard removes e from its queue and settles it.
func (t *Tracker) Discard(e *broker.Entry) bool {
	t.f.Backlog.Unlink(e)
	t.f.Backlog.Settle(e, t.f.Queues.Of(e), ledger.Discarded)
	return true
}

// ForgetKey does nothing.
func (*Tracker) ForgetKey(*broker.Entry) {}

// Requeues returns 0.
func (*Tracker) Requeues(*broker.Entry) int { return 0 }

// Expirer is a fake queue.Expirer.
type Expirer struct{ At int64 }

// Expiry returns At.
func (x *Expirer) Expiry(*broker.Entry) int64 { return x.At }

// Mover is a fake queue.Mover.
type Mover struct {
	Refused *broker.Entry

	f *Fixture
}

// DeferUntilDue pauses e.
func (m *Mover) DeferUntilDue(e *broker.Entry) { m.f.Backlog.Pause(e) }

// DeadLetter passes e to the builtin store if the targets are known.
func (m *Mover) DeadLetter(e *broker.Entry, meta broker.Meta) bool {
	return m.f.Fake.Targets.Known() && m.f.Builtin.DeadLetter(e, meta)
}

// RefuseRedrive stores e in Refused.
func (m *Mover) RefuseRedrive(e *broker.Entry) bool {
	m.Refused = e
	return true
}

// Blocks is a fake queue.Blocks.
type Blocks struct{}

// ApplyToQueue does nothing.
func (*Blocks) ApplyToQueue(*queue.Queue) {}

// RemoveAll does nothing.
func (*Blocks) RemoveAll(string) {}

// BlockerOf finds no blocker.
func (*Blocks) BlockerOf(*broker.Entry) (id protocol.MessageID, found bool) { return id, false }

// IsBlocker returns false.
func (*Blocks) IsBlocker(*broker.Entry) bool { return false }

// Admission is a fake queue.Admission.
type Admission struct {
	Refusal   error
	UsedShare float64
}

// CheckSpill returns Refusal.
func (a *Admission) CheckSpill(*queue.Queue, int64, int64) error { return a.Refusal }

// Fullness returns UsedShare.
func (a *Admission) Fullness(string) float64 { return a.UsedShare }

// Remote is a fake queue.Remote. It behaves like queue.NoRemote, except as its fields specify.
type Remote struct {
	queue.Remote

	Awaited    string // the broker for which all queues wait, or ""
	Held       int64
	Recovered  int // counts the calls of TakeRecovered
	Refusal    error
	HasSpilled bool
	// Searched holds the brokers whose dead letters are searched. The default is none.
	Searched brokerpool.Placement

	f *Fixture
}

// AwaitedBroker returns r.Awaited.
func (r *Remote) AwaitedBroker(*queue.Queue) string { return r.Awaited }

// MustPark reports whether r.Awaited is set.
func (r *Remote) MustPark(*queue.Queue, *broker.Entry) bool { return r.Awaited != "" }

// TakeRecovered increments r.Recovered.
func (r *Remote) TakeRecovered(*queue.Queue) { r.Recovered++ }

// HeldCount returns r.Held.
func (r *Remote) HeldCount(*queue.Queue) int64 { return r.Held }

// IsSpilling returns r.HasSpilled.
func (r *Remote) IsSpilling(*queue.Queue) bool { return r.HasSpilled }

// SpillErr returns r.Refusal.
func (r *Remote) SpillErr(*queue.Queue) error { return r.Refusal }

// ExpectedOnBrokers returns the value of the fake Accounts.
func (r *Remote) ExpectedOnBrokers(string) int64 { return r.f.Fake.Accounts.Expected }

// HasPendingBrokers reports whether the fixture's placement has any.
func (r *Remote) HasPendingBrokers() bool { return len(r.f.Brokers.Placement.Pending) > 0 }

// QueryDepth queries the fixture's broker.
func (r *Remote) QueryDepth(q *queue.Queue, done func(driver.Depth, error)) {
	r.f.Brokers.QueryDepth(q.Remote(), q.Name, done)
}

// DeadLetterSearch searches the brokers of r.Searched.
func (r *Remote) DeadLetterSearch(name string, id protocol.MessageID, checksReady bool) func(context.Context) queue.SearchResult {
	var queues []brokerpool.Queue
	if checksReady {
		queues = r.f.Brokers.RemoteQueuesNamed(name)
	}
	return func(ctx context.Context) queue.SearchResult {
		return r.Searched.SearchDeadLetter(ctx, queues, name, id)
	}
}
