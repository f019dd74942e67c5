package router

import (
	"cmp"
	"context"
	"slices"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/shardhost"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/publish"
)

// audit compares the shard's counters with the messages in its ledger and on remote brokers.
func (o *shardHandle) Audit(ctx context.Context, _ protocol.Empty) (protocol.LedgerAudit, error) {
	var unavailable []string
	var queues []protocol.AuditOnBroker
	local, err := queryShard(ctx, o, func(sh *shard) ledger.Audit {
		a := sh.ledger.Audit()
		for i := range a.Queues {
			q := &a.Queues[i]
			q.OnBroker = sh.isOnRemote(q.Name)
			if n := sh.accounts.unverified(q.Name); n > 0 && !q.OnBroker {
				queues = append(queues, protocol.AuditOnBroker{Queue: q.Name, Unverified: n})
			}
			if name := sh.accounts.pendingBrokerOf(q.Name); name != "" {
				q.OnBroker, unavailable = true, append(unavailable, name)
			}
			// The closing counts of a queue that has just left its broker may be uncommitted.
			if ledger.TotalIn(&q.Counters) != ledger.TotalOut(&q.Counters)+q.Owned && sh.ledger.Uncommitted(q.Name) != [ledger.NumCounters]uint64{} {
				q.OnBroker = q.OnBroker || sh.accounts.expectedOnBrokers(q.Name) == 0
			}
		}
		return a
	})
	if err != nil {
		return protocol.LedgerAudit{}, err
	}
	checks, err := checkQueues(ctx, o, func(string) bool { return true })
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
	reply := shardhost.NewAuditReply(o.name, &local)
	reply.OnBrokers, reply.UnavailableBrokers = queues[:min(len(queues), protocol.MaxAuditGaps)], slices.Compact(unavailable)
	return reply, err
}

func bySeverity(a, b protocol.AuditOnBroker) int {
	return cmp.Or(
		cmp.Compare(b.Missing, a.Missing), cmp.Compare(b.Pending, a.Pending), cmp.Compare(b.Unverified, a.Unverified),
		cmp.Compare(abs(b.Difference()), abs(a.Difference())), cmp.Compare(a.Queue, b.Queue),
	)
}

func abs(n int64) int64 { return max(n, -n) }

// commitSignal is a metadata tag that is closed when its entry is committed.
type commitSignal chan struct{}

// Committed implements broker.CommitNotifier.
func (c commitSignal) Committed() { close(c) }

// acceptLoss accepts the shard's confirmed shortfalls. It replies once that is committed.
func (o *shardHandle) AcceptLoss(ctx context.Context, q protocol.AcceptLossRequest) (protocol.AcceptLossReply, error) {
	var reply protocol.AcceptLossReply
	committed := make(commitSignal)
	failed, err := queryShard(ctx, o, func(sh *shard) error {
		for at := range sh.ledger.CounterQueues() {
			if q.Queue == "" || q.Queue == at.Name {
				missing, unverified := sh.accounts.acceptLoss(at.Name, cmp.Or(q.Actor, "unknown"))
				reply.Missing, reply.Unverified = reply.Missing+missing, reply.Unverified+unverified
			}
		}
		return sh.ledger.PutMetadata(missingKey, nil, committed) // deletes nothing; the counts are committed with it
	})
	if err := cmp.Or(err, failed); err != nil {
		return protocol.AcceptLossReply{}, err
	}
	select {
	case <-committed:
		return reply, nil
	case <-o.running.Done():
		return reply, publish.ErrShardMoving
	case <-ctx.Done():
		return reply, ctx.Err()
	}
}
