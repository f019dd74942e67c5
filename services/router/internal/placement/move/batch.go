package move

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Limits of one batch. maxBatch also limits the messages that a crash can duplicate in each queue.
const (
	maxBatch      = 256
	maxBatchBytes = 8 << 20
	// maxScanned is the number of ledger entries among which a batch is selected.
	maxScanned = 1024
)

// batch is a set of ready or delayed messages that are written together. Only the shard's goroutine uses it
// until done is closed.
type batch struct {
	*queueMove
	source string
	items  []*item
	open   int           // items without a result
	done   chan struct{} // closed when all items have a result; nil if there are none

	moved       int64
	err         error // the first failure
	waiting     bool  // the shard holds messages of the source that are not part of the batch
	needsTarget bool  // the batch cannot start until inspectTarget has run
}

// item is a message on its way to a remote target. Its entry is not in its queue meanwhile.
type item struct {
	entry    *broker.Entry
	key      ledger.Key
	message  *broker.Message
	meta     broker.Meta
	finished bool
}

// moveBatch moves the next messages that the shard holds from a source. waiting reports that it holds more.
func (m *queueMove) moveBatch(ctx context.Context, source string) (moved int64, waiting bool, err error) {
	b := &batch{queueMove: m, source: source}
	limit := min(m.remaining(), maxBatch)
	defer func(began time.Time) {
		if err != nil {
			m.backOffIfSlow(time.Since(began), err)
		}
	}(time.Now())
	var end func(uncertain bool)
	var needsTarget bool // a copy, because the shard's goroutine changes b once it has read the messages
	err = m.exec(ctx, func() error {
		b.start(limit)
		if b.done != nil || b.moved > 0 {
			end = m.Accounts.BeginAdminOp(m.name)
		}
		needsTarget = b.needsTarget
		return nil
	})
	switch {
	case err != nil:
		return 0, false, err
	case needsTarget:
		return 0, true, m.inspectTarget(ctx)
	case end == nil:
		return 0, b.waiting, b.err
	case b.done != nil:
		select {
		case <-b.done:
		case <-m.Handle.Done(): // a closed store reports no results
		case <-time.After(confirmTimeout):
		}
	}
	err = m.commit(ctx, func() error {
		b.fail(protocol.Errorf(protocol.CodeUnavailable, "broker %s has not confirmed the messages for %s within %v", m.request.To, m.name, confirmTimeout))
		end(false)
		return nil
	})
	if err != nil { // the shard has closed
		return 0, false, protocol.Errorf(protocol.CodeTimeout, "the result of a batch is unknown: %s", protocol.AsError(err).Message)
	}
	return b.moved, true, b.err
}

// start selects at most limit messages and begins to write them to the target or the ledger.
func (b *batch) start(limit int) {
	if b.err = b.check(); b.err != nil {
		return
	}
	// On the target, a blocked group would keep its segment from draining and could fill the prefetch window. Its
	// redriven dead letter could then be out of reach on either broker.
	b.keep = b.keep || b.ordered && b.Blocks.HasAny(b.name)
	entries := b.sourceEntries()
	b.waiting = len(entries) > 0
	if !b.waiting || b.queue.Hold() != queue.HoldNone || b.ordered && b.Segments.IsChecking(b.queue) {
		return
	}
	toLedger := b.keep || b.target == builtin.Name
	if delayed := slices.DeleteFunc(slices.Clone(entries), func(e *broker.Entry) bool { return !b.isDelayed(e) }); len(delayed) > 0 && !toLedger {
		b.transfer(b.choose(delayed, limit, false), 0)
		return
	}
	if entries = b.choose(entries, limit, b.queue.IsFIFO() && !toLedger); len(entries) == 0 {
		return
	}
	to := b.target
	if toLedger {
		to = builtin.Name
	}
	switch tag, ok := b.reserve(entries[0], to); {
	case !ok:
	case toLedger:
		b.transfer(entries, tag)
	default:
		b.claim(entries)
	}
}

// isDelayed reports whether e waits for its due time without holding a position in a FIFO group. Such a message
// belongs in the mesh, because not every broker can delay each message until its own time.
func (m *queueMove) isDelayed(e *broker.Entry) bool {
	return queue.StateOf(e) == queue.StatePaused && !m.queue.IsFIFO()
}

