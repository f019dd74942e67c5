package admin

import (
	"context"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
)

// DelayedMessages lists up to limit delayed messages of the queues, topics or executions in
// sources. They are grouped by source and sorted by due time within each. A limit of 0 means no
// limit.
func DelayedMessages(ctx context.Context, nc *nats.Conn, sources []Source, limit int) (wire.DelayedPage, error) {
	all := wire.DelayedPage{Messages: []wire.DelayedMessage{}}
	for _, source := range orAll(sources) {
		req := wire.DelayedListRequest{Queue: source.Queue, Topic: source.Topic, Execution: source.Execution}
		if err := appendDelayed(ctx, nc, req, limit, &all); err != nil {
			return all, err
		}
	}
	return all, nil
}

// appendDelayed appends the delayed messages of one source to all, page by page. Once limit is
// reached, a source only contributes to the total.
func appendDelayed(ctx context.Context, nc *nats.Conn, req wire.DelayedListRequest, limit int, all *wire.DelayedPage) error {
	precedingTotal := all.Total
	for {
		pageSize := nextPageSize(limit, len(all.Messages))
		req.Limit = max(pageSize, 1)
		page, err := requestPage(ctx, nc, wire.OpDelayedList, req)
		if err != nil {
			return err
		}
		all.Total, all.UnavailableBrokers = precedingTotal+page.Total, appendUnique(all.UnavailableBrokers, page.UnavailableBrokers)
		if pageSize == 0 {
			return nil
		}
		all.Messages, all.Unlisted = append(all.Messages, page.Messages...), all.Unlisted+page.Unlisted
		req.After = page.Next
		if page.Next == "" {
			return nil
		}
	}
}

// ReleaseDelayed makes the selected delayed messages due now, without consuming an attempt.
func ReleaseDelayed(ctx context.Context, nc *nats.Conn, s Selection) (wire.DelayedOpReply, error) {
	return delayedOp(ctx, nc, wire.OpDelayedRelease.Subject, s)
}

// CancelDelayed permanently deletes the selected delayed messages.
func CancelDelayed(ctx context.Context, nc *nats.Conn, s Selection) (wire.DelayedOpReply, error) {
	return delayedOp(ctx, nc, wire.OpDelayedCancel.Subject, s)
}

// delayedOp applies an operation to delayed messages. Its requests and counts are encoded like those of
// dead letters.
func delayedOp(ctx context.Context, nc *nats.Conn, subject string, s Selection) (wire.DelayedOpReply, error) {
	sum, err := s.send(ctx, nc, subject)
	return wire.DelayedOpReply{Count: sum.Count, Snapshot: sum.Snapshot}, err
}
