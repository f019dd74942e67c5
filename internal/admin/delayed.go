package admin

import (
	"context"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// DelayedMessages lists up to limit delayed messages of the queues, topics or executions in
// sources. They are grouped by source and sorted by due time within each. A limit of 0 means no
// limit.
func (c *Client) DelayedMessages(ctx context.Context, sources []Source, limit int) (protocol.DelayedPage, error) {
	all := protocol.DelayedPage{Messages: []protocol.DelayedMessage{}}
	for _, source := range orAll(sources) {
		req := protocol.DelayedListRequest{Queue: source.Queue, Topic: source.Topic, Execution: source.Execution}
		if err := appendDelayed(ctx, c, req, limit, &all); err != nil {
			return all, err
		}
	}
	return all, nil
}

// appendDelayed appends the delayed messages of one source to all, page by page. Once limit is
// reached, a source only contributes to the total.
func appendDelayed(ctx context.Context, c *Client, req protocol.DelayedListRequest, limit int, all *protocol.DelayedPage) error {
	precedingTotal := all.Total
	for {
		pageSize := nextPageSize(limit, len(all.Messages))
		req.Limit = max(pageSize, 1)
		page, err := requestPage(ctx, c.DelayedPage, req)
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

// DelayedPage returns one page of delayed messages, sorted by due time.
func (c *Client) DelayedPage(ctx context.Context, q protocol.DelayedListRequest) (protocol.DelayedPage, error) {
	return mesh.Query[protocol.DelayedPage](ctx, c.nc, protocol.SubjectDelayedList, q)
}

// ReleaseDelayed makes the selected delayed messages due now, without consuming an attempt.
func (c *Client) ReleaseDelayed(ctx context.Context, s Selection) (protocol.DelayedOpReply, error) {
	return c.delayedOp(ctx, protocol.SubjectDelayedRelease, s)
}

// CancelDelayed permanently deletes the selected delayed messages.
func (c *Client) CancelDelayed(ctx context.Context, s Selection) (protocol.DelayedOpReply, error) {
	return c.delayedOp(ctx, protocol.SubjectDelayedCancel, s)
}

// delayedOp sends one request per source and sums the replies. It stops at the first error.
func (c *Client) delayedOp(ctx context.Context, subject string, s Selection) (protocol.DelayedOpReply, error) {
	var sum protocol.DelayedOpReply
	for _, source := range orAll(s.Sources) {
		reply, err := mesh.Request[protocol.DelayedOpReply](ctx, c.nc, subject, protocol.DelayedOpRequest{
			Queue: source.Queue, Topic: source.Topic, Execution: source.Execution,
			MessageID: s.MessageID, All: s.All, Actor: s.Actor,
		})
		if err != nil {
			return sum, err
		}
		sum.Count += reply.Count
	}
	return sum, nil
}