// sourceEntries returns the next entries that the shard holds from the source, oldest first.
func (b *batch) sourceEntries() (entries []*broker.Entry) {
	if b.source == builtin.Name {
		return b.ledgerEntries()
	}
	if r := b.Stores.Active(b.source); r != nil {
		entries = r.Store.EntriesOf(b.name)
	}
	b.sort(entries)
	return entries
}

func (m *queueMove) sort(entries []*broker.Entry) {
	slices.SortFunc(entries, func(a, b *broker.Entry) int {
		return cmp.Or(m.Segments.Compare(m.queue, a, b), cmp.Compare(a.Key, b.Key))
	})
}

// ledgerEntries returns the next ledger entries to move. It ignores those that arrived after the session had
// begun, such as scheduled messages, so that the move ends.
func (m *queueMove) ledgerEntries() (entries []*broker.Entry) {
	s := m.session
	if s.keys == nil {
		all := slices.DeleteFunc(slices.Collect(m.Stores.EntriesOf(m.name)), stores.IsRemote)
		m.sort(all)
		s.keys = make([]ledger.Key, len(all))
		for i, e := range all {
			s.keys[i] = e.Key
		}
	}
	scanned := 0
	for ; scanned < len(s.keys) && len(entries) < maxScanned; scanned++ {
		e := m.Stores.Entry(s.keys[scanned])
		switch {
		case e == nil, e.Decided, m.isDelayed(e), m.queue.BlocksGroup(e), queue.StateOf(e) == queue.StateOrphaned, queue.StateOf(e) == queue.StateJoining:
		case e.Unique && queue.StateOf(e) == queue.StatePaused && queue.IsScheduled(e): // it has no position yet
		case e.Unique, queue.StateOf(e) == queue.StateUnreadable: // a remote broker cannot hold a unique key
			m.keep = m.keep || m.ordered // later messages must not overtake it
		default:
			entries = append(entries, e)
		}
	}
	s.keys = s.keys[scanned-len(entries):]
	for i, e := range entries {
		s.keys[i] = e.Key
	}
	if m.keep {
		return nil
	}
	return entries
}

// choose returns at most limit of entries that can be moved now without overtaking another one. With onePerGroup,
// it takes only the first message of each FIFO group, so that a repetition of the batch cannot reorder a group.
func (m *queueMove) choose(entries []*broker.Entry, limit int, onePerGroup bool) (chosen []*broker.Entry) {
	closed, size := map[uint64]bool{}, 0
	for _, e := range entries {
		var group uint64
		if m.queue.IsFIFO() {
			group = m.queue.GroupID(e)
		}
		state := queue.StateOf(e)
		switch {
		case len(chosen) >= limit || size >= maxBatchBytes:
			return chosen
		case m.ordered && closed[group]:
		case state != queue.StateReady && state != queue.StateLoading && state != queue.StatePrefetched && state != queue.StatePaused:
			closed[group] = true
		case len(chosen) > 0 && m.Segments.Compare(m.queue, chosen[0], e) != 0:
			return chosen
		default:
			chosen, size, closed[group] = append(chosen, e), size+int(e.Size), onePerGroup
		}
	}
	return chosen
}

// reserve returns the segment tag with which copies of first and its successors keep their position on the broker
// to. It returns false if they cannot be written now.
func (b *batch) reserve(first *broker.Entry, to string) (tag ledger.Key, ok bool) {
	if !b.ordered {
		return 0, true
	}
	tag, ok = b.Segments.Precede(b.queue, first, to, b.emptyAt >= 0 && b.emptyAt == b.publishes())
	b.needsTarget, b.emptyAt = !ok, -1
	return tag, ok && !b.Segments.HasUncommitted()
}

// publishes returns the number of the queue's publishes, or -1 if one is in progress.
func (m *queueMove) publishes() int64 {
	if m.queue.Staged() > 0 {
		return -1
	}
	return int64(m.Queues.Counters(m.name)[ledger.Published])
}

// transfer starts moving remote entries into the ledger.
func (b *batch) transfer(entries []*broker.Entry, tag ledger.Key) {
	var size int64
	for _, e := range entries {
		size += int64(e.Size)
	}
	n, err := 0, b.Admission.CheckImport(b.name, int64(len(entries)), size)
	if err == nil {
		n, err = b.Transferrer.Start(b.queue, entries, tag)
	}
	if b.moved = int64(n); err != nil {
		b.err = retryable(protocol.Errorf(protocol.CodeOf(err), "failed to move messages of %s into the mesh; they stay on their broker: %v", b.name, err))
	}
}

