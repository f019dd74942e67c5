package control

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/placement/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Peeker reads the ready messages of a shard's queues without changing them.
type Peeker struct {
	*Shard
	// MaxPayload returns the maximum size of a NATS message in bytes.
	MaxPayload func() int64
	Ledger     *ledger.Ledger
	// Reader loads the messages that are not in memory.
	Reader *shardhost.Reader
}

// peek is the state of one request. Until pending is 0, only the shard's goroutine may use it.
type peek struct {
	page    wire.PeekPage
	exists  bool
	pending int // messages that are being read from the log
	remote  []remoteQueue
}

// Peek returns the first ready messages of a queue in delivery order, or NOT_FOUND for an unknown queue.
func (pk *Peeker) Peek(ctx context.Context, r wire.PeekRequest) (wire.PeekPage, error) {
	p := &peek{page: wire.PeekPage{Queue: r.Queue, Messages: []wire.ReadyMessage{}}}
	err := pk.Exec(ctx, func() { pk.begin(p, r.Limit) })
	if err == nil {
		err = pk.Await(ctx, func() bool { return p.pending == 0 })
	}
	if err != nil {
		return wire.PeekPage{}, err
	}
	if !p.exists {
		return p.page, unknownQueues(wire.QueuesRequest{Queue: r.Queue})
	}
	p.page.Messages = slices.DeleteFunc(p.page.Messages, func(m wire.ReadyMessage) bool { return m.MessageID == "" })
	for i := 0; i < len(p.remote) && !p.page.More; i++ {
		if err := pk.appendFromBroker(ctx, &p.remote[i], r.Limit, &p.page); err != nil {
			return p.page, err
		}
	}
	err = trimToReply(&p.page, int(pk.MaxPayload()))
	return p.page, err
}

// begin selects the messages that the shard holds, and starts reading those that are not in memory.
func (pk *Peeker) begin(p *peek, limit int) {
	selected := pk.selectQueues(wire.QueuesRequest{Queue: p.page.Queue})
	if p.exists = len(selected) > 0; !p.exists {
		return
	}
	q := selected[0]
	entries := pk.firstReady(q, limit+1)
	for n, size := 0, int64(0); n < len(entries); n++ {
		if size += int64(entries[n].Size); n == limit || n > 0 && size > pk.MaxPayload() {
			entries, p.page.More = entries[:n], true
		}
	}
	p.page.Paused, p.page.Messages = q.IsPaused(), make([]wire.ReadyMessage, len(entries))
	p.remote = pk.storingQueues(func(name string) bool { return name == q.Name })
	for i, e := range entries {
		meta := broker.Meta{Attempt: e.Attempt, Generation: e.Generation}
		if e.Unique {
			meta = pk.Ledger.Meta(e)
		}
		if m := pk.Stores.Of(e).Message(e); m != nil {
			p.page.Messages[i] = describe(&driver.StoredMessage{Message: m, Meta: meta})
			continue
		}
		if stores.IsRemote(e) {
			continue // it cannot be read from the log
		}
		p.pending++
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

// firstReady returns the first n ready entries of q in delivery order.
func (pk *Peeker) firstReady(q *queue.Queue, n int) []*broker.Entry {
	migrating := q.ParkedCount() > 0
	rank := func(e *broker.Entry) int {
		switch {
		case migrating && pk.Queues.MustPark(q, e):
			return -1
		case q.IsFIFO():
			return 0
		default:
			return int(min(e.Priority, q.Policy.MaxPriority))
		}
	}
	order := func(a, b *broker.Entry) int { return cmp.Or(cmp.Compare(rank(b), rank(a)), cmp.Compare(a.Key, b.Key)) }
	first := make([]*broker.Entry, 0, n+1)
	for e := range pk.Stores.EntriesOf(q.Name) {
		if len(first) == n && order(e, first[n-1]) > 0 || !pk.isReady(e) {
			continue
		}
		i, _ := slices.BinarySearchFunc(first, e, order)
		first = slices.Insert(first, i, e)
		first = first[:min(len(first), n)]
	}
	return first
}

// appendFromBroker adds the ready messages inside a broker to page, or the reason why it cannot.
func (pk *Peeker) appendFromBroker(ctx context.Context, rq *remoteQueue, limit int, page *wire.PeekPage) error {
	depth, err := rq.DepthWithTimeout(ctx)
	if err != nil || depth.Ready == 0 {
		return err
	}
	wanted := limit - len(page.Messages)
	if page.More = true; wanted == 0 {
		return nil
	}
	if reason := obstacle(rq, depth.Ready, rq.Capabilities().Peek != driver.ReadyNever); reason != "" {
		page.PartialReason = fmt.Sprintf("cannot read the %d ready messages inside broker %s: %s", depth.Ready, rq.Name(), reason)
		return nil
	}
	_, err = pk.whileIdle(ctx, rq, false, func() (int64, error) {
		found, err := rq.BrowseReady(ctx, rq.QueueName, wanted+1)
		page.More = len(found) > wanted
		for i := range found[:min(len(found), wanted)] {
			page.Messages = append(page.Messages, describe(&found[i]))
		}
		return 0, err
	})
	return err
}

func describe(stored *driver.StoredMessage) wire.ReadyMessage {
	d := brokerpool.DescribeDeadLetter(stored, true)
	return wire.ReadyMessage{
		MessageID: d.MessageID, Attempt: d.Attempts, Generation: d.Generation, PublishedAt: d.PublishedAt, SizeBytes: d.SizeBytes,
		Group: d.Group, Priority: d.Priority, Headers: d.Headers, HeadersBase64: d.HeadersBase64, Payload: d.Payload,
		UniqueKey: stored.Meta.UniqueKey().Key, ExpiresAt: shardhost.TimeOf(stored.Message.Expiry()),
	}
}

// replyOverhead exceeds the size in bytes of an encoded page without its messages.
const replyOverhead = 8 << 10

// trimToReply drops the messages that do not fit into a reply of maxBytes. If even the first one is too
// large, it truncates that message's payload.
func trimToReply(page *wire.PeekPage, maxBytes int) error {
	remaining := maxBytes - replyOverhead
	for i := range page.Messages {
		m := &page.Messages[i]
		encoded, err := json.Marshal(m)
		if err != nil {
			return err
		}
		if remaining -= len(encoded) + 1; remaining >= 0 {
			continue
		}
		if i == 0 { // base64 uses more than one byte for each payload byte
			m.Payload, m.Truncated = m.Payload[:max(0, len(m.Payload)+remaining)], true
		}
		n := max(i, 1)
		page.Messages, page.More = page.Messages[:n], page.More || n < len(page.Messages)
		break
	}
	return nil
}
