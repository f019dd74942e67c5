package ledger

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/cenkalti/backoff/v5"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/storage/pbwire"
)

// relay performs handovers, which are numbered message transfers to other ledgers. An entry (a
// message in one queue) is decided once the start of its handover is committed. The relay sends
// decided entries to their destinations and queues the removal of each accepted entry for the next
// commit.
type relay struct {
	name    string // This is the name of the sending ledger.
	state   *state
	stage   *stage
	env     env
	store   store
	fetcher *fetcher
	bodies  *BodyCache
	log     *slog.Logger

	outboxes []*outbox // a slice, so that the simulation is deterministic
	byDest   map[string]*outbox
}

// outbox holds the unfinished handovers to one destination ledger. slots[i] is the entry with
// handover number base+i, or nil if that handover is done.
type outbox struct {
	dest     string
	base     uint64 // all lower numbers are done
	slots    []*Entry
	next     uint64 // next number to consider for a batch
	inFlight bool   // only one batch is sent at a time, to preserve order
	retryAt  time.Time
	backoff  backoff.BackOff
	maxItems int // items per batch; 0 means maxHandoverItems
}

// handoverState is the progress of an outgoing handover.
type handoverState uint8

const (
	handoverPending handoverState = iota
	handoverInFlight
	handoverAccepted // committed by the destination
)

const (
	maxHandoverBytes = 1 << 20 // per batch
	maxHandoverItems = 4096    // per batch
	// itemOverhead is the approximate size of a batch item, excluding headers and body.
	itemOverhead = 256
)

// resume enqueues the handovers that the previous owner left unfinished.
func (r *relay) resume() {
	var decided []*Entry
	for e := range r.state.entries.all() {
		if e.Decided {
			decided = append(decided, e)
		}
	}
	slices.SortFunc(decided, func(a, b *Entry) int { return cmp.Compare(a.handover().number, b.handover().number) })
	for _, e := range decided {
		r.enqueue(e)
	}
}

// keepMeta keeps the delivery state (Meta) of a decided entry in memory if the cache has free
// space.
func (r *relay) keepMeta(e *Entry, meta *message.Meta) {
	if r.bodies.reserve(metaOverhead) {
		e.handover().meta = meta
	}
}

// enqueue adds a decided entry to its outbox. Entries must be added in order of handover
// number.
func (r *relay) enqueue(e *Entry) {
	b := r.byDest[e.handover().dest]
	if b == nil {
		b = &outbox{dest: e.handover().dest, backoff: r.store.NewBackoff()}
		r.byDest[b.dest], r.outboxes = b, append(r.outboxes, b)
	}
	b.put(e.handover().number, e)
}

func (b *outbox) put(number uint64, e *Entry) {
	if len(b.slots) == 0 {
		b.base, b.next = number, number
	}
	for b.base+uint64(len(b.slots)) <= number {
		b.slots = append(b.slots, nil)
	}
	b.slots[number-b.base] = e
}

func (b *outbox) at(number uint64) *Entry {
	if i := number - b.base; number >= b.base && i < uint64(len(b.slots)) {
		return b.slots[i]
	}
	return nil
}

// dequeue removes an entry whose handover is done from its outbox.
func (r *relay) dequeue(e *Entry) {
	h := e.handover()
	b := r.byDest[h.dest]
	if b.at(h.number) != nil {
		b.slots[h.number-b.base] = nil
	}
	for len(b.slots) > 0 && b.slots[0] == nil {
		b.slots = b.slots[1:]
		b.base++
	}
	b.next = max(b.next, b.base)
	r.dropMeta(e)
}

func (r *relay) dropMeta(e *Entry) {
	if h := e.handover(); h != nil && h.meta != nil {
		h.meta = nil
		r.bodies.release(metaOverhead)
	}
}

// sendDue sends the pending handovers and returns the time of the next retry. Each destination
// receives entries in the order in which their handovers started. The retry service starts the
// handovers of delayed messages in order of due time, so the messages of a FIFO queue return to
// that queue in publish order.
func (r *relay) sendDue(now time.Time) (wake time.Time) {
	for _, b := range r.outboxes {
		if b.inFlight {
			continue
		}
		if b.retryAt.After(now) {
			wake = earliest(wake, b.retryAt)
			continue
		}
		if items := b.nextBatch(min(maxHandoverBytes, r.store.MaxFrame())); len(items) > 0 {
			r.sendBatch(b, items)
		}
	}
	return wake
}

// nextBatch selects the next pending handovers, up to maxSize bytes and no further than
// MaxOutstanding past the oldest unfinished one. The size estimate excludes Meta, such as error
// texts, so onReply halves a batch that turns out too large.
func (b *outbox) nextBatch(maxSize int) (items []*Entry) {
	bytes := 0
	for ; b.next < b.base+min(uint64(len(b.slots)), MaxOutstanding); b.next++ {
		e := b.at(b.next)
		if e == nil || e.handover().state != handoverPending {
			continue
		}
		bytes += int(e.Size) + itemOverhead
		if len(items) > 0 && bytes > maxSize || len(items) == cmp.Or(b.maxItems, maxHandoverItems) {
			break
		}
		e.handover().state = handoverInFlight
		items = append(items, e)
	}
	return items
}

