package signal

import (
	"cmp"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
)

// waitFlags describes a RecordWait. The values are stored on disk, as ledger.Record.Generation. 0 is a wait that peeks
// at one name.
type waitFlags uint32

const (
	flagTakes   waitFlags = 1 << iota
	flagSeveral           // the wait has other records
	// indexShift is the position of the index of the record's name, above the flags.
	indexShift = 8
)

func (f waitFlags) takes() bool { return f&flagTakes != 0 }

// position returns the position of the record's name among those of its wait, from 1.
func (f waitFlags) position() uint32 { return uint32(f>>indexShift) + 1 }

// joinKey identifies a wait.
type joinKey struct {
	execution string
	join      uint64
}

func (t *Table) joinOf(wait *ledger.Entry) joinKey {
	return joinKey{scope.ExecutionOf(wait.Queue.Name), t.Ledger.Membership(wait).Join}
}

// recordsOf returns all records of the wait to which one belongs.
func (t *Table) recordsOf(wait *ledger.Entry) []*ledger.Entry {
	if all := t.siblings[t.joinOf(wait)]; all != nil {
		return all
	}
	return []*ledger.Entry{wait}
}

func (t *Table) deleteWait(wait *ledger.Entry) {
	for _, e := range t.recordsOf(wait) {
		t.Ledger.DeleteRecord(e)
	}
}

// CheckWait returns UNSUPPORTED if the mesh cannot store w, which may be nil, before its upgrade is finalized.
func (t *Table) CheckWait(w *publish.Wait) error {
	if w == nil || len(w.Names) == 1 {
		return nil
	}
	return t.Ledger.Require(format.SignalQueues)
}

// WaitSize returns an upper bound on the bytes that Await stages for p.
func WaitSize(p *publish.Request) (size int) {
	if p.Wait == nil {
		return 0
	}
	for _, name := range p.Wait.Names {
		size += recordOverhead + len(p.Route.Queue) + len(name)
	}
	return size
}

// Await stages the wait of p, the message of a join, if it has one. p must be held in the same commit.
func (t *Table) Await(p *publish.Request) (err error) {
	if p.Wait == nil {
		return nil
	}
	wait := ledger.Record{Kind: ledger.RecordWait, Queue: p.Route.Queue, Owner: p.Message.Account()}
	if p.Wait.TimeoutMs > 0 {
		wait.Value = t.Clock.Wall + p.Wait.TimeoutMs*int64(time.Millisecond)
	}
	var flags waitFlags
	if p.Wait.Takes && t.Executions.TakesSignals(scope.ExecutionOf(p.Route.Queue)) {
		flags |= flagTakes
	}
	if len(p.Wait.Names) > 1 {
		flags |= flagSeveral
	}
	for i, name := range p.Wait.Names {
		wait.Generation = uint32(flags) | uint32(i)<<indexShift
		err = cmp.Or(err, t.Ledger.StoreRecord(wait, &message.Message{
			ID: keyOf("", name).id, Body: []byte(name), Membership: message.Membership{Join: p.Message.Membership.Consumes},
		}))
	}
	return err
}

// indexWait adds a committed RecordWait to its inbox, and starts its timeout.
func (t *Table) indexWait(e *ledger.Entry) {
	in, flags := t.inboxes[keyOfRecord(e)], waitFlags(e.Generation)
	if flags.takes() {
		in.taking.push(e, in.waitCount)
	} else {
		in.peeking.push(e, in.waitCount)
	}
	if flags&flagSeveral != 0 {
		t.siblings[t.joinOf(e)] = append(t.siblings[t.joinOf(e)], e)
	}
	if e.Due > 0 && flags.position() == 1 {
		t.timeouts.Set(e, t.Clock.Now+e.Due-t.Clock.Wall)
	}
	t.wake(in)
}

// Describe passes protocol.ExecutionStatus.Signals to done, after it has read their names.
func (t *Table) Describe(execution string, done func([]protocol.AwaitedSignal)) {
	waits := t.Ledger.RecordsOf(execution, ledger.RecordWait)
	var all []protocol.AwaitedSignal
	t.Reader.Load(t.Ledger, slices.Clone(waits[:min(len(waits), protocol.MaxStatusItems)]), func(_ int, e *ledger.Entry, m *message.Message, _ message.Meta, _ error) {
		if m == nil || e.IsLeaving() || t.inboxes[keyOfRecord(e)].valueCount > 0 {
			return
		}
		awaited := protocol.AwaitedSignal{Name: string(m.Body), Route: scope.Template(e.Queue.Name)}
		if e.Due > 0 {
			awaited.Deadline = time.Unix(0, e.Due).UTC().Truncate(time.Millisecond)
		}
		all = append(all, awaited)
	}, func() {
		slices.SortFunc(all, func(a, b protocol.AwaitedSignal) int {
			return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Route, b.Route))
		})
		done(all)
	})
}
