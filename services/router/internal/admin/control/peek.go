package control

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
)

// Peeker reads the ready messages of a shard's queues without changing them.
type Peeker struct {
	*Shard
	Ledger *ledger.Ledger
	Conn   shardenv.Conn
	// Reader loads the messages that are not in memory.
	Reader *shardhost.Reader
}

// PeekStep reads one page of the ready messages of a queue.
type PeekStep struct {
	wire.PeekRequest
	Function string      `json:"function,omitempty"` // selects the jobs that call this function
	After    ReadyCursor `json:"after,omitzero"`
	// Brief omits headers and payloads, so that nothing is read from the log.
	Brief bool `json:"brief,omitempty"`
}

// PeekResult is the reply to a PeekStep.
type PeekResult struct {
	wire.PeekPage
	Next ReadyCursor `json:"next,omitzero"` // set if a further step may find more messages
}

// ReadyCursor is the position of a ready message in delivery order. The zero value precedes all messages.
type ReadyCursor struct {
	Rank int        `json:"rank,omitempty"` // higher ranks come first
	Key  ledger.Key `json:"key,omitempty"`
}

func (c ReadyCursor) compare(other ReadyCursor) int {
	return cmp.Or(cmp.Compare(other.Rank, c.Rank), cmp.Compare(c.Key, other.Key))
}

// readyEntry is an entry with its position at the time of the scan.
type readyEntry struct {
	at    ReadyCursor
	entry *broker.Entry
}

// peek is the state of one request. Until pending is 0, only the shard's goroutine may use it.
type peek struct {
	PeekStep
	page    wire.PeekPage
	first   []readyEntry           // the first Limit+1 matches so far
	cursors map[string]ReadyCursor // of the messages in page, by ID
	last    ReadyCursor            // of the last message that was examined for page
	pending int                    // messages that are being read from the log
	remote  []brokerpool.Queue
}

// Peek returns the next ready messages of a queue in delivery order, or NOT_FOUND for an unknown queue. It reads only
// the messages that the shard holds, and returns UNSUPPORTED if the first page is empty although a remote broker has some.
func (pk *Peeker) Peek(ctx context.Context, step PeekStep) (PeekResult, error) {
	p := &peek{PeekStep: step, page: wire.PeekPage{Queue: step.Queue}, cursors: map[string]ReadyCursor{}, last: step.After}
	if err := pk.scan(ctx, p); err != nil {
		return PeekResult{}, err
	}
	if err := pk.Await(ctx, func() bool { return p.pending == 0 }); err != nil {
		return PeekResult{}, err
	}
	p.page.Messages = slices.DeleteFunc(p.page.Messages, func(m wire.ReadyMessage) bool { return m.MessageID == "" })
	if !p.page.More {
		if err := p.reportRemote(ctx); err != nil {
			return PeekResult{}, err
		}
	}
	found := len(p.page.Messages)
	err := trimToReply(&p.page, int(pk.Conn.MaxPayload()))
	result := PeekResult{PeekPage: p.page}
	if n := len(p.page.Messages); n < found {
		result.Next = p.cursors[p.page.Messages[n-1].MessageID]
	} else if p.page.More && p.page.PartialReason == "" {
		result.Next = p.last
	}
	return result, err
}

// scan examines the queue's entries in short steps, so that a large backlog does not delay deliveries. The last step
// calls begin.
func (pk *Peeker) scan(ctx context.Context, p *peek) error {
	err := shardhost.Scan(ctx, pk.Exec, pk.Ledger.EntriesOf(p.Queue, 0), func(e *broker.Entry) bool {
		pk.collect(p, e)
		return true
	})
	if err != nil {
		return err
	}
	var selected []*queue.Queue
	err = pk.Exec(ctx, func() {
		if selected = pk.selectQueues(wire.QueuesRequest{Queue: p.Queue}); len(selected) == 0 {
			return
		}
		for _, e := range pk.Stores.RemoteEntriesOf(p.Queue) {
			pk.collect(p, e)
		}
		pk.begin(p, selected[0])
	})
	if err == nil && len(selected) == 0 {
		return unknownQueues(wire.QueuesRequest{Queue: p.Queue})
	}
	return err
}

// collect adds e to p.first if it matches.
func (pk *Peeker) collect(p *peek, e *broker.Entry) {
	if !pk.isReady(e) || p.Function != "" && p.Function != pk.Stores.FunctionOf(e) {
		return
	}
	q, at := pk.Queues.Of(e), ReadyCursor{Key: e.Key}
	if q.ParkedCount() > 0 && pk.Queues.Remote.MustPark(q, e) {
		at.Rank = -1
	} else if !q.IsFIFO() {
		at.Rank = int(min(e.Priority, q.Policy.MaxPriority))
	}
	if p.After == (ReadyCursor{}) || at.compare(p.After) > 0 {
		p.first = shardhost.InsertBounded(p.first, readyEntry{at, e}, p.Limit+1, func(a, b readyEntry) int { return a.at.compare(b.at) })
	}
}

