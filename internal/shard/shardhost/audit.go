package shardhost

import (
	"context"
	"strings"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Equations that hold at any time for the counters of every queue in every ledger (a shard's log).
// A handover is the transfer of a message from one ledger to another.
const (
	// EquationOwned states that every message that entered the ledger has left it or is still
	// stored.
	EquationOwned = "published + handovers_received + surplus = acknowledged + filtered + discarded + handovers_sent + written_off + unverified + owned"
	// EquationDelivered states that every delivery has exactly one outcome.
	EquationDelivered = "delivered = acknowledged + failed + rejected + incomplete + worker_lost + requeued"
	// EquationRedriven states that messages are transferred out of a dead-letter shard only by a
	// redrive. It does not apply to other shards.
	EquationRedriven = "redriven = handovers_sent"
)

// auditRequest returns the request that checks a shard's counters against the messages that it
// stores.
func auditRequest[O Owner[O]]() Request[O, protocol.Empty, wire.LedgerAudit] {
	return Request[O, protocol.Empty, wire.LedgerAudit]{
		Verb: wire.VerbAudit,
		Handle: func(ctx context.Context, shard *Shard[O], _ protocol.Empty) (wire.LedgerAudit, error) {
			audit, err := Query(ctx, shard, func(owner O) ledger.Audit { return owner.Ledger().Audit() })
			return NewAuditReply(shard.Name(), &audit), err
		},
	}
}

// NewAuditReply converts the audit of the named ledger to its wire form.
func NewAuditReply(name string, a *ledger.Audit) wire.LedgerAudit {
	result := wire.LedgerAudit{
		Ledger: name, Seq: a.Seq, LowWatermark: a.LowWatermark, Queues: len(a.Queues),
		Sending: a.Sending, Receiving: a.Receiving,
	}
	sums := map[string]*ledger.QueueAudit{}
	for i := range a.Queues {
		q := &a.Queues[i]
		result.Entries += q.Owned + q.InHandover
		result.Gaps = append(result.Gaps, gaps(name, q)...)
		if q.Name != "" && !scope.IsDiagnostic(q.Name) {
			addRoute(sums, scope.Template(q.Name), q)
		}
	}
	if n := len(result.Gaps); n > wire.MaxAuditGaps {
		result.Gaps, result.MoreGaps = result.Gaps[:wire.MaxAuditGaps:wire.MaxAuditGaps], n-wire.MaxAuditGaps
	}
	result.Routes = routes(sums)
	return result
}

// gaps returns the equations that do not hold for a queue of the named ledger.
func gaps(name string, q *ledger.QueueAudit) (found []wire.AuditGap) {
	c := &q.Counters
	check := func(equation string, left, right int64) {
		if left != right {
			found = append(found, wire.AuditGap{
				Queue: q.Name, Equation: equation, Left: left, Right: right, Owned: q.Owned, Counters: ledger.CountersByName(c),
			})
		}
	}
	if !q.OnBroker {
		check(EquationOwned, ledger.TotalIn(c), ledger.TotalOut(c)+q.Owned)
	}
	check(EquationDelivered, int64(c[ledger.Delivered]), int64(c[ledger.Acknowledged]+c[ledger.Failed]+c[ledger.Rejected]+
		c[ledger.Incomplete]+c[ledger.WorkerLost]+c[ledger.Requeued]))
	if c[ledger.Redriven] > 0 && strings.HasPrefix(name, "dlq-") { // Router shards also count redrives, but those happen on an external broker without a transfer between ledgers.
		check(EquationRedriven, int64(c[ledger.Redriven]), int64(c[ledger.HandoversSent]))
	}
	return found
}

func addRoute(sums map[string]*ledger.QueueAudit, name string, q *ledger.QueueAudit) {
	sum := sums[name]
	if sum == nil {
		sum = &ledger.QueueAudit{}
		sums[name] = sum
	}
	addTo(&sum.Counters, &q.Counters)
	sum.Owned += q.Owned
	sum.InHandover += q.InHandover
	sum.OnBroker = sum.OnBroker || q.OnBroker
}

// routes converts the sums per route (a queue name without its execution ID) to their wire form. If
// there are more than wire.MaxStatsRoutes, it merges them all into wire.OtherRoutes.
func routes(sums map[string]*ledger.QueueAudit) map[string]wire.AuditRoute {
	if len(sums) > wire.MaxStatsRoutes {
		merged := map[string]*ledger.QueueAudit{}
		for _, sum := range sums {
			addRoute(merged, wire.OtherRoutes, sum)
		}
		sums = merged
	}
	result := make(map[string]wire.AuditRoute, len(sums))
	for name, sum := range sums {
		result[name] = wire.AuditRoute{Counters: ledger.CountersByName(&sum.Counters), Owned: sum.Owned, InHandover: sum.InHandover, OnBroker: sum.OnBroker}
	}
	return result
}
