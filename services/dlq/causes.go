package dlq

import (
	"cmp"
	"context"
	"math"
	"slices"

	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// maxQueuesExamined limits the search for the queues of a cause that occurs in very many queues.
const maxQueuesExamined = 64

// causeSummary is what the indexes know about a cause. Its texts must be read from the newest dead
// letter.
type causeSummary struct {
	group          *causeGroup // valid only in the shard's goroutine
	count          int
	oldest, newest *deadLetter
	queues         []string
}

// causeSummaries holds the most frequent causes of a shard.
type causeSummaries struct {
	causes         []causeSummary
	total, omitted int64
}

// handleCauses groups the dead letters of a shard that match a selector.
func handleCauses(ctx context.Context, shard *shardhost.Shard[*dlqShard], q wire.DLQCausesRequest) (wire.DLQCausesReply, error) {
	s, err := newScan(shard, q.Selector, q.After)
	if err != nil {
		return wire.DLQCausesReply{}, err
	}
	if q.CountSkipped {
		hasItems, err := shardhost.Query(ctx, shard, (*dlqShard).hasItems)
		if err != nil {
			return wire.DLQCausesReply{}, err
		}
		if hasItems {
			return s.countSkipped(ctx)
		}
	}
	if s.needsLog() {
		var causes triage.Causes
		next, err := s.run(ctx, math.MaxInt, func(item *scanItem) bool {
			causes.Add(item.listEntry())
			return true
		})
		reply := causes.Reply(q.Limit)
		reply.Next = next
		return reply, err
	}
	for {
		summaries, err := shardhost.Query(ctx, shard, func(d *dlqShard) causeSummaries { return summarizeCauses(s.scopeIndex(d), s.selector, q.Limit) })
		if err != nil {
			return wire.DLQCausesReply{}, err
		}
		if reply, complete, err := summaries.describe(ctx, shard); complete || err != nil {
			return reply, err
		}
	}
}

// summarizeCauses returns the most frequent causes in idx, at most limit of them. Its cost depends on
// the number of causes, not on the number of dead letters.
func summarizeCauses(idx *scopeIndex, selector *triage.Selector, limit int) causeSummaries {
	groups := idx.groups()
	if id := selector.Cause(); id != 0 {
		if groups[id] == nil {
			return causeSummaries{}
		}
		groups = causeGroups{id: groups[id]}
	}
	var top causeSummaries
	keepMostFrequent := func() {
		slices.SortFunc(top.causes, func(a, b causeSummary) int {
			return cmp.Or(cmp.Compare(b.count, a.count), cmp.Compare(a.newest.cause, b.newest.cause))
		})
		top.omitted += int64(max(len(top.causes)-limit, 0))
		top.causes = top.causes[:min(len(top.causes), limit)]
	}
	since, until := selector.TimeRange()
	for _, g := range groups {
		one := causeSummary{group: g}
		if one.count, one.oldest, one.newest = g.summarize(since, until); one.count == 0 {
			continue
		}
		top.total += int64(one.count)
		if top.causes = append(top.causes, one); len(top.causes) > 4*limit {
			keepMostFrequent()
		}
	}
	keepMostFrequent()
	for i := range top.causes {
		top.causes[i].queues = top.causes[i].findQueues(since, until)
	}
	return top
}

// findQueues returns some of the queues in which the cause occurred in the range [since, until).
func (c *causeSummary) findQueues(since, until int64) []string {
	names := []string{c.oldest.entry.Queue.Name, c.newest.entry.Queue.Name}
	examined := 0
	for q := range c.group.queues {
		examined++
		if examined > maxQueuesExamined {
			break
		}
		if c.count == c.group.total() || hasCause(q, c.newest.cause, since, until) {
			names = append(names, q.Name)
		}
	}
	slices.Sort(names)
	names = slices.Compact(names)
	return names[:min(len(names), triage.MaxCauseQueues)]
}

func hasCause(q *ledger.Queue, cause triage.CauseID, since, until int64) bool {
	n, _, _ := stateOf(q).index.groups()[cause].summarize(since, until)
	return n > 0
}

// describe reads a sample of each cause from the log. complete is false if the sample of a cause with
// other dead letters was removed in the meantime, so that the summaries must be computed again.
func (s *causeSummaries) describe(ctx context.Context, shard *shardhost.Shard[*dlqShard]) (reply wire.DLQCausesReply, complete bool, err error) {
	reply = wire.DLQCausesReply{Total: s.total, OmittedCauses: s.omitted}
	for i := range s.causes {
		summary := &s.causes[i]
		sample, err := shardhost.Await(ctx, shard, func(d *dlqShard, respond func(*protocol.DeadLetter)) {
			if summary.newest.removed {
				respond(nil)
				return
			}
			d.load([]*deadLetter{summary.newest}, func(items []scanItem) { respond(items[0].listEntry()) })
		})
		switch {
		case sample != nil:
			reply.Causes = append(reply.Causes, summary.describe(sample))
		case err != nil, summary.count > 1:
			return reply, false, err
		default:
			reply.Total--
		}
	}
	return reply, true, nil
}

func (c *causeSummary) describe(sample *protocol.DeadLetter) wire.DLQCause {
	cause := triage.NewCause(sample)
	cause.Count, cause.Queues = int64(c.count), c.queues
	cause.FirstSeen, cause.LastSeen = shardhost.TimeOf(c.oldest.failedAt), shardhost.TimeOf(c.newest.failedAt)
	return cause
}