// claim takes entries out of their queue, reads their messages and then writes them.
func (b *batch) claim(entries []*broker.Entry) {
	b.open, b.done = len(entries), make(chan struct{})
	for _, e := range entries {
		b.Backlog.Unlink(e)
		b.queue.MarkOutstanding(e)
		queue.MarkSettled(e)
		store := b.Stores.Of(e)
		b.items = append(b.items, &item{entry: e, key: e.Key, message: store.Message(e), meta: store.Meta(e)})
	}
	if b.source != builtin.Name {
		b.write()
		return
	}
	b.Exports.BeginExport(entries, b.Stores.Active(b.target), func() { b.load(entries) })
}

func (b *batch) load(entries []*broker.Entry) {
	b.Reader.Load(b.Ledger, entries, func(i int, e *broker.Entry, m *broker.Message, meta broker.Meta, err error) {
		if b.items[i].message, b.items[i].meta = m, meta; m == nil {
			b.fail(protocol.Errorf(protocol.CodeInternal, "failed to read message %s of %s: %v", e.ID, b.name, err))
		}
	}, func() {
		if b.open > 0 {
			b.write()
		}
	})
}

// write passes the messages to the target. A publish may have arrived while they were read, so it repeats the checks.
func (b *batch) write() {
	if err := b.check(); err != nil {
		b.fail(err)
		return
	}
	tag, ok := b.reserve(b.items[0].entry, b.target)
	if !ok {
		b.fail(nil)
		return
	}
	target := b.Stores.Active(b.target)
	for i, it := range b.items {
		err := target.Store.Import(b.Exports.Stamp(it.entry, broker.Import{
			Message: it.message, Meta: it.meta, Copy: b.copyNumberOf(it), Segment: tag, Done: func(err error) { b.finish(it, err == nil, err) },
		}))
		if err != nil {
			for _, unwritten := range b.items[i:] {
				b.finish(unwritten, false, refusal(b.name, it.message.ID, err))
			}
			return
		}
	}
}

// refusal describes the error with which a target has refused a message.
func refusal(name string, id protocol.MessageID, err error) error {
	e := protocol.AsError(err)
	if e.Code == protocol.CodeUnavailable {
		return err
	}
	return protocol.Errorf(e.Code, "message %s of %s cannot be moved, and stays on its broker: %s", id, name, e.Message)
}

// copyNumberOf returns the broker.Import.Copy of an item.
func (b *batch) copyNumberOf(it *item) uint32 {
	if r := b.Stores.RemoteOf(it.entry); r != nil {
		id, _ := r.Store.CopyID(it.entry)
		return copyNumber(fmt.Sprintf("%s %d", b.source, id.Copy))
	}
	return copyNumber(fmt.Sprintf("%s %d", b.request.Task, it.key))
}

// copyNumber derives a broker.Import.Copy from a text that identifies a message's copy on its source. A repeated
// write has the same number, so the target drops it. A message that returns to a broker has a new one.
func copyNumber(origin string) uint32 {
	sum := sha256.Sum256([]byte(origin))
	return broker.MinImportCopy + binary.BigEndian.Uint32(sum[:])%(1<<30)
}

// fail returns the messages that have no result yet to their queue.
func (b *batch) fail(err error) {
	for _, it := range b.items {
		b.finish(it, false, err)
	}
}

// finish removes a message from its source if the target has stored it, and otherwise returns it to its queue.
func (b *batch) finish(it *item, stored bool, err error) {
	if it.finished {
		return
	}
	it.finished, b.err = true, cmp.Or(b.err, err)
	e := it.entry
	switch r := b.Stores.RemoteOf(e); {
	case b.Stores.Entry(it.key) != e: // the source has requeued the message and will deliver it again
	case !stored:
		b.Shard.Returned(e)
	case r != nil:
		r.Store.Transfer(e, func(settle func()) bool { settle(); return true })
		b.moved++
	default:
		b.Stores.Builtin.Settle(e, ledger.Moved)
		b.Queues.CountWith(e, ledger.HandoversSent)
		b.Queues.CountWith(e, ledger.HandoversReceived)
		b.queue.MarkFinished(e)
		b.moved++
	}
	b.Exports.EndExport(e)
	b.open--
	if b.open == 0 {
		close(b.done)
	}
}
