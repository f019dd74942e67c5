package signal

import (
	"cmp"
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// inbox holds the signals and waits that one execution has for one name. If it has both, it has an alarm in
// Table.matches or is loading.
type inbox struct {
	valueCount, waitCount   int  // including uncommitted records
	values, peeking, taking fifo // committed records
	isLoading               bool
}

// fifo holds records, oldest first. It drops those that have left the ledger lazily.
type fifo []*ledger.Entry

// push adds e. live is an upper bound on the number of records that have not left.
func (f *fifo) push(e *ledger.Entry, live int) {
	if len(*f) > 2*live {
		*f = slices.DeleteFunc(*f, (*ledger.Entry).IsLeaving)
	}
	*f = append(*f, e)
}

// first returns the oldest record, or nil.
func (f *fifo) first() *ledger.Entry {
	for ; len(*f) > 0; (*f)[0], *f = nil, (*f)[1:] {
		if !(*f)[0].IsLeaving() {
			return (*f)[0]
		}
	}
	return nil
}

// nextWait returns the wait that gets the oldest signal, or nil. Every wait that peeks precedes the one that takes it.
func (in *inbox) nextWait() *ledger.Entry { return cmp.Or(in.peeking.first(), in.taking.first()) }

func (t *Table) countInInbox(k key, values, waits int) {
	in := t.inboxes[k]
	if in == nil {
		in = new(inbox)
		t.inboxes[k] = in
	}
	if in.valueCount, in.waitCount = in.valueCount+values, in.waitCount+waits; in.valueCount+in.waitCount == 0 {
		delete(t.inboxes, k)
		t.matches.Remove(in)
	}
}

// wake makes the next Tick match the signals and waits of an inbox.
func (t *Table) wake(in *inbox) {
	if in.valueCount > 0 && in.waitCount > 0 {
		t.matches.Set(in, t.Clock.Now)
	}
}

// Tick finishes the waits whose signal has arrived or whose timeout has passed.
func (t *Table) Tick() {
	for steps := 0; steps < maxStepsPerTick; steps++ {
		if in, ok := t.matches.TakeDue(t.Clock.Now); ok {
			steps += t.match(in)
		} else if wait, ok := t.timeouts.TakeDue(t.Clock.Now); ok {
			t.timeOut(wait)
		} else {
			return
		}
	}
}

// NextDeadline returns when Tick must run next.
func (t *Table) NextDeadline() int64 { return min(t.matches.Next(), t.timeouts.Next()) }

// match passes the oldest signal of an inbox to its waits, and returns how many it has finished without a read from the log.
func (t *Table) match(in *inbox) int {
	value := in.values.first()
	if value == nil || in.nextWait() == nil || in.isLoading {
		return 0
	}
	if m := t.Ledger.Message(value); m != nil {
		return t.deliver(in, value, m)
	}
	in.isLoading = true
	t.Reader.LoadOne(t.Ledger, value, func(m *message.Message, _ *message.Meta) {
		in.isLoading = false
		t.deliver(in, value, m)
	})
	return 0
}

// deliver finishes a batch of waits with value, and returns their number. m is its content, or nil if that could not be read.
func (t *Table) deliver(in *inbox, value *ledger.Entry, m *message.Message) (n int) {
	for ; n < maxStepsPerTick && !value.IsLeaving(); n++ {
		wait := in.nextWait()
		if wait == nil {
			break
		}
		if m == nil || t.Ledger.Backlog() > maxBacklog || t.hasOlderSignal(wait, value) || !t.hasRoom(wait, m) || !t.finish(wait, value, m) {
			t.matches.Set(in, t.Clock.Now+retryDelay)
			return n
		}
	}
	t.wake(in)
	return n
}

// hasOlderSignal reports whether another name of a wait has a signal that precedes value.
func (t *Table) hasOlderSignal(wait, value *ledger.Entry) bool {
	return slices.ContainsFunc(t.recordsOf(wait), func(e *ledger.Entry) bool {
		other := t.inboxes[keyOfRecord(e)].values.first()
		return other != nil && other.Key < value.Key
	})
}

// hasRoom reports whether a result with the value m may replace a wait. It needs less memory, and no more storage if it
// is small or the wait takes the signal. The only wait for a name needs no room either, because its execution frees more.
func (t *Table) hasRoom(wait *ledger.Entry, m *message.Message) bool {
	growth, x := int64(len(m.Body))-int64(wait.Size), t.runs[scope.ExecutionOf(wait.Queue.Name)]
	switch {
	case growth <= 0, waitFlags(wait.Generation).takes(), t.inboxes[keyOfRecord(wait)].waitCount == 1:
		return true
	case t.Clock.Now < x.refusedUntil:
		return false
	case t.Quotas.CheckRecord(m.Publisher, growth) == nil && t.Executions.AdmitRecords(wait.Queue.Name, wire.Usage{Storage: growth}) == nil:
		return true
	default:
		x.refusedUntil = t.Clock.Now + retryDelay
		return false
	}
}

// finish replaces a wait with a result that holds value, whose content is m, and reports whether that was staged.
func (t *Table) finish(wait, value *ledger.Entry, m *message.Message) bool {
	var err error
	flags := waitFlags(wait.Generation)
	t.Ledger.Atomically(2*recordOverhead+len(wait.Queue.Name)+len(value.Queue.Name)+len(m.Body), func() {
		result := ledger.Record{Kind: ledger.RecordResult, Queue: wait.Queue.Name, Owner: wait.Publisher(), Value: value.Due, Generation: flags.position()}
		if err = t.Ledger.StoreRecord(result, &message.Message{ID: wait.ID, Body: m.Body, Membership: t.Ledger.Membership(wait)}); err != nil {
			return
		}
		t.deleteWait(wait)
		if s := t.signals[keyOfRecord(value).withID(value.Due)]; flags.takes() {
			t.Ledger.DeleteRecord(value)
		} else if s.counted && s.record != nil {
			err = t.rewrite(s, s.digest, s.flags|wasRead)
		}
	})
	if err != nil {
		t.Log.Error("failed to finish the wait for a signal", "queue", wait.Queue.Name, "error", err)
	}
	return err == nil
}

// timeOut finishes a wait without a result. A signal that has been accepted comes first, unless an older wait takes it.
func (t *Table) timeOut(wait *ledger.Entry) {
	if slices.ContainsFunc(t.recordsOf(wait), func(e *ledger.Entry) bool { return t.inboxes[keyOfRecord(e)].valueCount > 0 }) {
		t.timeouts.Set(wait, t.Clock.Now+retryDelay)
		return
	}
	t.Ledger.Atomically(recordOverhead, func() { t.deleteWait(wait) })
	t.Ledger.Flush()
}
