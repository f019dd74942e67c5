package control

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// maxListedError limits the error of a listed message, in bytes.
const maxListedError = 1024

// list returns one page of messages from the service that holds the requested state.
func (c *Coordinator) list(ctx context.Context, r wire.MessagesRequest) (page wire.MessagesPage, err error) {
	if err := c.checkList(&r); err != nil {
		return page, err
	}
	r.Limit = cmp.Or(r.Limit, wire.DefaultMessagesLimit)
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	switch r.State {
	case wire.StateReady:
		page, err = c.listReady(ctx, &r)
	case wire.StateRunning:
		page, err = c.listRunning(ctx, &r)
	case wire.StateDelayed:
		page, err = c.listDelayed(ctx, &r)
	case wire.StateDead:
		page, err = c.listDead(ctx, &r)
	default:
		err = protocol.Errorf(protocol.CodeInvalidArgs, "invalid state %.64q: must be ready, running, delayed or dead", r.State)
	}
	if page.Messages == nil {
		page.Messages = []wire.ListedMessage{}
	}
	return page, err
}

func selectorOf(r *wire.MessagesRequest) wire.QueuesRequest {
	return wire.QueuesRequest{Queue: r.Queue, Topic: r.Topic, Execution: r.Execution}
}

func (c *Coordinator) checkList(r *wire.MessagesRequest) (err error) {
	switch {
	case r.Limit < 0 || r.Limit > wire.MaxMessagesLimit:
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid limit %d: must be between 1 and %d", r.Limit, wire.MaxMessagesLimit)
	case r.State == wire.StateReady && r.Queue == "":
		return protocol.Errorf(protocol.CodeInvalidArgs, "ready messages are listed by queue: select one queue (see `waybill queue ls`)")
	case r.Payloads && r.State != wire.StateReady, r.Load && r.State != wire.StateRunning:
		return protocol.Errorf(protocol.CodeInvalidArgs, "payloads requires the state ready, and load the state running: omit it")
	case r.Function != "":
		err = scope.CheckFunction(r.Function)
	}
	if err == nil && r.Queue+r.Topic+r.Execution != "" {
		err = checkSelector(selectorOf(r))
	}
	return err
}

func (c *Coordinator) listReady(ctx context.Context, r *wire.MessagesRequest) (page wire.MessagesPage, err error) {
	step := PeekStep{Queue: r.Queue, Limit: r.Limit, Function: r.Function, Brief: !r.Payloads}
	if err := decodeCursor(r.After, &step.After); err != nil {
		return page, err
	}
	results, err := send[PeekResult](ctx, c, selectorOf(r), VerbPeek, step)
	result := &results[0]
	for _, m := range result.Messages {
		page.Messages = append(page.Messages, wire.ListedMessage{ReadyMessage: m, Queue: r.Queue, State: wire.StateReady})
	}
	switch {
	case result.Next != ReadyCursor{}:
		page.Next = encodeCursor(result.Next)
	case result.PartialReason != "":
		page.Incomplete = []string{result.PartialReason}
	}
	return page, err
}

// listRunning merges the pages of the shards. It stops after the last message of a shard that has more.
func (c *Coordinator) listRunning(ctx context.Context, r *wire.MessagesRequest) (page wire.MessagesPage, err error) {
	step := RunningStep{Request: *r}
	if err := decodeCursor(r.After, &step.After); err != nil {
		return page, err
	}
	parts, err := send[wire.MessagesPage](ctx, c, selectorOf(r), VerbRunning, step)
	if err != nil {
		return page, err
	}
	position := func(m *wire.ListedMessage) RunningCursor {
		id, _ := uuid.Parse(m.MessageID) // the shard has formatted it
		return RunningCursor{m.StartedAt.UnixNano(), id, m.Queue}
	}
	var all []wire.ListedMessage
	load := workerLoads{}
	for _, part := range parts {
		all, page.Incomplete = append(all, part.Messages...), append(page.Incomplete, part.Incomplete...)
		for _, l := range part.Load {
			load.add(l)
		}
	}
	slices.SortFunc(all, func(a, b wire.ListedMessage) int { return position(&a).compare(position(&b)) })
	page.Messages, page.Load = shardhost.TrimToPage(all[:min(len(all), r.Limit)]), load.sorted()
	more := len(page.Messages) < len(all)
	for _, part := range parts {
		if part.Next != "" {
			last := position(&part.Messages[len(part.Messages)-1])
			page.Messages, more = slices.DeleteFunc(page.Messages, func(m wire.ListedMessage) bool { return position(&m).compare(last) > 0 }), true
		}
	}
	if more {
		page.Next = encodeCursor(position(&page.Messages[len(page.Messages)-1]))
	}
	return page, nil
}

