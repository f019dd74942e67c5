package retry

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	defaultLimit = 50
	maxLimit     = 1000
	// maxReadBytes limits the payload bytes that one list request reads from a shard. Payloads are
	// loaded even though the list omits them.
	maxReadBytes = 4 << 20
)

// cursor is a position in a list ordered by due time and id.
type cursor struct {
	Due int64              `json:"due"`
	ID  protocol.MessageID `json:"id"`
}

func cursorOf(e *ledger.Entry) cursor { return cursor{e.Due, e.ID} }

func (m cursor) compare(other cursor) int {
	return cmp.Or(cmp.Compare(m.Due, other.Due), bytes.Compare(m.ID[:], other.ID[:]))
}

func (m cursor) String() string { return fmt.Sprintf("%d.%s", m.Due, m.ID) }

// parseCursor parses the result of cursor.String. The empty string is the start of the list.
func parseCursor(s string) (m cursor, err error) {
	if s == "" {
		return m, nil
	}
	due, id, _ := strings.Cut(s, ".")
	_, err = fmt.Sscan(due, &m.Due)
	if err == nil {
		m.ID, err = uuid.Parse(id)
	}
	if err != nil {
		return m, protocol.Errorf(protocol.CodeInvalidArgs, "invalid after %.64q: this pagination cursor must be the next field of the previous page, or omitted", s)
	}
	return m, nil
}

// listRequest requests one shard's first delayed messages after a cursor.
type listRequest struct {
	Queue     string `json:"queue,omitempty"`
	Topic     string `json:"topic,omitempty"`
	Execution string `json:"execution,omitempty"`
	Function  string `json:"function,omitempty"`
	After     cursor `json:"after"`
	Limit     int    `json:"limit"`
}

// listReply is the reply to a listRequest. More is true if further messages follow.
type listReply struct {
	Messages []listItem `json:"messages"`
	Total    int64      `json:"total"`
	More     bool       `json:"more,omitempty"`
}

// listItem is a delayed message with its exact position in the list order.
type listItem struct {
	Cursor  cursor              `json:"cursor"`
	Message wire.DelayedMessage `json:"message"`
}

var listRPC = shardhost.Request[*delayQueue, listRequest, listReply]{Verb: "list", Handle: handleList}

// handleList finds the first matching messages and reads their details from the log.
func handleList(ctx context.Context, shard *shardhost.Shard[*delayQueue], q listRequest) (listReply, error) {
	q.Limit = min(max(q.Limit, 1), maxLimit)
	for {
		scan := &listScan{listRequest: q}
		if err := scan.run(ctx, shard); err != nil {
			return listReply{}, err
		}
		reply, err := shardhost.Await(ctx, shard, scan.read)
		if err != nil || len(reply.Messages) > 0 || !reply.More { // otherwise all selected messages have left the shard
			return reply, err
		}
	}
}

// listScan selects the messages of one page. It sorts only that page, because the shard may hold very many messages.
type listScan struct {
	listRequest
	first []positionedEntry // the first Limit+1 matches so far
	total int64
}

// positionedEntry is an entry with its position at the time of the scan. A release changes the entry's due time.
type positionedEntry struct {
	at    cursor
	entry *ledger.Entry
}

// run examines the shard's entries in short steps, so that a large backlog does not delay releases.
func (sc *listScan) run(ctx context.Context, shard *shardhost.Shard[*delayQueue]) error {
	l, err := shardhost.Query(ctx, shard, (*delayQueue).Ledger)
	if err != nil {
		return err
	}
	return shardhost.Scan(ctx, shard.Exec, shardhost.EntriesInScope(l, sc.Queue, sc.Execution), sc.collect)
}

func (sc *listScan) collect(e *ledger.Entry) bool {
	if e.IsLeaving() || !shardhost.MatchesScope(e.Queue.Name, sc.Queue, sc.Topic, sc.Execution) {
		return true
	}
	sc.total++
	if cursorOf(e).compare(sc.After) > 0 && (sc.Function == "" || sc.Function == e.Function()) {
		sc.first = shardhost.InsertBounded(sc.first, positionedEntry{cursorOf(e), e}, sc.Limit+1, func(a, b positionedEntry) int { return a.at.compare(b.at) })
	}
	return true
}

