package triage

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/cespare/xxhash/v2"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Limits of a wire.DLQCausesReply. Together they keep a typical reply well below 1 MiB.
const (
	DefaultCauses  = 50
	MaxCauses      = 200
	MaxCauseQueues = 5
	maxSampleError = 1024 // bytes
)

// maxTrackedCauses limits the memory of a Causes value.
const maxTrackedCauses = 4096

// causeIDDigits is the length of a CauseID in hexadecimal.
const causeIDDigits = 12

// CauseID identifies a cause. Its String is wire.DLQCause.ID. It is never 0.
type CauseID uint64

// CauseOf returns the id of the cause of a dead letter with the given reason, message.Meta.Error and function. The
// error's stack does not count.
func CauseOf(reason protocol.Reason, errorText, function string) CauseID {
	summary, _ := message.SplitError(errorText)
	pattern := Normalize(summary)
	if function != "" {
		pattern += "\n" + function
	}
	return CauseID(max(xxhash.Sum64String(string(reason)+"\n"+pattern)>>(64-4*causeIDDigits), 1))
}

// String returns the id as 12 hexadecimal digits.
func (id CauseID) String() string { return fmt.Sprintf("%0*x", causeIDDigits, uint64(id)) }

func parseCauseID(text string) (CauseID, error) {
	id, err := strconv.ParseUint(text, 16, 64)
	if err != nil || id == 0 || len(text) != causeIDDigits {
		return 0, protocol.Errorf(protocol.CodeInvalidArgs, "invalid cause %.64q: must be an id of %d hexadecimal digits (see waybill dlq causes)", text, causeIDDigits)
	}
	return CauseID(id), nil
}

// NewCause returns the cause that consists of l alone. l.Cause must be set.
func NewCause(l *protocol.DeadLetter) wire.DLQCause {
	c := wire.DLQCause{
		ID: l.Cause, Reason: l.Reason, Function: l.Function, Pattern: Normalize(l.Error),
		Count: 1, FirstSeen: l.LastFailure, LastSeen: l.LastFailure, Queues: []string{l.Queue}, Sample: *l,
	}
	c.Sample.Error, c.Sample.Stack = message.Truncate(l.Error, maxSampleError), ""
	c.Sample.Headers, c.Sample.HeadersBase64, c.Sample.Payload, c.Sample.OriginalPayload, c.Sample.Truncated = nil, nil, nil, nil, false
	return c
}

// Causes groups dead letters by cause in bounded memory. If there are thousands of causes, it drops
// the rarest ones. The total stays exact, but a cause that returns after it was dropped is
// undercounted. The zero value is empty. Causes is not safe for concurrent use.
type Causes struct {
	byID        map[string]*wire.DLQCause
	total       int64
	skipped     int64
	omitted     int64 // lower bound of the number of causes that are not in byID
	unavailable []string
}

// Add counts one dead letter.
func (c *Causes) Add(l *protocol.DeadLetter) {
	c.total++
	if l.Skipped {
		c.skipped++
	}
	c.merge(NewCause(l))
}

// Merge adds a reply that covers other dead letters than those counted so far.
func (c *Causes) Merge(reply wire.DLQCausesReply) {
	c.total += reply.Total
	c.skipped += reply.Skipped
	c.omitted = max(c.omitted, reply.OmittedCauses) // replies may omit the same causes
	c.unavailable = union(c.unavailable, reply.UnavailableBrokers)
	for _, one := range reply.Causes {
		c.merge(one)
	}
}

func (c *Causes) merge(one wire.DLQCause) {
	sum := c.byID[one.ID]
	if sum == nil {
		c.insert(one)
		return
	}
	sum.Count += one.Count
	if one.FirstSeen.Before(sum.FirstSeen) {
		sum.FirstSeen = one.FirstSeen
	}
	if one.LastSeen.After(sum.LastSeen) {
		sum.LastSeen, sum.Sample = one.LastSeen, one.Sample
	}
	sum.Queues = union(sum.Queues, one.Queues)
	sum.Queues = sum.Queues[:min(len(sum.Queues), MaxCauseQueues)]
}

func (c *Causes) insert(one wire.DLQCause) {
	if c.byID == nil {
		c.byID = map[string]*wire.DLQCause{}
	}
	if len(c.byID) == maxTrackedCauses {
		for _, rare := range c.sorted()[maxTrackedCauses/2:] {
			delete(c.byID, rare.ID)
		}
		c.omitted = max(c.omitted, maxTrackedCauses/2)
	}
	c.byID[one.ID] = &one
}

func (c *Causes) sorted() []*wire.DLQCause {
	return slices.SortedFunc(maps.Values(c.byID), func(a, b *wire.DLQCause) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count), cmp.Compare(a.ID, b.ID))
	})
}

// Reply returns the most frequent causes, at most limit of them.
func (c *Causes) Reply(limit int) wire.DLQCausesReply {
	all := c.sorted()
	limit = min(limit, len(all))
	reply := wire.DLQCausesReply{
		Causes: make([]wire.DLQCause, limit), Total: c.total, Skipped: c.skipped,
		OmittedCauses: c.omitted + int64(len(all)-limit), UnavailableBrokers: c.unavailable,
	}
	for i := range reply.Causes {
		reply.Causes[i] = *all[i]
	}
	return reply
}

// CollectCauses calls fetch until its replies cover all dead letters that q selects, and returns
// their sum.
func CollectCauses(ctx context.Context, q wire.DLQCausesRequest, fetch func(context.Context, wire.DLQCausesRequest) (wire.DLQCausesReply, error)) (wire.DLQCausesReply, error) {
	limit, err := checkLimit(q.Limit, DefaultCauses, MaxCauses)
	if err != nil {
		return wire.DLQCausesReply{}, err
	}
	q.Limit = MaxCauses // a cause that is rare in one reply may be frequent in the sum
	var sum Causes
	for {
		part, err := fetch(ctx, q)
		if err != nil {
			return wire.DLQCausesReply{}, err
		}
		sum.Merge(part)
		if q.After = part.Next; q.After == "" {
			return sum.Reply(limit), nil
		}
	}
}

// checkLimit returns limit, or byDefault if limit is 0.
func checkLimit(limit, byDefault, most int) (int, error) {
	if limit < 0 || limit > most {
		return 0, protocol.Errorf(protocol.CodeInvalidArgs, "invalid limit %d: must be between 1 and %d", limit, most)
	}
	return cmp.Or(limit, byDefault), nil
}

// union returns the distinct elements of a and b in sorted order. It modifies neither.
func union(a, b []string) []string {
	all := slices.Concat(a, b)
	slices.Sort(all)
	return slices.Compact(all)
}
