package ledger

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/waybill-mq/waybill/internal/jslog"
	"github.com/waybill-mq/waybill/internal/message"
	"github.com/waybill-mq/waybill/internal/pbwire"
)

// outbox holds the unfinished handovers to one destination ledger. slots[i] is the entry with
// handover number base+i, or nil if that handover is done.
type outbox struct {
	dest     string
	base     uint64 // all lower numbers are done
	slots    []*Entry
	next     uint64 // next number to consider for a batch
	inFlight bool   // only one batch is sent at a time, to preserve order
	retryAt  time.Time
	backoff  jslog.Backoff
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

// enqueueHandover adds a decided entry to its outbox. Entries must be added in order of handover
// number.
func (l *Ledger) enqueueHandover(e *Entry) {
	b := l.outbox[e.out.dest]
	if b == nil {
		b = &outbox{dest: e.out.dest}
		l.outbox[b.dest] = b
	}
	b.put(e.out.number, e)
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

// dequeueHandover removes an entry whose handover is done from its outbox.
func (l *Ledger) dequeueHandover(e *Entry) {
	b := l.outbox[e.out.dest]
	if b.at(e.out.number) != nil {
		b.slots[e.out.number-b.base] = nil
	}
	for len(b.slots) > 0 && b.slots[0] == nil {
		b.slots = b.slots[1:]
		b.base++
	}
	b.next = max(b.next, b.base)
	l.dropHandoverMeta(e)
}

func (l *Ledger) dropHandoverMeta(e *Entry) {
	if e.out != nil && e.out.meta != nil {
		e.out.meta = nil
		l.bodies.release(metaOverhead)
	}
}

// relayHandovers sends the pending handovers and returns the time of the next retry. Each
// destination receives entries in the order they were decided. Delayed messages are decided in
// order of due time, so those of a FIFO queue return in publish order.
func (l *Ledger) relayHandovers(now time.Time) (wake time.Time) {
	if l.closing {
		return wake
	}
	for _, b := range l.outbox {
		if b.inFlight {
			continue
		}
		if b.retryAt.After(now) {
			wake = earliest(wake, b.retryAt)
			continue
		}
		if items := b.nextBatch(min(maxHandoverBytes, l.store.MaxFrame())); len(items) > 0 {
			l.sendBatch(b, items)
		}
	}
	return wake
}

// nextBatch selects the next pending handovers, up to maxSize bytes and no further than
// MaxOutstanding past the oldest unfinished one. The size estimate excludes Meta, such as error
// texts, so onHandoverReply halves a batch that turns out too large.
func (b *outbox) nextBatch(maxSize int) (items []*Entry) {
	bytes := 0
	for ; b.next < b.base+min(uint64(len(b.slots)), MaxOutstanding); b.next++ {
		e := b.at(b.next)
		if e == nil || e.out.state != handoverPending {
			continue
		}
		bytes += int(e.Size) + itemOverhead
		if len(items) > 0 && bytes > maxSize || len(items) == cmp.Or(b.maxItems, maxHandoverItems) {
			break
		}
		e.out.state = handoverInFlight
		items = append(items, e)
	}
	return items
}

// sendBatch sends a batch asynchronously, after reading any uncached messages from the log.
func (l *Ledger) sendBatch(b *outbox, items []*Entry) {
	b.inFlight = true
	outgoing := l.newHandoverBatch(b, items)
	l.env.spawn(func(ctx context.Context) func() {
		answer, err := outgoing.send(ctx)
		return func() { l.onHandoverReply(b, items, answer, err) }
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

func (l *Ledger) newHandoverBatch(b *outbox, items []*Entry) *handoverBatch {
	t := &handoverBatch{fetcher: &l.fetcher, dest: b.dest, sender: l.name, watermark: b.base}
	t.items = make([]handoverItem, len(items))
	for i, e := range items {
		it := &t.items[i]
		*it = handoverItem{number: e.out.number, message: l.Message(e), meta: e.out.meta}
		if it.message == nil {
			t.requests = append(t.requests, e.messageRequest(i))
		}
		if it.meta == nil {
			t.requests = append(t.requests, e.metaRequest(i))
		}
	}
	t.ranges = l.planReads(t.requests)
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

// fill copies the content of a record into its item. Records are read in log order, so the last
// Meta, which is the decided one, wins.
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

// onHandoverReply completes the accepted handovers of a batch and schedules a retry for the rest.
func (l *Ledger) onHandoverReply(b *outbox, items []*Entry, a handoverReply, err error) {
	b.inFlight = false
	if l.closed {
		return
	}
	again := err != nil
	for _, e := range items {
		if err == nil && a.accepted(e.out.number) {
			e.out.state = handoverAccepted
			l.stageDone(e)
			continue
		}
		again = true
		e.out.state = handoverPending
		b.next = min(b.next, e.out.number)
	}
	if !again {
		b.backoff = jslog.Backoff{}
		b.maxItems = min(2*b.maxItems, maxHandoverItems)
		return
	}
	if errors.Is(err, errTooLong) && len(items) > 1 {
		b.maxItems = len(items) / 2
		return
	}
	b.retryAt = l.env.now().Add(b.backoff.Next())
	if _, corrupt := errors.AsType[*CorruptionError](err); corrupt {
		l.log.Error("failed to read message for handover", "shard", l.name, "dest", b.dest, "error", err)
	} else {
		l.log.Debug("retrying handover", "shard", l.name, "dest", b.dest, "error", err, "refusals", len(a.refusals))
	}
}

// resetHandoverBackoff retries the handovers to dest immediately. It is called when dest has a new
// owner.
func (l *Ledger) resetHandoverBackoff(dest string) {
	if b := l.outbox[dest]; b != nil {
		b.retryAt, b.backoff = time.Time{}, jslog.Backoff{}
	}
}

// batchVersion is the version of the handover wire format.
const batchVersion = 1

// handoverReply is the destination's reply to a batch.
type handoverReply struct {
	refusals map[uint64]refusal // by handover number; 0 refuses the whole batch
}

type refusal struct {
	number uint64
	code   string
	text   string
}

func (a handoverReply) accepted(number uint64) bool {
	_, all := a.refusals[0]
	_, one := a.refusals[number]
	return !all && !one
}

func encodeHandoverReply(refusals []refusal) []byte {
	b := pbwire.AppendUint(nil, 1, batchVersion)
	for _, r := range refusals {
		var start int
		b, start = pbwire.BeginNested(b, 2)
		b = pbwire.AppendUint(b, 1, r.number)
		b = pbwire.AppendString(b, 2, r.code)
		b = pbwire.AppendString(b, 3, r.text)
		b = pbwire.EndNested(b, start)
	}
	return b
}

var errMalformedReply = errors.New("ledger: malformed handover reply")

func decodeHandoverReply(raw []byte) (a handoverReply, err error) {
	a.refusals = map[uint64]refusal{}
	version := uint64(0)
	f := pbwire.NewReader(raw)
	for f.Next() {
		switch f.Num {
		case 1:
			version = f.Uint()
		case 2:
			r := decodeRefusal(&f)
			a.refusals[r.number] = r
		}
	}
	if f.Err != nil || version != batchVersion {
		return a, errMalformedReply
	}
	return a, nil
}

func decodeRefusal(f *pbwire.Reader) (r refusal) {
	w := pbwire.NewReader(f.Slice())
	for w.Next() {
		switch w.Num {
		case 1:
			r.number = w.Uint()
		case 2:
			r.code = string(w.Slice())
		case 3:
			r.text = string(w.Slice())
		}
	}
	if w.Err != nil {
		f.Fail(w.Err)
	}
	return r
}