// sendBatch sends a batch asynchronously, after reading any uncached messages from the log.
func (r *relay) sendBatch(b *outbox, items []*Entry) {
	b.inFlight = true
	outgoing := r.newBatch(b, items)
	r.env.spawn(func(ctx context.Context) func() {
		answer, err := outgoing.send(ctx)
		return func() { r.onReply(b, items, answer, err) }
	})
}

// handoverBatch is an outgoing batch of handovers.
type handoverBatch struct {
	fetcher   *fetcher
	dest      string
	sender    string
	watermark uint64
	items     []handoverItem
	requests  []readRequest
	ranges    []readRange
}

type handoverItem struct {
	number  uint64
	message *message.Message
	meta    *message.Meta
	rawBody []byte // encoded message; used if message is nil
	rawMeta []byte // encoded Meta; used if meta is nil
}

func (r *relay) newBatch(b *outbox, items []*Entry) *handoverBatch {
	t := &handoverBatch{fetcher: r.fetcher, dest: b.dest, sender: r.name, watermark: b.base}
	t.items = make([]handoverItem, len(items))
	for i, e := range items {
		it := &t.items[i]
		*it = handoverItem{number: e.handover().number, message: e.cachedMessage(), meta: e.handover().meta}
		if it.message == nil {
			t.requests = append(t.requests, e.messageRequest(i))
		}
		if it.meta == nil {
			t.requests = append(t.requests, e.metaRequest(i))
		}
	}
	t.ranges = r.state.planReads(t.requests)
	return t
}

func (t *handoverBatch) send(ctx context.Context) (handoverReply, error) {
	var failed error
	if len(t.requests) > 0 {
		t.fetcher.fetch(ctx, t.requests, t.ranges, t.fill, func(_ readRequest, err error) { failed = err })
	}
	if failed != nil {
		return handoverReply{}, failed
	}
	reply, err := t.fetcher.store.sendHandover(ctx, t.dest, t.encode())
	if err != nil {
		return handoverReply{}, err
	}
	return decodeHandoverReply(reply)
}

// fill copies the content of a record into its item. Records are read in log order, so the item
// keeps the last Meta, which is the one stored at the start of the handover.
func (t *handoverBatch) fill(w readRequest, c content) error {
	it := &t.items[w.entry]
	if it.message == nil && c.message != nil {
		it.rawBody = append([]byte(nil), c.message...)
	}
	if it.meta == nil && c.meta != nil {
		it.rawMeta = append([]byte(nil), c.meta...)
	}
	return nil
}

func (t *handoverBatch) encode() []byte {
	b := pbwire.AppendUint(make([]byte, 0, t.length()), 1, batchVersion)
	b = pbwire.AppendString(b, 2, t.sender)
	b = pbwire.AppendUint(b, 3, t.watermark)
	for i := range t.items {
		it := &t.items[i]
		var start int
		b, start = pbwire.BeginNested(b, 4)
		b = pbwire.AppendUint(b, 1, it.number)
		if it.message != nil {
			b = message.Append(b, it.message)
		} else {
			b = pbwire.AppendPresent(b, 2, it.rawBody)
		}
		if it.meta != nil {
			b = message.AppendMeta(b, 3, it.meta)
		} else {
			b = pbwire.AppendPresent(b, 3, it.rawMeta)
		}
		b = pbwire.EndNested(b, start)
	}
	return b
}

// length estimates the encoded size of the batch.
func (t *handoverBatch) length() int {
	n := acceptBytes
	for i := range t.items {
		it := &t.items[i]
		n += 2*acceptBytes + len(it.rawBody) + len(it.rawMeta)
		if it.message != nil {
			n += int(it.message.Size())
		}
	}
	return n
}

// onReply completes the accepted handovers of a batch and schedules a retry for the rest.
func (r *relay) onReply(b *outbox, items []*Entry, a handoverReply, err error) {
	b.inFlight = false
	again := err != nil
	for _, e := range items {
		if err == nil && a.accepted(e.handover().number) {
			e.handover().state = handoverAccepted
			r.stage.addDone(e)
			continue
		}
		again = true
		e.handover().state = handoverPending
		b.next = min(b.next, e.handover().number)
	}
	if !again {
		b.backoff.Reset()
		b.maxItems = min(2*b.maxItems, maxHandoverItems)
		return
	}
	if errors.Is(err, errTooLong) && len(items) > 1 {
		b.maxItems = len(items) / 2
		return
	}
	b.retryAt = r.env.now().Add(b.backoff.NextBackOff())
	if _, corrupt := errors.AsType[*CorruptionError](err); corrupt {
		r.log.Error("failed to read message for transfer to another shard", "dest", b.dest, "error", err)
	} else {
		r.log.Debug("retrying message transfer to another shard", "dest", b.dest, "error", err, "refusals", len(a.refusals))
	}
}

// resetBackoff retries the handovers to dest immediately. It is called when dest has a new
// owner.
func (r *relay) resetBackoff(dest string) {
	if b := r.byDest[dest]; b != nil {
		b.retryAt = time.Time{}
		b.backoff.Reset()
	}
}
