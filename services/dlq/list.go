package dlq

import (
	"bytes"
	"cmp"
	"context"
	"math"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/shardhost"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	defaultLimit = 50
	maxLimit     = 1000
	// maxLinearOffset is the largest offset that is skipped item by item. Larger offsets use a
	// binary search.
	maxLinearOffset = 1000
)

// deadLetterRef identifies a dead letter and the shard that stores it.
type deadLetterRef struct {
	sortKey
	ledger int
	remote *protocol.DeadLetter // set instead if the dead letter is on a remote broker
}

// list returns one page of dead letters from all shards, ordered by last failure and id.
func (s *Service) list(ctx context.Context, q protocol.DLQListRequest) (protocol.DLQPage, error) {
	if q.Queue != "" && q.Topic != "" || q.Execution != "" && q.Queue+q.Topic != "" {
		return protocol.DLQPage{}, protocol.Errorf(protocol.CodeInvalidArgs, "queue, topic and execution are mutually exclusive: set at most one")
	}
	if q.Offset < 0 || q.Limit < 0 || q.Limit > maxLimit {
		return protocol.DLQPage{}, protocol.Errorf(protocol.CodeInvalidArgs,
			"invalid offset %d or limit %d: neither may be negative, and limit must be at most %d", q.Offset, q.Limit, maxLimit)
	}
	q.Limit = cmp.Or(q.Limit, defaultLimit)
	remote, remoteErr := s.readRemote(ctx, q, 0)
	switch {
	case remoteErr != nil && protocol.CodeOf(remoteErr) != protocol.CodeUnsupported:
		return protocol.DLQPage{}, remoteErr
	case remote.total > 0:
		return s.listMerged(ctx, q)
	}
	refs, total, err := s.findRefs(ctx, q)
	if err == nil && total == 0 {
		err = remoteErr // keep UNSUPPORTED: the broker has no DLQ, and the DLQ shards hold no older dead letters
	}
	if err != nil {
		return protocol.DLQPage{}, err
	}
	letters, err := s.readRefs(ctx, refs, q.Payloads)
	return protocol.DLQPage{DeadLetters: letters, Total: total, UnavailableBrokers: remote.unavailable}, err
}

// findRefs returns references to the dead letters of a page, and the total number of matches.
func (s *Service) findRefs(ctx context.Context, q protocol.DLQListRequest) ([]deadLetterRef, int64, error) {
	from, skip := int64(math.MinInt64), q.Offset
	if q.Offset > maxLinearOffset {
		var err error
		if from, skip, err = s.search(ctx, q); err != nil {
			return nil, 0, err
		}
	}
	replies, err := shardhost.Broadcast(ctx, s.host, sortKeysRPC, sortKeysRequest{Queue: q.Queue, Topic: q.Topic, Execution: q.Execution, From: from, Limit: skip + q.Limit})
	if err != nil {
		return nil, 0, err
	}
	var refs []deadLetterRef
	total, before := 0, 0
	for i, reply := range replies {
		total += reply.Total
		before += reply.Before
		for _, h := range reply.Keys {
			refs = append(refs, deadLetterRef{sortKey: h, ledger: i})
		}
	}
	slices.SortFunc(refs, func(a, b deadLetterRef) int {
		return cmp.Or(cmp.Compare(a.FailedAt, b.FailedAt), bytes.Compare(a.ID[:], b.ID[:]), cmp.Compare(a.ledger, b.ledger))
	})
	begin := min(max(q.Offset-before, 0), len(refs))
	return refs[begin:min(begin+q.Limit, len(refs))], int64(total), nil
}

// search returns the latest time before which at most q.Offset dead letters failed, and the number
// to skip from that time on. The binary search fetches only counts from each shard instead of
// q.Offset sort keys.
func (s *Service) search(ctx context.Context, q protocol.DLQListRequest) (from int64, skip int, err error) {
	all, err := shardhost.Broadcast(ctx, s.host, sortKeysRPC, sortKeysRequest{Queue: q.Queue, Topic: q.Topic, Execution: q.Execution, From: math.MinInt64})
	if err != nil {
		return 0, 0, err
	}
	low, high := bounds(all)
	before := 0
	for low < high {
		middle := low + (high-low+1)/2
		replies, err := shardhost.Broadcast(ctx, s.host, sortKeysRPC, sortKeysRequest{Queue: q.Queue, Topic: q.Topic, Execution: q.Execution, From: middle})
		if err != nil {
			return 0, 0, err
		}
		n := 0
		for _, reply := range replies {
			n += reply.Before
		}
		if n > q.Offset {
			high = middle - 1
			continue
		}
		low, before = middle, n
	}
	return low, q.Offset - before, nil
}

// bounds returns the earliest and latest failure times in replies, or zeros if they are all empty.
func bounds(replies []sortKeysReply) (first, last int64) {
	first, last = math.MaxInt64, math.MinInt64
	for _, reply := range replies {
		if reply.Total > 0 {
			first, last = min(first, reply.First), max(last, reply.Last)
		}
	}
	if first > last {
		return 0, 0
	}
	return first, last
}

// readRefs reads the referenced dead letters in order. It omits those removed in the meantime and
// stops when the page is full.
func (s *Service) readRefs(ctx context.Context, refs []deadLetterRef, payloads bool) ([]protocol.DeadLetter, error) {
	keys := make([][]ledger.Key, s.host.Total())
	for _, p := range refs {
		if p.remote == nil {
			keys[p.ledger] = append(keys[p.ledger], p.Key)
		}
	}
	read := make([]readReply, len(keys))
	group, ctx := errgroup.WithContext(ctx)
	for i := range keys {
		if len(keys[i]) == 0 {
			continue
		}
		group.Go(func() (err error) {
			read[i], err = shardhost.SendRequest(ctx, s.host, s.host.Name(i), readRPC, readRequest{Keys: keys[i], Payloads: payloads})
			return err
		})
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	return merge(refs, read), nil
}

// merge arranges the shards' replies in the order of refs. It stops when the page is full, or when
// the next dead letter was cut from its shard's reply by the size limit.
func merge(refs []deadLetterRef, read []readReply) []protocol.DeadLetter {
	page := []protocol.DeadLetter{}
	remaining := maxPageBytes
	for _, p := range refs {
		letter := p.remote
		if letter == nil {
			row := &read[p.ledger]
			if len(row.Letters) == 0 {
				return page
			}
			letter = row.Letters[0]
			row.Letters = row.Letters[1:]
		}
		if letter == nil {
			continue
		}
		if remaining -= sizeOf(letter); remaining < 0 && len(page) > 0 {
			return page
		}
		page = append(page, *letter)
	}
	return page
}
