package dlq

import (
	"cmp"
	"context"
	"slices"

	"github.com/waybill-mq/waybill/internal/shardhost"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// The dead letters of a queue on a remote broker, such as RabbitMQ, stay on that broker. The router
// shard that owns the queue reads and modifies them, so requests go to the router shards as well as
// to the DLQ shards.

// maxOffset limits the offset of a list that includes remote dead letters, because brokers are
// always read from the start of the queue.
const maxOffset = 10_000

// remotePage holds dead letters from remote brokers, oldest failure first. items[:contiguous] is
// complete. After that point, dead letters may be missing because a router shard truncated its
// reply.
type remotePage struct {
	items       []remoteDeadLetter
	contiguous  int
	total       int64
	unavailable []string
}

// remoteDeadLetter is a dead letter from a broker, with its sort time and the index of the reply
// that contained it.
type remoteDeadLetter struct {
	*protocol.DeadLetter
	sortTime   int64
	replyIndex int
}

// readRemote reads the oldest dead letters on remote brokers, at most limit from each router shard.
func (s *Service) readRemote(ctx context.Context, q protocol.DLQListRequest, limit int) (remotePage, error) {
	replies, err := s.queryRemote(ctx, q, limit)
	if err != nil {
		return remotePage{}, err
	}
	var remote remotePage
	var lastComplete remoteDeadLetter // the earliest of the items that end a truncated reply
	for i := range replies {
		a := &replies[i]
		remote.total += a.Total
		remote.unavailable = append(remote.unavailable, a.UnavailableBrokers...)
		for k := range a.DeadLetters {
			remote.items = append(remote.items, remoteDeadLetter{&a.DeadLetters[k], a.Order[k], i})
		}
		if n := len(a.DeadLetters); n > 0 && isTruncated(a, limit) && (lastComplete.DeadLetter == nil || a.Order[n-1] < lastComplete.sortTime) {
			lastComplete = remote.items[len(remote.items)-1]
		}
	}
	remote.unavailable = distinct(remote.unavailable)
	slices.SortStableFunc(remote.items, func(a, b remoteDeadLetter) int { return cmp.Compare(a.sortTime, b.sortTime) })
	remote.contiguous = len(remote.items)
	if lastComplete.DeadLetter != nil {
		remote.contiguous = 1 + slices.Index(remote.items, lastComplete)
	}
	return remote, nil
}

// queryRemote requests dead letters from the router shards, and sends further requests for those
// that did not fit into a reply.
func (s *Service) queryRemote(ctx context.Context, q protocol.DLQListRequest, limit int) ([]protocol.BrokerDLQPage, error) {
	request := protocol.BrokerDLQListRequest{Queue: q.Queue, Topic: q.Topic, Execution: q.Execution, Limit: limit, Payloads: q.Payloads}
	query := func() ([]protocol.BrokerDLQPage, error) {
		replies, err := shardhost.QueryRouterShards[protocol.BrokerDLQPage](ctx, s.host.Conn, &s.host.Routers, q.Queue, protocol.VerbDLQList, request)
		for i := range replies {
			if a := &replies[i]; len(a.Order) != len(a.DeadLetters) {
				return nil, protocol.Errorf(protocol.CodeInternal, "a router shard listed %d dead letters but %d sort keys", len(a.DeadLetters), len(a.Order))
			}
		}
		return replies, err
	}
	replies, err := query()
	for grew := true; grew && err == nil; {
		grew, request.Skip = false, shortestTruncated(replies, limit)
		if request.Skip == 0 {
			break
		}
		var more []protocol.BrokerDLQPage
		if more, err = query(); len(more) != len(replies) {
			break // a shard changed owner
		}
		for i := range replies {
			grew = extend(&replies[i], &more[i], request.Skip, limit) || grew
		}
	}
	return replies, err
}

// isTruncated reports whether a reply has fewer dead letters than both the limit and its total.
func isTruncated(a *protocol.BrokerDLQPage, limit int) bool {
	return len(a.DeadLetters) < limit && int64(len(a.DeadLetters)) < a.Total
}

// shortestTruncated returns the length of the shortest truncated reply, or 0 if no reply is
// truncated.
func shortestTruncated(replies []protocol.BrokerDLQPage, limit int) (n int) {
	for i := range replies {
		if a := &replies[i]; isTruncated(a, limit) && len(a.DeadLetters) > 0 && (n == 0 || len(a.DeadLetters) < n) {
			n = len(a.DeadLetters)
		}
	}
	return n
}

// extend appends to page a the dead letters of page more that a does not have yet, and reports
// whether it appended any. The page more starts at offset skip of the same list.
func extend(a, more *protocol.BrokerDLQPage, skip, limit int) bool {
	known := len(a.DeadLetters) - skip
	if !isTruncated(a, limit) || known < 0 || len(more.DeadLetters) <= known {
		return false
	}
	a.DeadLetters, a.Order = append(a.DeadLetters, more.DeadLetters[known:]...), append(a.Order, more.Order[known:]...)
	return true
}

// listMerged returns a page that combines the dead letters of DLQ shards and remote brokers.
func (s *Service) listMerged(ctx context.Context, q protocol.DLQListRequest) (protocol.DLQPage, error) {
	end := q.Offset + q.Limit
	if end > maxOffset {
		return protocol.DLQPage{}, protocol.Errorf(protocol.CodeLimitExceeded, "a list that includes dead letters on a remote broker is limited to %d entries: redrive or discard some, or list a single queue", maxOffset)
	}
	remote, err := s.readRemote(ctx, q, end)
	if err != nil {
		return protocol.DLQPage{}, err
	}
	first := q
	first.Offset, first.Limit = 0, end
	refs, total, err := s.findRefs(ctx, first)
	if err != nil {
		return protocol.DLQPage{}, err
	}
	refs = mergeRemote(refs, remote)
	refs = refs[min(q.Offset, len(refs)):min(end, len(refs))]
	letters, err := s.readRefs(ctx, refs, q.Payloads)
	return protocol.DLQPage{DeadLetters: letters, Total: total + remote.total, UnavailableBrokers: remote.unavailable}, err
}

// mergeRemote merges remote dead letters into refs by failure time. If a truncated reply may have
// omitted remote dead letters, the result ends before the first position where one could be
// missing.
func mergeRemote(refs []deadLetterRef, remote remotePage) []deadLetterRef {
	for _, l := range remote.items[:remote.contiguous] {
		refs = append(refs, deadLetterRef{sortKey: sortKey{FailedAt: l.sortTime}, remote: l.DeadLetter})
	}
	slices.SortStableFunc(refs, func(a, b deadLetterRef) int { return cmp.Compare(a.FailedAt, b.FailedAt) })
	if remote.contiguous == len(remote.items) {
		return refs
	}
	last := remote.items[remote.contiguous-1]
	return refs[:1+slices.IndexFunc(refs, func(p deadLetterRef) bool { return p.remote == last.DeadLetter })]
}

// showRemote returns a message's dead letters on remote brokers. It returns UNAVAILABLE if none is
// found and a broker is unavailable.
func (s *Service) showRemote(ctx context.Context, id string) ([]protocol.DeadLetter, error) {
	var all []protocol.DeadLetter
	for _, known := range []bool{true, false} {
		replies, err := shardhost.QueryRouterShards[protocol.BrokerDLQPage](ctx, s.host.Conn, &s.host.Routers, "", protocol.VerbDLQList, protocol.BrokerDLQListRequest{MessageID: id, CachedOnly: known})
		var unavailable []string
		for _, a := range replies {
			all, unavailable = append(all, a.DeadLetters...), append(unavailable, a.UnavailableBrokers...)
		}
		if err == nil && len(all) == 0 {
			err = shardhost.BrokersUnavailableError(unavailable)
		}
		if err != nil || len(all) > 0 {
			return all, err
		}
	}
	return nil, nil
}

// checkDLQSupport returns UNSUPPORTED if the given queue or topic is on a broker without a DLQ. It
// ignores other errors.
func (s *Service) checkDLQSupport(ctx context.Context, queue, topic string) error {
	if queue == "" && topic == "" {
		return nil
	}
	_, err := s.queryRemote(ctx, protocol.DLQListRequest{Queue: queue, Topic: topic}, 0)
	if protocol.CodeOf(err) != protocol.CodeUnsupported {
		return nil
	}
	return err
}

// distinct sorts all in place and removes duplicates.
func distinct(all []string) []string {
	slices.Sort(all)
	return slices.Compact(all)
}

// applyRemote redrives or discards dead letters on remote brokers. It returns UNAVAILABLE if an
// unavailable broker may hold matching dead letters.
func (s *Service) applyRemote(ctx context.Context, op string, q protocol.DLQOpRequest) (sum protocol.DLQOpReply, err error) {
	request := protocol.BrokerDLQOpRequest{Action: op, MessageID: q.MessageID, Queue: q.Queue, Topic: q.Topic, Execution: q.Execution, Actor: q.Actor}
	for _, request.CachedOnly = range []bool{q.MessageID != "", false} {
		replies, err := shardhost.QueryRouterShards[protocol.DLQOpReply](ctx, s.host.Conn, &s.host.Routers, q.Queue, protocol.VerbDLQOp, request)
		var unavailable []string
		for _, a := range replies {
			sum.Count += a.Count
			sum.Refused += a.Refused
			unavailable = append(unavailable, a.UnavailableBrokers...)
		}
		if err == nil && (q.MessageID == "" || sum.Count+sum.Refused == 0) {
			err = shardhost.BrokersUnavailableError(unavailable)
		}
		if err != nil || sum.Count+sum.Refused > 0 || !request.CachedOnly {
			return sum, err
		}
	}
	return sum, nil
}
