package history

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"os"
	"slices"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/layout"
)

// Resharder distributes the history of a mesh among new shards, without NATS. Call AddPart for each message of the stream,
// AddDescriptor for each descriptor, and then Finish. It drops orphans, tombstones and expired items.
type Resharder struct {
	// Scratch is an empty file, which receives the old parts.
	Scratch *os.File
	// Target returns the new shard of an item.
	Target func(g Group, key string) string
	// Write receives the messages of the new stream, in order.
	Write func(jslog.Message) error
	// PutMetadata receives the descriptors of a new shard.
	PutMetadata func(shard string, owner uint32, key string, value []byte)

	offsets map[part]int64 // in Scratch
	size    int64
	groups  map[Group][]descriptor
	lastSeq uint64
}

// AddPart stores a message of the old stream.
func (r *Resharder) AddPart(m *jslog.Message) error {
	if r.offsets == nil {
		r.offsets = make(map[part]int64)
	}
	r.offsets[partOf(m.Seq, m.Data)] = r.size
	_, err := r.Scratch.WriteAt(m.Data, r.size)
	r.size += int64(len(m.Data))
	return err
}

// AddDescriptor adds the value of a metadata entry whose key has KeyPrefix.
func (r *Resharder) AddDescriptor(value []byte) error {
	d, err := decodeDescriptor(slices.Clone(value))
	if r.groups == nil {
		r.groups = make(map[Group][]descriptor)
	}
	if d.table.len() > 0 {
		r.groups[d.Group] = append(r.groups[d.Group], d)
	}
	return err
}

// draft is a new batch that is being collected.
type draft struct {
	fill    fill
	entries []Entry
	values  [][]byte
}

// Finish writes the new batches. It merges the items that consecutive old ones have for a shard, because small batches
// would need more memory.
func (r *Resharder) Finish(ctx context.Context) error {
	for g, all := range r.groups {
		slices.SortFunc(all, func(a, b descriptor) int { return cmp.Compare(a.parts[0].seq, b.parts[0].seq) })
		drafts := make(map[string]*draft)
		for i := range all {
			if err := cmp.Or(context.Cause(ctx), r.distribute(&all[i], drafts)); err != nil {
				return err
			}
		}
		for _, shard := range slices.Sorted(maps.Keys(drafts)) {
			if err := r.flush(shard, g, drafts[shard]); err != nil {
				return err
			}
		}
	}
	return nil
}

// distribute adds the items of d to the drafts of their shards. If its batch is missing, they get empty values, so that the
// ids of executions stay taken.
func (r *Resharder) distribute(d *descriptor, drafts map[string]*draft) error {
	values, err := r.read(d.parts)
	if err != nil && !errors.Is(err, errMissing) {
		return err
	}
	now := meshtime.Now().UnixMilli()
	for _, e := range d.table.entries() {
		if e.Expires <= now {
			continue
		}
		value, shard := valueAt(values, e.position), r.Target(d.Group, e.Key)
		if len(value) == 0 {
			e.Brief = Brief{}
		}
		to := cmp.Or(drafts[shard], new(draft))
		for drafts[shard] = to; !to.fill.add(&e, len(value)); {
			if err := r.flush(shard, d.Group, to); err != nil {
				return err
			}
		}
		e.position = len(to.values)
		to.entries, to.values = append(to.entries, e), append(to.values, slices.Clone(value))
	}
	return nil
}

func (r *Resharder) read(parts []part) ([][]byte, error) {
	contents := make([][]byte, len(parts))
	for i, p := range parts {
		offset, ok := r.offsets[p]
		if !ok {
			return nil, errMissing
		}
		contents[i] = make([]byte, p.size)
		if _, err := r.Scratch.ReadAt(contents[i], offset); err != nil {
			return nil, err
		}
	}
	return unpack(contents)
}

// flush writes and empties a draft.
func (r *Resharder) flush(shard string, g Group, from *draft) error {
	d := descriptor{Group: g, table: newTable(from.entries)}
	for _, data := range pack(from.values) {
		r.lastSeq++
		d.parts = append(d.parts, partOf(r.lastSeq, data))
		if err := r.Write(jslog.Message{Seq: r.lastSeq, Time: meshtime.Now(), Subject: layout.HistorySubject(shard), Data: data}); err != nil {
			return err
		}
	}
	r.PutMetadata(shard, g.Owner, d.key(), d.encode())
	*from = draft{}
	return nil
}
