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
	id             triage.CauseID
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
	if s.cursor.lastKey != 0 { // the count of a task ends where its batches do
		s.selector = s.selector.Through(s.cursor.lastFailure)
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

// summarizeCauses returns the most frequent causes in idx, at most limit of them. While idx is grouped, its cost
// depends on the number of causes, not on the number of dead letters.
func summarizeCauses(idx *scopeIndex, selector *triage.Selector, limit int) causeSummaries {
	var top causeSummaries
	keepMostFrequent := func() {
		slices.SortFunc(top.causes, func(a, b causeSummary) int {
			return cmp.Or(cmp.Compare(b.count, a.count), cmp.Compare(a.id, b.id))
		})
		top.omitted += int64(max(len(top.causes)-limit, 0))
		top.causes = top.causes[:min(len(top.causes), limit)]
	}
	since, until := selector.TimeRange()
	for id, count := range idx.countCauses(selector.Cause(), since, until) {
		if count == 0 {
			continue
		}
		top.total += int64(count)
		if top.causes = append(top.causes, causeSummary{id: id, count: count}); len(top.causes) > 4*limit {
			keepMostFrequent()
		}
	}
	keepMostFrequent()
	ids := map[triage.CauseID]bool{}
	for i := range top.causes {
		ids[top.causes[i].id] = true
	}
	groups := idx.groupsOf(ids, since, until)
	for i := range top.causes {
		c := &top.causes[i]
		_, c.oldest, c.newest = groups[c.id].summarize(since, until)
		c.queues = c.findQueues(groups[c.id], since, until)
	}
	return top
}

// findQueues returns some of the queues in which the cause, whose group is g, occurred in the range [since, until).
func (c *causeSummary) findQueues(g *causeGroup, since, until int64) []string {
	names := []string{c.oldest.entry.Queue.Name, c.newest.entry.Queue.Name}
	examined := 0
	for q := range g.queues {
		examined++
		if examined > maxQueuesExamined {
			break
		}
		if c.count == g.total() || c.occursIn(q, g, since, until) {
			names = append(names, q.Name)
		}
	}
	slices.Sort(names)
	names = slices.Compact(names)
	return names[:min(len(names), triage.MaxCauseQueues)]
}

// occursIn reports whether q has a dead letter of the cause, whose group is g, in the range [since, until).
func (c *causeSummary) occursIn(q *ledger.Queue, g *causeGroup, since, until int64) bool {
	items := stateOf(q).index.candidates(c.id).between(since, until)
	if ofCause := g.between(since, until); len(ofCause) < len(items) {
		items = ofCause
	}
	return slices.ContainsFunc(items, func(l *deadLetter) bool { return l.hasCause(c.id) && l.entry.Queue == q })
}

// describe reads a sample of each cause from the log. complete is false if the sample of a cause with
// other dead letters was removed in the meantime, so that the summaries must be computed again.
func (s *causeSummaries) describe(ctx context.Context, shard *shardhost.Shard[*dlqShard]) (reply wire.DLQCausesReply, complete bool, err error) {
	reply = wire.DLQCausesReply{Total: s.total, OmittedCauses: s.omitted}
	for i := range s.causes {
		summary := &s.causes[i]
		sample, err := shardhost.Await(ctx, shard, func(d *dlqShard, respond func(*protocol.DeadLetter)) {
			if summary.newest.isRemoved() {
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
