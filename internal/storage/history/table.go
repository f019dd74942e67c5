package history

import (
	"cmp"
	"encoding/binary"
	"iter"
	"slices"
	"sort"

	"google.golang.org/protobuf/encoding/protowire"
)

// table holds entries in the order of their keys, and is searched without decoding it. It consists of a base time of 8
// bytes, the number of rows, the offset of each row, and the rows. Counts, offsets and the length of a key take 2 bytes. A row has its
// key, its state, varints for its position and its times, any labels, the offset of its Brief.Shared (or 0), and its Brief.Own. Each distinct
// Brief.Shared precedes the first row that has it. The labels and the parts of a brief have their lengths as varints.
type table []byte

const (
	tableHeaderBytes = 10
	rowNumbers       = 4
	hasLabels        = 0x80 // a bit in the state of a row
	// maxRowOverhead is an upper bound on the size of a row and its offset, excluding the key, the labels and Brief.Own.
	maxRowOverhead = 5 + 2 + 3*binary.MaxVarintLen64 + 6
	// maxSharedBytes limits the distinct values of Brief.Shared in a table.
	maxSharedBytes = 2 << 10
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
	offsets, sharedBytes := map[string]int{"": 0}, 0
	for i, e := range entries {
		if _, isKnown := offsets[e.Brief.Shared]; !isKnown && sharedBytes+len(e.Brief.Shared) <= maxSharedBytes {
			offsets[e.Brief.Shared], sharedBytes = len(t), sharedBytes+len(e.Brief.Shared)+2
			t = protowire.AppendString(t, e.Brief.Shared)
		}
		binary.LittleEndian.PutUint16(t[tableHeaderBytes+2*i:], uint16(len(t)))
		if e.Labels != "" {
			e.State |= hasLabels
		}
		t = append(append(binary.LittleEndian.AppendUint16(t, uint16(len(e.Key))), e.Key...), e.State)
		for _, n := range [rowNumbers]int64{int64(e.position), e.Ended - base, e.Ended - e.Started, e.Expires - e.Ended} {
			t = binary.AppendVarint(t, n)
		}
		offset := offsets[e.Brief.Shared]
		if e.Labels != "" {
			t = protowire.AppendString(t, e.Labels)
		}
		if t = protowire.AppendVarint(t, uint64(offset)); offset > 0 {
			t = protowire.AppendString(t, e.Brief.Own)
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

// row returns the key of row i, and its entry without the key, the labels and the brief, which saves allocations.
func (t table) row(i int) ([]byte, Entry) {
	key, e, _ := t.decode(i)
	return key, e
}

// entry returns the whole entry of row i.
func (t table) entry(i int) Entry {
	key, e, rest := t.decode(i)
	e.Key = string(key)
	if _, row := t.split(i); row[0]&hasLabels != 0 {
		labels, size := protowire.ConsumeString(rest)
		e.Labels, rest = labels, rest[max(size, 0):]
	}
	if offset, size := protowire.ConsumeVarint(rest); offset > 0 && offset < uint64(len(t)) {
		e.Brief.Shared, _ = protowire.ConsumeString(t[offset:])
		e.Brief.Own, _ = protowire.ConsumeString(rest[size:])
	}
	return e
}

// decode is like row, and also returns the bytes that start with the row's labels or brief.
func (t table) decode(i int) (key []byte, _ Entry, rest []byte) {
	key, rest = t.split(i)
	state, rest := rest[0], rest[1:]
	var numbers [rowNumbers]int64
	for j := range numbers {
		n, size := binary.Varint(rest)
		numbers[j], rest = n, rest[max(size, 0):]
	}
	ended := int64(binary.LittleEndian.Uint64(t)) + numbers[1]
	return key, Entry{State: state &^ hasLabels, position: int(numbers[0]), Ended: ended, Started: ended - numbers[2], Expires: ended + numbers[3]}, rest
}

// search returns the first row whose key is not below key, or the number of rows.
func (t table) search(key string) int {
	return sort.Search(t.len(), func(i int) bool {
		other, _ := t.split(i)
		return string(other) >= key
	})
}

// rows iterates over the results of row.
func (t table) rows() iter.Seq2[[]byte, Entry] {
	return func(yield func([]byte, Entry) bool) {
		for i, n := 0, t.len(); i < n && yield(t.row(i)); {
			i++
		}
	}
}

func (t table) entries() []Entry {
	all := make([]Entry, t.len())
	for i := range all {
		all[i] = t.entry(i)
	}
	return all
}