// begin describes the entries that the scan has selected, and starts reading those that are not in memory.
func (pk *Peeker) begin(p *peek, q *queue.Queue) {
	var entries []*broker.Entry
	var size int64
	for n, one := range p.first {
		size += int64(one.entry.Size)
		if p.page.More = n == p.Limit || n > 0 && !p.Brief && size > triage.MaxPageBytes; p.page.More {
			break
		}
		if p.last = one.at; pk.Stores.Entry(one.entry.Key) == one.entry && pk.isReady(one.entry) { // it may have left since its step
			entries, p.cursors[one.entry.ID.String()] = append(entries, one.entry), one.at
		}
	}
	p.page.Paused, p.page.Messages = q.IsPaused(), make([]wire.ReadyMessage, len(entries))
	p.remote = pk.storingQueues(pk.Stores.RemoteQueuesNamed(q.Name))
	for i, e := range entries {
		if p.Brief {
			p.page.Messages[i] = pk.describeBriefly(e)
			continue
		}
		meta := broker.Meta{Attempt: e.Attempt, Generation: e.Generation}
		if e.Unique {
			meta = pk.Ledger.Meta(e)
		}
		if m := pk.Stores.Of(e).Message(e); m != nil {
			p.page.Messages[i] = describe(&driver.StoredMessage{Message: m, Meta: meta})
			continue
		}
		p.pending++ // e is in the ledger, because a remote store keeps the messages of its live entries in memory
		pk.Reader.Load(pk.Ledger, entries[i:i+1], func(_ int, _ *broker.Entry, m *broker.Message, _ broker.Meta, err error) {
			switch {
			case err != nil:
				p.page.Messages[i] = wire.ReadyMessage{MessageID: e.ID.String(), Attempt: e.Attempt, Generation: e.Generation, SizeBytes: int(e.Size), ReadError: err.Error()}
			case m != nil: // otherwise the message was settled during the read
				p.page.Messages[i] = describe(&driver.StoredMessage{Message: m, Meta: meta})
			}
		}, func() { p.pending-- })
	}
}

// reportRemote marks the last page as partial if a remote broker has further ready messages.
func (p *peek) reportRemote(ctx context.Context) error {
	for i := range p.remote {
		rq := &p.remote[i]
		depth, err := rq.DepthWithTimeout(ctx)
		if err != nil {
			return err
		}
		if depth.Ready == 0 {
			continue
		}
		refusal := protocol.Errorf(protocol.CodeUnsupported, "cannot read the %d ready messages of %s inside broker %s: "+
			"use the broker's own tools, or route the queue to builtin to read later messages", depth.Ready, p.Queue, rq.Name())
		if len(p.page.Messages) == 0 && p.After == (ReadyCursor{}) {
			return refusal
		}
		p.page.More, p.page.PartialReason = true, refusal.Message
		break
	}
	return nil
}

// describeBriefly describes e without reading the log. If the body is not in memory, the publish time comes from the
// message ID and the size includes the headers.
func (s *Shard) describeBriefly(e *broker.Entry) wire.ReadyMessage {
	d := wire.ReadyMessage{
		MessageID: e.ID.String(), Function: s.Stores.FunctionOf(e), Attempt: e.Attempt, Generation: e.Generation, Priority: e.Priority,
		PublishedAt: time.Unix(e.ID.Time().UnixTime()).UTC(), SizeBytes: int(e.Size),
	}
	if m := s.Stores.Of(e).Message(e); m != nil {
		d.PublishedAt, d.SizeBytes = shardhost.TimeOf(m.PublishedAt), len(m.Body)
	}
	return d
}

func describe(stored *driver.StoredMessage) wire.ReadyMessage {
	d := brokerpool.DescribeDeadLetter(stored, true)
	return wire.ReadyMessage{
		MessageID: d.MessageID, Function: d.Function, Attempt: d.Attempts, Generation: d.Generation, PublishedAt: d.PublishedAt, SizeBytes: d.SizeBytes,
		Group: d.Group, Priority: d.Priority, Headers: d.Headers, HeadersBase64: d.HeadersBase64, Payload: d.Payload,
		UniqueKey: stored.Meta.UniqueKey().Key, ExpiresAt: shardhost.TimeOf(stored.Message.Expiry()),
	}
}

// replyOverhead exceeds the size in bytes of an encoded page without its messages.
const replyOverhead = 8 << 10

// listedOverhead exceeds the bytes that a wire.ListedMessage adds to a ready message, apart from the queue's name.
const listedOverhead = 32

// trimToReply drops the messages that do not fit into triage.MaxPageBytes or into a reply of maxBytes. It always keeps
// the first one, and truncates that message's payload if it exceeds maxBytes.
//
// Pages must be small, because admission.Budget runs many requests at once before it knows the size of their replies.
func trimToReply(page *wire.PeekPage, maxBytes int) error {
	size := replyOverhead
	for i := range page.Messages {
		m := &page.Messages[i]
		encoded, err := json.Marshal(m)
		if err != nil {
			return err
		}
		if size += len(encoded) + len(page.Queue) + listedOverhead; size <= min(maxBytes, triage.MaxPageBytes) {
			continue
		}
		if excess := size - maxBytes; i == 0 && excess > 0 { // base64 uses more than one byte for each payload byte
			m.Payload, m.Truncated = m.Payload[:max(0, len(m.Payload)-excess)], true
		}
		n := max(i, 1)
		page.Messages, page.More = page.Messages[:n], page.More || n < len(page.Messages)
		break
	}
	return nil
}
