// Package packed provides a map for hundreds of thousands of long-lived entries with string keys.
//
// The garbage collector follows each pointer of an ordinary map in hash order, which costs a cache miss per pointer in
// every collection. A Map copies keys and data into large chunks instead, and needs no pointer per entry.
package packed

import (
	"encoding/binary"
	"hash/maphash"
	"iter"
	"slices"
)

const (
	chunkSize  = 32 << 10 // bytes; only a chunk with one record can be larger
	headerSize = 8        // the two lengths at the start of a record
)

// ID is a 128-bit hash that stands for a key in all maps of a process. Its seeds are random, so no client can provoke
// a collision.
type ID [2]uint64

var seeds = [2]maphash.Seed{maphash.MakeSeed(), maphash.MakeSeed()}

// IDOf returns the ID of a key.
func IDOf(key string) ID { return ID{maphash.String(seeds[0], key), maphash.String(seeds[1], key)} }

func idOfBytes(key []byte) ID { return ID{maphash.Bytes(seeds[0], key), maphash.Bytes(seeds[1], key)} }

// Map stores a value and a byte string for each key. V should point only to objects that many values share. The zero
// value is empty. A Map is not safe for concurrent use.
type Map[V any] struct {
	index  map[ID]uint32 // positions in slots
	slots  []slot[V]
	chunks map[uint64]*chunk
	// New records are appended to the first of these chunks. Those that have outlived a chunk are appended to the
	// second, so that they are not moved again with each generation of short-lived ones.
	tails [2]uint64
	last  uint64 // the number of the newest chunk
}

type slot[V any] struct {
	value V
	id    ID
	at    location
}

type location struct {
	chunk  uint64
	offset int
}

// chunk holds records, which consist of the lengths of a key and its data, followed by both. Written bytes never change.
type chunk struct {
	records []byte
	live    int // bytes
}

// read returns the content and size of the record at an offset.
func (c *chunk) read(offset int) (key, data []byte, size int) {
	b := c.records[offset:]
	middle := headerSize + int(binary.LittleEndian.Uint32(b))
	end := middle + int(binary.LittleEndian.Uint32(b[4:]))
	return b[headerSize:middle:middle], b[middle:end:end], end
}

// Len returns the number of entries.
func (m *Map[V]) Len() int { return len(m.slots) }

// Get returns the value of an entry, or nil. The pointer is valid until the next Put or Delete.
func (m *Map[V]) Get(id ID) *V {
	if i, ok := m.index[id]; ok {
		return &m.slots[i].value
	}
	return nil
}

// Content returns the key and the data of an entry, or nil for both. The caller must not modify them, and should copy
// what it keeps, because they refer to a whole chunk.
func (m *Map[V]) Content(id ID) (key, data []byte) {
	if i, ok := m.index[id]; ok {
		at := m.slots[i].at
		key, data, _ = m.chunks[at.chunk].read(at.offset)
	}
	return key, data
}

// All iterates over the entries in no particular order. The map may change meanwhile, like an ordinary one.
func (m *Map[V]) All() iter.Seq2[ID, *V] {
	return func(yield func(ID, *V) bool) {
		for id, i := range m.index {
			if !yield(id, &m.slots[i].value) {
				return
			}
		}
	}
}

// Put adds or replaces an entry. It copies key and data.
func (m *Map[V]) Put(key string, data []byte, value V) {
	if m.index == nil {
		m.index, m.chunks = map[ID]uint32{}, map[uint64]*chunk{}
	}
	id := IDOf(key)
	m.Delete(id)
	previous := m.tails[0]
	m.index[id] = uint32(len(m.slots))
	m.slots = append(m.slots, slot[V]{value, id, m.write(&m.tails[0], []byte(key), data)})
	m.reclaim(previous)
}

// Delete removes an entry, if it exists.
func (m *Map[V]) Delete(id ID) {
	i, ok := m.index[id]
	if !ok {
		return
	}
	at, n := m.slots[i].at, len(m.slots)-1
	m.slots[i] = m.slots[n]
	m.index[m.slots[i].id] = i
	delete(m.index, id)
	if m.slots = slices.Delete(m.slots, n, n+1); n < cap(m.slots)/4 {
		m.slots = slices.Clone(m.slots)
	}
	c := m.chunks[at.chunk]
	_, _, size := c.read(at.offset)
	c.live -= size
	m.reclaim(at.chunk)
}

// write appends a record to the chunk *tail, which it first replaces if it is full.
func (m *Map[V]) write(tail *uint64, key, data []byte) location {
	c := m.chunks[*tail]
	if c == nil || len(c.records)+headerSize+len(key)+len(data) > chunkSize {
		isBusy := c != nil // a small map does not allocate a whole chunk
		if c = new(chunk); isBusy {
			c.records = make([]byte, 0, chunkSize)
		}
		m.last++
		*tail, m.chunks[m.last] = m.last, c
	}
	offset := len(c.records)
	c.records = binary.LittleEndian.AppendUint32(c.records, uint32(len(key)))
	c.records = binary.LittleEndian.AppendUint32(c.records, uint32(len(data)))
	c.records = append(append(c.records, key...), data...)
	c.live += len(c.records) - offset
	return location{*tail, offset}
}

// reclaim deletes a sealed chunk of which less than half is live, after moving those records.
func (m *Map[V]) reclaim(number uint64) {
	c := m.chunks[number]
	if c == nil || slices.Contains(m.tails[:], number) || 2*c.live >= len(c.records) {
		return
	}
	delete(m.chunks, number)
	previous := m.tails[1]
	for offset := 0; offset < len(c.records); {
		key, data, size := c.read(offset)
		if i, ok := m.index[idOfBytes(key)]; ok && m.slots[i].at == (location{number, offset}) {
			m.slots[i].at = m.write(&m.tails[1], key, data)
		}
		offset += size
	}
	m.reclaim(previous)
}
