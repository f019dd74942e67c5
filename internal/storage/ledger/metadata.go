package ledger

import (
	"bytes"
	"cmp"
	"iter"
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/packed"
)

// metadataTable holds the key-value pairs that the service that owns the ledger stores in it. A router has one for each
// execution that has ended recently.
type metadataTable struct {
	entries packed.Map[metadataEntry]
	writes  []metadataWrite // oldest first; up to half are of entries that were replaced or deleted
	serial  uint64          // of the newest write
}

type metadataEntry struct {
	owner  uint32
	at     *frame
	serial uint64
}

type metadataWrite struct {
	seq, serial uint64
	id          packed.ID
}

// get returns the value and the owner of a key, or nil and 0.
func (t *metadataTable) get(key string) (value []byte, owner uint32) {
	id := packed.IDOf(key)
	n := t.entries.Get(id)
	if n == nil {
		return nil, 0
	}
	_, value = t.entries.Content(id)
	return value, n.owner
}

// put applies r, a record of the newest frame. A record without a value deletes its key.
func (t *metadataTable) put(r *record, at *frame) {
	id := packed.IDOf(r.name)
	if old := t.entries.Get(id); old != nil {
		old.at.unpin()
		t.entries.Delete(id)
	}
	if r.value != nil {
		at.pins++
		t.serial++
		t.entries.Put(r.name, r.value, metadataEntry{r.owner, at, t.serial})
		t.writes = append(t.writes, metadataWrite{at.seq, t.serial, id})
	}
	if len(t.writes) > 2*t.entries.Len() {
		t.writes = slices.Clone(slices.DeleteFunc(t.writes, t.isStale))
	}
}

func (t *metadataTable) isStale(w metadataWrite) bool {
	n := t.entries.Get(w.id)
	return n == nil || n.serial != w.serial
}

// record returns a record that restores an entry.
func (t *metadataTable) record(id packed.ID) record {
	key, value := t.entries.Content(id)
	return record{kind: KindMetadata, name: string(key), value: bytes.Clone(value), owner: t.entries.Get(id).owner}
}

// all iterates over the records of all entries, in no particular order.
func (t *metadataTable) all() iter.Seq[record] {
	return func(yield func(record) bool) {
		for id := range t.entries.All() {
			if !yield(t.record(id)) {
				return
			}
		}
	}
}

// values iterates over the keys and values, in no particular order.
func (t *metadataTable) values() iter.Seq2[string, []byte] {
	return func(yield func(string, []byte) bool) {
		for id := range t.entries.All() {
			if key, value := t.entries.Content(id); !yield(string(key), value) {
				return
			}
		}
	}
}

// storedIn returns the entries that pin a frame.
func (t *metadataTable) storedIn(at *frame) (ids []packed.ID) {
	i, _ := slices.BinarySearchFunc(t.writes, at.seq, func(w metadataWrite, seq uint64) int { return cmp.Compare(w.seq, seq) })
	for ; i < len(t.writes) && t.writes[i].seq == at.seq; i++ {
		if !t.isStale(t.writes[i]) {
			ids = append(ids, t.writes[i].id)
		}
	}
	return ids
}
