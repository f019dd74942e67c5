package router

import (
	"cmp"
	"context"
	"slices"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/shardhost"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// audit compares the shard's counters with the messages in its ledger and on remote brokers.
func (o *openShard) audit(ctx context.Context, _ protocol.Empty) (protocol.LedgerAudit, error) {
	var unavailable []string
	var queues []protocol.AuditOnBroker
	local, err := ask(ctx, o, func(l *shard) ledger.Audit {
		a := l.ledger.Audit()
		for i := range a.Queues {
			q := &a.Queues[i]
			q.OnBroker = l.isFar(q.Name)
			if n := l.accounts.unverified(q.Name); n > 0 && !q.OnBroker {
				queues = append(queues, protocol.AuditOnBroker{Queue: q.Name, Unverified: n})
			}
			if name := l.accounts.unreached(q.Name); name != "" {
				q.OnBroker, unavailable = true, append(unavailable, name)
			}
			// The closing counts of a queue that has just left its broker may be uncommitted.
			if ledger.In(&q.Counters) != ledger.Out(&q.Counters)+q.Kept && l.ledger.Uncommitted(q.Name) != [ledger.NumCounters]uint64{} {
				q.OnBroker = q.OnBroker || l.accounts.expected(q.Name) == 0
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
		if r := c.report; r.Missing > 0 || c.unavailable == "" && (r.In != 0 || r.Out != 0 || r.Held != 0) {
			queues = append(queues, r)
		}
	}
	slices.SortFunc(queues, bySeverity)
	slices.Sort(unavailable)
	reply := shardhost.Audited(o.at.name, &local)
	reply.OnBrokers, reply.Away = queues[:min(len(queues), protocol.MaxAuditGaps)], slices.Compact(unavailable)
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

// Noted implements broker.Noted.
func (c commitSignal) Noted() { close(c) }

// acceptLoss accepts the shard's confirmed shortfalls. It replies once that is committed.
func (o *openShard) acceptLoss(ctx context.Context, q protocol.AcceptLossRequest) (protocol.AcceptLossReply, error) {
	var reply protocol.AcceptLossReply
	committed := make(commitSignal)
	failed, err := ask(ctx, o, func(l *shard) error {
		for at := range l.ledger.Counting() {
			if q.Queue == "" || q.Queue == at.Name {
				missing, unverified := l.accounts.acceptLoss(at.Name, cmp.Or(q.Actor, "unknown"))
				reply.Missing, reply.Unverified = reply.Missing+missing, reply.Unverified+unverified
			}
		}
		return l.ledger.PutNote(missingKey, nil, committed) // deletes nothing; the counts are committed with it
	})
	if err := cmp.Or(err, failed); err != nil {
		return protocol.AcceptLossReply{}, err
	}
	select {
	case <-committed:
		return reply, nil
	case <-o.running.Done():
		return reply, errMoving
	case <-ctx.Done():
		return reply, ctx.Err()
	}
}
