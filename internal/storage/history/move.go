package history

import (
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
)

const (
	// MaxRecords limits the ledger entries of one item, whose removal must fit into a commit.
	MaxRecords = 2048
	// recordOverhead estimates the encoded size of a Record, excluding its queue, headers and body.
	recordOverhead = 48
	// commitBytes is an upper bound on the size of a descriptor and the deletions that accompany it.
	commitBytes = 2 * ledger.MaxMetadataSize
)

// Move collects the items of one batch, which Archive.Move then takes from the ledger.
type Move struct {
	Group
	// Release is called for each item, with its index, once the batch is on disk. It must return false if the item has
	// changed meanwhile, and is then ignored. Otherwise it must stage the deletion of the item's ledger entries, and may also
	// delete one metadata entry. All that is committed together with the descriptor.
	Release func(i int) bool
	// Done is called after the last Release, which is not called for an item that the ledger has failed to read.
	Done func()

	fill    fill
	entries []Entry
	values  []Value
	records []*ledger.Entry // of all items, in order
}

// Add adds an item whose value consists of head and the content of up to MaxRecords ledger entries. It returns false if
// the batch is full.
func (m *Move) Add(e Entry, head []byte, records ...*ledger.Entry) bool {
	size := len(head)
	for _, r := range records {
		size += int(r.Size) + len(r.Queue.Name) + recordOverhead
	}
	if !m.fill.add(&e, size) {
		return false
	}
	e.position = len(m.entries)
	m.entries, m.records = append(m.entries, e), append(m.records, records...)
	m.values = append(m.values, Value{head, make([]Record, len(records))})
	return true
}

// Move writes the items of m to disk, after the moves that are in progress. It needs IsEnabled. It repeats a write that
// fails, and the items stay in the ledger meanwhile.
func (a *Archive) Move(m *Move) {
	if a.moves = append(a.moves, m); len(a.moves) == 1 {
		a.load(m)
	}
}

func (a *Archive) load(m *Move) {
	records := make([]*Record, 0, len(m.records))
	for i := range m.values {
		for j := range m.values[i].Records {
			records = append(records, &m.values[i].Records[j])
		}
	}
	a.Load(m.records, func(i int, _ *ledger.Entry, content *message.Message, meta message.Meta, err error) {
		if *records[i] = (Record{content, meta}); err != nil {
			a.Log.Error("failed to read an entry for the history; it stays in the ledger", "queue", m.records[i].Queue.Name, "error", err)
		}
	}, func() { a.write(m) })
}

func (v *Value) isComplete() bool {
	return !slices.ContainsFunc(v.Records, func(r Record) bool { return r.Message == nil })
}

func (a *Archive) write(m *Move) {
	shard, after, hasStream := a.Ledger.Name(), a.newest, a.hasStream
	a.Loop.Spawn(func() {
		values := make([][]byte, len(m.values))
		for i := range m.values {
			if m.values[i].isComplete() {
				values[i] = m.values[i].encode()
			}
		}
		contents := pack(values)
		var parts, orphans []part
		if a.retry(shard, "failed to write history; finished executions and results stay in memory", func() (err error) {
			if !hasStream {
				err = a.stream.create(a.ctx)
			}
			if hasStream = false; err == nil { // a stream in memory ends with NATS
				parts, orphans, err = a.stream.write(a.ctx, contents, after)
			}
			return err
		}) {
			a.Loop.Post(func() { a.commit(m, parts, orphans) })
		}
	})
}

// commit stages the descriptor of m's batch, and starts the next move.
func (a *Archive) commit(m *Move, parts, orphans []part) {
	for _, p := range orphans { // first, because the next owner does not look for orphans below the batch
		a.put(newBatch(&descriptor{parts: []part{p}}), nil)
	}
	a.Ledger.Atomically(commitBytes, func() {
		released := slices.DeleteFunc(m.entries, func(e Entry) bool { return !m.values[e.position].isComplete() || !m.Release(e.position) })
		a.put(newBatch(&descriptor{Group: m.Group, parts: parts}), released)
	})
	a.moves, a.hasStream = slices.Delete(a.moves, 0, 1), true
	if len(a.moves) > 0 {
		a.load(a.moves[0])
	}
	m.Done()
}
