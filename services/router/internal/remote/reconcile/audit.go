package reconcile

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// countsTimeout is how long an audit waits for the commit of recent counts.
const countsTimeout = 2 * time.Second

// Audit compares the shard's counters with the messages in its ledger and on remote brokers.
func (as *Accounts) Audit(ctx context.Context) (wire.LedgerAudit, error) {
	if err := as.awaitCounts(ctx); err != nil {
		return wire.LedgerAudit{}, err
	}
	var unavailable []string
	var queues []wire.AuditOnBroker
	var a ledger.Audit
	err := as.Caller.Exec(ctx, func() {
		a = as.Ledger.Audit()
		for i := range a.Queues {
			q := &a.Queues[i]
			q.OnBroker = as.Stores.IsOnRemote(q.Name)
			if n := as.unverified(q.Name); n > 0 && !q.OnBroker {
				queues = append(queues, wire.AuditOnBroker{Queue: q.Name, Unverified: n})
			}
			if name := as.PendingBrokerOf(q.Name); name != "" {
				q.OnBroker, unavailable = true, append(unavailable, name)
			}
			// A queue that has just left its broker may look unbalanced because its final counter
			// adjustments are not committed yet.
			if ledger.TotalIn(&q.Counters) != ledger.TotalOut(&q.Counters)+q.Owned && as.Ledger.Uncommitted(q.Name) != [ledger.NumCounters]uint64{} {
				q.OnBroker = q.OnBroker || as.ExpectedOnBrokers(q.Name) == 0
			}
		}
	})
	if err != nil {
		return wire.LedgerAudit{}, err
	}
	checks, err := as.checkQueues(ctx, func(string) bool { return true })
	for _, c := range checks {
		if c.unavailable != "" {
			unavailable = append(unavailable, c.unavailable)
		}
		if r := c.report; r.Missing > 0 || c.unavailable == "" && (r.In != 0 || r.Out != 0 || r.Stored != 0) {
			queues = append(queues, r)
		}
	}
	slices.SortFunc(queues, bySeverity)
	slices.Sort(unavailable)
	reply := shardhost.NewAuditReply(as.ShardName, &a)
	reply.OnBrokers, reply.UnavailableBrokers = queues[:min(len(queues), wire.MaxAuditGaps)], slices.Compact(unavailable)
	return reply, err
}

// awaitCounts commits the counts of remote queues, which otherwise reach the ledger up to a second
// after the operations. If the ledger cannot commit, the audit still runs, with the older counts.
func (as *Accounts) awaitCounts(ctx context.Context) error {
	committed := make(chan struct{})
	done := func() { close(committed) }
	err := as.Caller.Exec(ctx, func() {
		if len(as.Stores.Remotes) == 0 || as.Ledger.AllCommitted() || as.commitCounts(done) != nil {
			done()
		}
	})
	if err != nil {
		return err
	}
	select {
	case <-committed:
	case <-time.After(countsTimeout):
	case <-ctx.Done():
	}
	return ctx.Err()
}

// commitCounts commits all counts without delay, and then calls done.
func (as *Accounts) commitCounts(done func()) error {
	// Deleting this unused key changes nothing, but the counts are committed with the deletion.
	return as.Ledger.PutMetadata(missingKey, nil, broker.OnCommit(done))
}

func bySeverity(a, b wire.AuditOnBroker) int {
	return cmp.Or(
		cmp.Compare(b.Missing, a.Missing), cmp.Compare(b.Pending, a.Pending), cmp.Compare(b.Unverified, a.Unverified),
		cmp.Compare(abs(b.Difference()), abs(a.Difference())), cmp.Compare(a.Queue, b.Queue),
	)
}

func abs(n int64) int64 { return max(n, -n) }

// AcceptLosses writes off the messages that are known or suspected to be lost from the queues that
// r selects. It calls done once that is committed or has failed.
func (as *Accounts) AcceptLosses(r wire.AcceptLossRequest, done func(wire.AcceptLossReply, error)) {
	var reply wire.AcceptLossReply
	for at := range as.Ledger.CounterQueues() {
		if r.Queue == "" || r.Queue == at.Name {
			missing, unverified := as.acceptLoss(at.Name, cmp.Or(r.Actor, "unknown"))
			reply.Missing, reply.Unverified = reply.Missing+missing, reply.Unverified+unverified
		}
	}
	if err := as.commitCounts(func() { done(reply, nil) }); err != nil {
		done(wire.AcceptLossReply{}, err)
	}
}
