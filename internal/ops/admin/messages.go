package admin

import (
	"context"
	"encoding/json"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// MessagePage returns one page of a message list. It returns NOT_FOUND if the selected queue, topic or execution does
// not exist.
func MessagePage(ctx context.Context, nc *nats.Conn, q wire.MessagesRequest) (wire.MessagesPage, error) {
	source := Source{q.Queue, q.Topic, q.Execution}
	page, err := requestPage(ctx, nc, wire.OpMessages, q)
	if err == nil && source != (Source{}) && q.After+page.Next == "" && len(page.Messages)+len(page.Incomplete) == 0 {
		return page, CheckExists(ctx, nc, source)
	}
	return page, withSuggestions(ctx, nc, err, source)
}

// Messages joins the pages of a message list, up to q.Limit messages. A limit of 0 means no limit.
func Messages(ctx context.Context, nc *nats.Conn, q wire.MessagesRequest) (wire.MessagesPage, error) {
	all := wire.MessagesPage{Messages: []wire.ListedMessage{}}
	for limit := q.Limit; ; q.After = all.Next {
		q.Limit = nextPageSize(limit, len(all.Messages))
		page, err := MessagePage(ctx, nc, q)
		all.Messages, all.Next, all.Incomplete = append(all.Messages, page.Messages...), page.Next, appendUnique(all.Incomplete, page.Incomplete)
		if err != nil || all.Next == "" || limit > 0 && len(all.Messages) >= limit {
			return all, err
		}
	}
}

// MessageReport is the form of a message's status in the HTTP API and the CLI.
type MessageReport struct {
	protocol.MessageStatus

	// ResultJSON repeats Result, without base64, if that is valid JSON.
	ResultJSON json.RawMessage `json:"result_json,omitempty"`
}

// ReportOf returns the report for s.
func ReportOf(s *protocol.MessageStatus) MessageReport {
	r := MessageReport{MessageStatus: *s}
	if json.Valid(s.Result) {
		r.ResultJSON = s.Result
	}
	return r
}
