package admin

import (
	"context"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// DelayedMessages lists up to limit delayed messages source by source, sorted by due time within
// each source. A limit of 0 means no limit.
func DelayedMessages(ctx context.Context, nc *nats.Conn, sources []Source, limit int) (protocol.DelayedPage, error) {
	all := protocol.DelayedPage{Messages: []protocol.DelayedMessage{}}
	for _, source := range orAll(sources) {
		req := protocol.DelayedListRequest{Queue: source.Queue, Topic: source.Topic, Execution: source.Execution}
		if err := appendDelayed(ctx, nc, req, limit, &all); err != nil {
			return all, err
		}
	}
	return all, nil
}

// appendDelayed appends the delayed messages of one source to all, page by page. Once limit is
// reached, a source only contributes to the total.
func appendDelayed(ctx context.Context, nc *nats.Conn, req protocol.DelayedListRequest, limit int, all *protocol.DelayedPage) error {
	precedingTotal := all.Total
	for {
		pageSize := nextPageSize(limit, len(all.Messages))
		req.Limit = max(pageSize, 1)
		page, err := requestPage[protocol.DelayedPage](ctx, nc, protocol.SubjectDelayedList, req)
		if err != nil {
			return err
		}
		all.Total, all.UnavailableBrokers = precedingTotal+page.Total, appendUnique(all.UnavailableBrokers, page.UnavailableBrokers)
		if pageSize == 0 {
			return nil
		}
		all.Messages = append(all.Messages, page.Messages...)
		req.After = page.Next
		if page.Next == "" {
			return nil
		}
	}
}

// ApplyDelayedOp releases or cancels delayed messages, depending on subject. It sends q once per
// source, or once without a source if sources is empty, and sums the replies.
func ApplyDelayedOp(ctx context.Context, nc *nats.Conn, subject string, sources []Source, q protocol.DelayedOpRequest) (sum protocol.DelayedOpReply, err error) {
	for _, source := range orAll(sources) {
		q.Queue, q.Topic, q.Execution = source.Queue, source.Topic, source.Execution
		reply, err := mesh.Request[protocol.DelayedOpReply](ctx, nc, subject, q)
		if err != nil {
			return sum, err
		}
		sum.Count += reply.Count
	}
	return sum, nil
}
