package history

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sort"

	"github.com/waybill-mq/waybill/internal/storage/pbwire"
)

// KeyPrefix starts the metadata key of every descriptor.
const KeyPrefix = "history/"

// Group is what all items of a batch have in common.
type Group struct {
	Application string
	// Queue is the queue of results. It is empty for executions.
	Queue string
	// Owner is the message.PublisherHash of the user who is charged.
	Owner uint32
}

// Entry is the part of an item that stays in memory. Times are in Unix milliseconds.
type Entry struct {
	// Key is the id of an execution, or the 16 bytes of a message id.
	Key string
	// State is a number below 8 by which a Page can select.
	State                   uint8
	Started, Ended, Expires int64

	position int // of its value in the batch, or noValue
}

// noValue is the position of a pruned execution whose id must stay taken for a while.
const noValue = -1

// part identifies one message of a batch. The checksum also tells it from a message that has got the same sequence after
// the stream was lost.
type part struct{ seq, sum, size uint64 }

// descriptor is the content of a batch's metadata entry:
//
//	message Descriptor { string application = 1; string queue = 2; uint32 owner = 3; repeated uint64 parts = 4; bytes table = 5; }
//
// Each part takes three numbers. The table is the last field, and a tombstone has none.
type descriptor struct {
	Group

	parts []part
	table table
}

func (d *descriptor) key() string {
	return fmt.Sprintf("%s%d-%x", KeyPrefix, d.parts[0].seq, d.parts[0].sum)
}

func (d *descriptor) encode() []byte {
	numbers := make([]uint64, 0, 3*len(d.parts))
	for _, p := range d.parts {
		numbers = append(numbers, p.seq, p.sum, p.size)
	}
	b := pbwire.AppendString(nil, 1, d.Application)
	b = pbwire.AppendString(b, 2, d.Queue)
	b = pbwire.AppendUint(b, 3, uint64(d.Owner))
	b = pbwire.AppendVarints(b, 4, numbers)
	return pbwire.AppendString(b, 5, d.table)
}

var errInvalidDescriptor = errors.New("invalid descriptor of a history batch")

// decodeDescriptor returns a descriptor whose table aliases b.
func decodeDescriptor(b []byte) (d descriptor, _ error) {
	var numbers []uint64
	f := pbwire.NewReader(b)
	for f.Next() {
		switch f.Num {
		case 1:
			d.Application = string(f.Slice())
		case 2:
			d.Queue = string(f.Slice())
		case 3:
			d.Owner = f.Uint32()
		case 4:
			numbers = f.Uints(numbers)
		case 5:
			d.table = f.Slice()
		}
	}
	for ; len(numbers) >= 3; numbers = numbers[3:] {
		d.parts = append(d.parts, part{numbers[0], numbers[1], numbers[2]})
	}
	if f.Err != nil || len(d.parts) == 0 || !bytes.HasSuffix(b, d.table) || !d.table.isValid() {
		return descriptor{}, cmp.Or(f.Err, errInvalidDescriptor)
	}
	return d, nil
}

// table holds entries in the order of their keys, and is searched without decoding it. It consists of a base time of 8
// bytes, the number of rows, the offset of each row, and the rows. Counts, offsets and the length of a key take 2 bytes. A row has its
// key, its state, and varints for its position and its times.
type table []byte

const (
	tableHeaderBytes = 10
	rowNumbers       = 4
	// maxRowOverhead is an upper bound on the size of a row and its offset, excluding the key.
	maxRowOverhead = 5 + 2 + 3*binary.MaxVarintLen64
)

// newTable sorts and encodes entries, which must fit into 64 KiB.
func newTable(entries []Entry) table {
	if len(entries) == 0 {
		return nil
	}
	slices.SortFunc(entries, func(a, b Entry) int { return cmp.Compare(a.Key, b.Key) })
	base := entries[0].Ended
	t := binary.LittleEndian.AppendUint64(nil, uint64(base))
	t = binary.LittleEndian.AppendUint16(t, uint16(len(entries)))
	t = append(t, make([]byte, 2*len(entries))...)
	for i, e := range entries {
		binary.LittleEndian.PutUint16(t[tableHeaderBytes+2*i:], uint16(len(t)))
		t = append(append(binary.LittleEndian.AppendUint16(t, uint16(len(e.Key))), e.Key...), e.State)
		for _, n := range [rowNumbers]int64{int64(e.position), e.Ended - base, e.Ended - e.Started, e.Expires - e.Ended} {
			t = binary.AppendVarint(t, n)
		}
	}
	return t
}

func (t table) uint16At(offset int) int { return int(binary.LittleEndian.Uint16(t[offset:])) }

// isValid reports whether the other methods stay within t.
func (t table) isValid() bool {
	if len(t) < tableHeaderBytes || len(t) < tableHeaderBytes+2*t.len() {
		return len(t) == 0
	}
	for i := range t.len() {
		if at := t.uint16At(tableHeaderBytes + 2*i); at+2 > len(t) || at+2+t.uint16At(at) >= len(t) {
			return false
		}
	}
	return true
}

func (t table) len() int {
	if len(t) == 0 {
		return 0
	}
	return t.uint16At(tableHeaderBytes - 2)
}

// split returns the key of row i, and the bytes that follow it.
func (t table) split(i int) (key, rest []byte) {
	at := t.uint16At(tableHeaderBytes+2*i) + 2
	end := at + t.uint16At(at-2)
	return t[at:end], t[end:]
}

// row returns the key of row i, and its entry without the key, which saves an allocation.
func (t table) row(i int) ([]byte, Entry) {
	key, rest := t.split(i)
	state, rest := rest[0], rest[1:]
	var numbers [rowNumbers]int64
	for j := range numbers {
		n, size := binary.Varint(rest)
		numbers[j], rest = n, rest[max(size, 0):]
	}
	ended := int64(binary.LittleEndian.Uint64(t)) + numbers[1]
	return key, Entry{State: state, position: int(numbers[0]), Ended: ended, Started: ended - numbers[2], Expires: ended + numbers[3]}
}

// search returns the first row whose key is not below key, or the number of rows.
func (t table) search(key string) int {
	return sort.Search(t.len(), func(i int) bool {
		other, _ := t.split(i)
		return string(other) >= key
	})
}

// from iterates over the rows from i on, like row.
func (t table) from(i int) iter.Seq2[[]byte, Entry] {
	return func(yield func([]byte, Entry) bool) {
		for n := t.len(); i < n && yield(t.row(i)); {
			i++
		}
	}
}

func (t table) entries() []Entry {
	all := make([]Entry, 0, t.len())
	for key, e := range t.from(0) {
		e.Key = string(key)
		all = append(all, e)
	}
	return all
}