// read loads and describes the selected messages that are still in the shard.
func (sc *listScan) read(s *delayQueue, respond func(listReply)) {
	reply := listReply{Total: sc.total, More: len(sc.first) > sc.Limit}
	var first []*ledger.Entry
	size := 0
	for _, one := range sc.first[:min(len(sc.first), sc.Limit)] {
		if one.entry.IsLeaving() {
			continue
		}
		if size += int(one.entry.Size); size > maxReadBytes && len(first) > 0 {
			reply.More = true
			break
		}
		first = append(first, one.entry)
	}
	items := make([]listItem, len(first))
	for i, e := range first {
		items[i].Cursor = cursorOf(e) // a release during the read changes e
	}
	s.Load(s.ledger, first, func(i int, e *ledger.Entry, m *message.Message, meta message.Meta, err error) {
		if m != nil || err != nil {
			items[i].Message = describe(e, m, meta, err)
		}
	}, func() {
		items = slices.DeleteFunc(items, func(item listItem) bool { return item.Message.MessageID == "" })
		reply.Messages = shardhost.TrimToPage(items)
		reply.More = reply.More || len(reply.Messages) < len(items)
		respond(reply)
	})
}

// describe returns a message as it appears in a list. An unreadable message is listed with the read
// error, so that it does not fail the whole page.
func describe(e *ledger.Entry, m *message.Message, meta message.Meta, err error) wire.DelayedMessage {
	if err != nil {
		m = &message.Message{ID: e.ID}
		meta.Error = "failed to read message from the log: " + err.Error()
	}
	meta.Queue, meta.Attempt, meta.Generation, meta.Due, meta.FirstFailure = e.Queue.Name, e.Attempt, e.Generation, e.Due, e.Failures().FirstFailure
	return shardhost.DescribeDelayed(m, &meta)
}

// list returns one page of delayed messages from all shards, ordered by due time and id.
func (s *Service) list(ctx context.Context, q wire.DelayedListRequest) (wire.DelayedPage, error) {
	page := wire.DelayedPage{Messages: []wire.DelayedMessage{}}
	if q.Limit < 0 || q.Limit > maxLimit {
		return page, protocol.Errorf(protocol.CodeInvalidArgs, "invalid limit %d: must be between 0 and %d", q.Limit, maxLimit)
	}
	after, err := parseCursor(q.After)
	if err != nil {
		return page, err
	}
	limit := cmp.Or(q.Limit, defaultLimit)
	request := listRequest{Queue: q.Queue, Topic: q.Topic, Execution: q.Execution, Function: q.Function, After: after, Limit: limit}
	rows, err := shardhost.Broadcast(ctx, s.host, listRPC, request)
	if err != nil {
		return page, err
	}
	paused, missing, err := s.listPaused(ctx, request)
	if err != nil {
		return page, err
	}
	remote, err := s.queryRemote(ctx, wire.VerbDelayedCount, wire.QueuesRequest{Queue: q.Queue, Topic: q.Topic, Execution: q.Execution})
	if err != nil {
		return page, err
	}
	page.Total, page.UnavailableBrokers = remote.Count, slices.Compact(slices.Sorted(slices.Values(append(remote.UnavailableBrokers, missing...))))
	rows = append(rows, paused...)
	for _, row := range rows {
		page.Total += row.Total
	}
	merge(&page, rows, limit)
	if page.Next == "" {
		page.Unlisted = remote.Count
	}
	return page, nil
}

// merge merges the shards' sorted replies into page. It stops when the page is full, or after the
// last message of a truncated reply, because that shard's omitted messages might come next.
func merge(page *wire.DelayedPage, rows []listReply, limit int) {
	var all []listItem
	for _, row := range rows {
		all = append(all, row.Messages...)
	}
	slices.SortStableFunc(all, func(a, b listItem) int { return a.Cursor.compare(b.Cursor) })
	items, more := shardhost.TrimToPage(all[:min(len(all), limit)]), false
	for _, row := range rows {
		more = more || row.More
		if row.More && len(row.Messages) > 0 {
			last := row.Messages[len(row.Messages)-1].Cursor
			items = slices.DeleteFunc(items, func(item listItem) bool { return item.Cursor.compare(last) > 0 })
		}
	}
	for _, item := range items {
		page.Messages = append(page.Messages, item.Message)
	}
	if len(items) > 0 && (more || len(items) < len(all)) {
		page.Next = items[len(items)-1].Cursor.String()
	}
}