func (c *Coordinator) listDelayed(ctx context.Context, r *wire.MessagesRequest) (wire.MessagesPage, error) {
	found, err := mesh.Call(ctx, c.Conn, wire.OpDelayedList, wire.DelayedListRequest{
		Queue: r.Queue, Topic: r.Topic, Execution: r.Execution, Function: r.Function, After: r.After, Limit: r.Limit,
	})
	page := wire.MessagesPage{Next: found.Next, Incomplete: found.UnavailableBrokers}
	if found.Unlisted > 0 {
		refusal := found.UnlistedError()
		if r.Queue != "" && r.After == "" && len(found.Messages) == 0 {
			return page, refusal
		}
		page.Incomplete = append(page.Incomplete, refusal.Message)
	}
	for _, m := range found.Messages {
		page.Messages = append(page.Messages, wire.ListedMessage{
			MessageID: m.MessageID, Function: m.Function, Attempt: m.Attempt, Generation: m.Generation, PublishedAt: m.PublishedAt, SizeBytes: m.SizeBytes,
			Queue: m.Queue, State: wire.StateDelayed, Due: m.Due, Error: message.Truncate(m.Error, maxListedError), LastFailure: m.LastFailure,
		})
	}
	return page, err
}

func (c *Coordinator) listDead(ctx context.Context, r *wire.MessagesRequest) (page wire.MessagesPage, err error) {
	q := wire.DLQSearchRequest{Selector: wire.DLQSelector{Queue: r.Queue, Topic: r.Topic, Execution: r.Execution}, After: r.After, Limit: r.Limit}
	if r.Function != "" {
		path := "metadata.headers." + strings.ToLower(protocol.HeaderFunction)
		if q.Selector.Filter, err = json.Marshal(map[string]map[string]string{path: {"$eq": r.Function}}); err != nil {
			return page, err
		}
	}
	found, err := mesh.Call(ctx, c.Conn, wire.OpDLQSearch, q)
	page.Next, page.Incomplete = found.Next, found.UnavailableBrokers
	for _, l := range found.DeadLetters {
		page.Messages = append(page.Messages, wire.ListedMessage{
			MessageID: l.MessageID, Function: l.Function, Attempt: l.Attempts, Generation: l.Generation, PublishedAt: l.PublishedAt, SizeBytes: l.SizeBytes, Priority: l.Priority,
			Queue: l.Queue, State: wire.StateDead, Reason: l.Reason, Error: message.Truncate(l.Error, maxListedError), LastFailure: l.LastFailure,
		})
	}
	return page, err
}

func encodeCursor[C ReadyCursor | RunningCursor](cursor C) string {
	raw, _ := json.Marshal(cursor) //nolint:errchkjson // numbers, strings and IDs always encode
	return base64.RawURLEncoding.EncodeToString(raw)
}

// decodeCursor reverses encodeCursor. It leaves cursor unchanged if text is empty.
func decodeCursor[C ReadyCursor | RunningCursor](text string, cursor *C) error {
	if text == "" {
		return nil
	}
	raw, err := base64.RawURLEncoding.DecodeString(text)
	if err != nil || json.Unmarshal(raw, cursor) != nil || encodeCursor(*cursor) != text {
		return triage.InvalidCursorError(text)
	}
	return nil
}
