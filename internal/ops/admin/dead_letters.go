package admin

import (
	"context"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// DeadLetterQuery selects the dead letters to list.
type DeadLetterQuery struct {
	Sources []Source // queues, topics or executions, listed in order; empty selects all
	Offset  int
	Limit   int // 0 means no limit
	// Payloads is the byte budget for payloads. Once it is used up, further pages are returned
	// without payloads.
	Payloads int
}

// DeadLetters lists dead letters source by source, oldest first within each source.
func DeadLetters(ctx context.Context, nc *nats.Conn, q DeadLetterQuery) (wire.DLQPage, error) {
	all := wire.DLQPage{DeadLetters: []protocol.DeadLetter{}}
	for _, source := range orAll(q.Sources) {
		precedingTotal := all.Total
		if err := q.add(ctx, nc, source, precedingTotal, &all); err != nil {
			return all, err
		}
	}
	return all, nil
}

// orAll returns sources, or a single source that matches everything if sources is empty.
func orAll(sources []Source) []Source {
	if len(sources) == 0 {
		return []Source{{}}
	}
	return sources
}

// add appends the dead letters of source to all, page by page. precedingTotal is the number of dead
// letters in the earlier sources. A source outside the requested range only contributes to the
// total.
func (q *DeadLetterQuery) add(ctx context.Context, nc *nats.Conn, source Source, precedingTotal int64, all *wire.DLQPage) error {
	req := wire.DLQListRequest{Queue: source.Queue, Topic: source.Topic, Execution: source.Execution, Offset: max(q.Offset-int(precedingTotal), 0)}
	for {
		pageSize := nextPageSize(q.Limit, len(all.DeadLetters))
		req.Limit, req.Payloads = max(pageSize, 1), q.Payloads > 0
		page, err := requestPage(ctx, nc, wire.OpDLQList, req)
		if err != nil {
			return err
		}
		all.Total, all.UnavailableBrokers = max(all.Total, precedingTotal+page.Total), appendUnique(all.UnavailableBrokers, page.UnavailableBrokers)
		if pageSize == 0 {
			return nil
		}
		all.DeadLetters = append(all.DeadLetters, page.DeadLetters...)
		for i := range page.DeadLetters {
			q.Payloads -= page.DeadLetters[i].SizeBytes
		}
		if req.Offset, req.After = 0, page.Next; page.Next == "" || len(all.DeadLetters) == q.Limit {
			return nil
		}
	}
}

// appendUnique appends the elements of more that all does not contain yet.
func appendUnique(all, more []string) []string {
	for _, one := range more {
		if !slices.Contains(all, one) {
			all = append(all, one)
		}
	}
	return all
}

// nextPageSize returns how many items to request when have of limit items are already listed. A
// limit of 0 means no limit.
func nextPageSize(limit, have int) int {
	if limit == 0 {
		return MaxPage
	}
	return min(limit-have, MaxPage)
}

// Redrive returns the selected dead letters to their queues and resets their attempts.
func Redrive(ctx context.Context, nc *nats.Conn, s Selection) (wire.DLQOpReply, error) {
	return s.Apply(ctx, nc, wire.OpDLQRedrive.Subject)
}

// Discard permanently deletes the selected dead letters.
func Discard(ctx context.Context, nc *nats.Conn, s Selection) (wire.DLQOpReply, error) {
	return s.Apply(ctx, nc, wire.OpDLQDiscard.Subject)
}

// Apply sends an operation on dead letters or delayed messages to subject, once per source, and sums the replies. It
// stops at the first error.
func (s Selection) Apply(ctx context.Context, nc *nats.Conn, subject string) (wire.DLQOpReply, error) {
	sum, err := s.send(ctx, nc, subject)
	return sum.DLQOpReply, err
}

// bulkReply has the fields of the replies to operations on dead letters and on delayed messages.
type bulkReply struct {
	wire.DLQOpReply

	Snapshot string `json:"snapshot"`
}

// send implements Apply. The snapshot of a selection is a comma-separated list with one snapshot for each source.
func (s Selection) send(ctx context.Context, nc *nats.Conn, subject string) (sum bulkReply, _ error) {
	sources := orAll(s.Sources)
	given := strings.SplitN(s.Snapshot, ",", len(sources))
	var taken []string
	for i, source := range sources {
		reply, err := mesh.Request[bulkReply](ctx, nc, subject, wire.DelayedOpRequest{ // a superset of wire.DLQOpRequest
			Queue: source.Queue, Topic: source.Topic, Execution: source.Execution,
			MessageID: s.MessageID, All: s.All, Actor: s.Actor, DryRun: s.DryRun, Snapshot: given[min(i, len(given)-1)],
		})
		if err != nil {
			return sum, err
		}
		sum.Count += reply.Count
		sum.Refused += reply.Refused
		if s.DryRun {
			taken = append(taken, reply.Snapshot)
		}
	}
	sum.Snapshot = strings.Join(taken, ",")
	return sum, nil
}
