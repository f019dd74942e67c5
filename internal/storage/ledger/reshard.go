package ledger

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Resharder writes the live state of a mesh's ledgers into new logs, without NATS. Like compaction, it drops the
// records of finished messages. Call Add for all frames, Move for each ledger, Finish, and then Frames.
//
// Old and new frames are kept in a file. Memory holds their positions and the state of one old ledger, without bodies.
type Resharder struct {
	spool      spool
	shards     map[string]int
	frameBytes int
	sources    map[string][]spooledFrame
	targets    map[string]*logBuilder
	received   map[pairID]*receiver
	inTransit  []transit
	dedup      map[string]map[dedupName]dedupState // by service
	owners     map[string]uint32                   // by metadata key or queue name

	// The new logs continue from the highest epoch and time, so that Ledger.WorkerEpoch increases in every shard.
	epoch uint64
	time  int64
}

// transit is an entry on its way to another ledger. Its number is 0 if the handover has not started.
type transit struct {
	pairID
	spooledEntry
	number uint64
}

// NewResharder returns a Resharder for the given new shard counts, by service. scratch must be an empty file.
// natsPayload is the max_payload of the mesh's NATS server.
func NewResharder(scratch *os.File, shards map[string]int, natsPayload int64) *Resharder {
	const maxFrameBytes = 128 << 10
	r := &Resharder{
		spool: spool{file: scratch}, shards: shards, frameBytes: min(maxFrameBytes, jslog.MaxFrameSize(natsPayload)/4),
		sources: map[string][]spooledFrame{}, targets: map[string]*logBuilder{}, received: map[pairID]*receiver{},
		dedup: map[string]map[dedupName]dedupState{}, owners: map[string]uint32{},
	}
	for service, n := range shards {
		for _, name := range shardmap.Names(service, n) {
			r.targets[name] = &logBuilder{spool: &r.spool, frameBytes: r.frameBytes, numbers: map[string]uint64{}}
			r.targets[name].add(appendRecord(nil, newSecretRecord()))
		}
	}
	return r
}

// Add stores a frame of an old ledger. The frames of a ledger must be added in order.
func (r *Resharder) Add(m *jslog.Message) error {
	name := m.Subject[strings.LastIndexByte(m.Subject, '.')+1:]
	r.sources[name] = append(r.sources[name], spooledFrame{r.spool.write(m.Data), m.Seq})
	return r.spool.err
}

// Target returns the new ledger of a service that holds a queue.
func (r *Resharder) Target(service, queue string) string {
	if scope.IsAggregate(queue) {
		queue = scope.Template(queue) // otherwise, one shard would get all aggregates
	}
	return shardmap.Name(service, shardmap.Index(queue, r.shards["router"])%max(r.shards[service], 1))
}

// PutMetadata stores a metadata entry in a new ledger.
func (r *Resharder) PutMetadata(target, key string, value []byte) {
	r.PutOwnedMetadata(target, r.owners[key], key, value)
}

// PutOwnedMetadata is like PutMetadata for a key that no old ledger has.
func (r *Resharder) PutOwnedMetadata(target string, owner uint32, key string, value []byte) {
	r.targets[target].add(appendRecord(nil, &record{kind: KindMetadata, name: key, value: value, owner: owner}))
}

// Count adds to the counters of a queue in a service.
func (r *Resharder) Count(service, queue string, add [NumCounters]uint64) {
	if c := counters(add); c != (counters{}) {
		r.targets[r.Target(service, queue)].add(appendRecord(nil, &record{kind: kindCounts, name: queue, counts: &c, owner: r.owners[queue]}))
	}
}

// Remainder is the state of an old ledger that the caller of Resharder.Move must store.
type Remainder struct {
	Queues   []QueueAudit
	Metadata iter.Seq2[string, []byte]
}

// Move copies the entries and deduplication keys of an old ledger. isForeign reports whether a queue belonged to
// another ledger of the same service. Its entries are then placed behind those of that ledger.
func (r *Resharder) Move(ctx context.Context, name string, isForeign func(queue string) bool) (Remainder, error) {
	old, err := r.spool.replay(ctx, name, r.sources[name])
	if err != nil {
		return Remainder{}, fmt.Errorf("failed to read the log of shard %s: %w", name, err)
	}
	r.epoch, r.time = max(r.epoch, old.epoch), max(r.time, old.time)
	for from, w := range old.receivers {
		r.received[pairID{from, name}] = w
	}
	service := shardmap.ServiceOf(name)
	for e := range old.entries.inOrder() {
		switch stored := old.locate(e); {
		case ctx.Err() != nil:
			return Remainder{}, context.Cause(ctx)
		case e.Decided:
			r.inTransit = append(r.inTransit, transit{pairID{name, e.handover().dest}, stored, e.handover().number})
		case isForeign(stored.queue):
			r.inTransit = append(r.inTransit, transit{pairID{name, name}, stored, 0})
		default:
			r.targets[r.Target(service, stored.queue)].addEntry(stored, "")
		}
	}
	r.collectOwners(old.state)
	l := &Ledger{state: old.state}
	for e := range l.Results() {
		r.targets[r.Target(service, e.Queue.Name)].addEntry(old.locate(e), "")
	}
	for e := range l.Records() {
		r.targets[r.Target(service, e.Queue.Name)].addEntry(old.locate(e), "")
	}
	return Remainder{l.Audit().Queues, l.AllMetadata()}, cmp.Or(r.collectDedup(service, &old.dedup), r.spool.err)
}

func (r *Resharder) collectOwners(old *state) {
	for n := range old.metadata.all() {
		r.owners[n.name] = cmp.Or(n.owner, r.owners[n.name])
	}
	for name, q := range old.queues {
		r.owners[name] = cmp.Or(q.owner, r.owners[name])
	}
}

// collectDedup adds the unexpired keys of an old ledger to those of its service. Several ledgers can know one publish
// slot. Only the message with the highest number can still be resent.
func (r *Resharder) collectDedup(service string, index *dedupIndex) error {
	if r.dedup[service] == nil {
		r.dedup[service] = map[dedupName]dedupState{}
	}
	now, all := meshtime.Now().UnixNano(), r.dedup[service]
	for name, d := range index.seen {
		if !expired(d.bucket, now) && d.number >= all[name].number {
			d.at = nil
			all[name] = d
		}
	}
	if len(all) > min(maxDedup/2, 4*maxDedup/r.shards[service]) {
		return protocol.Errorf(protocol.CodeLimitExceeded, "the backup has too many deduplication IDs to copy them to every shard, and nothing was changed: "+
			"try again when they have expired, %s after the last publish", time.Duration(dedupWindow+dedupBucket))
	}
	return nil
}

// copyDedup copies the collected keys to every ledger of a service, because a key does not reveal its queue.
func (r *Resharder) copyDedup(service string) {
	byGroup := map[dedupGroup][]dedupEntry{}
	for name, d := range r.dedup[service] {
		byGroup[d.dedupGroup] = append(byGroup[d.dedupGroup], d.entry(name))
	}
	for group, all := range byGroup {
		for part := range slices.Chunk(all, max(r.frameBytes/maxDedupEntryBytes, 1)) {
			encoded := appendRecord(nil, new(group.record(part)))
			for _, name := range shardmap.Names(service, r.shards[service]) {
				r.targets[name].add(encoded)
			}
		}
	}
}

// Finish resolves the pending handovers. It drops the sender's copy if the receiver has stored the message. Any other
// handover between two services gets a new destination and number, and completes when the mesh starts.
func (r *Resharder) Finish() error {
	for service := range r.dedup {
		r.copyDedup(service)
	}
	slices.SortStableFunc(r.inTransit, func(a, b transit) int { return cmp.Compare(a.number, b.number) })
	for _, t := range r.inTransit {
		if w := r.received[t.pairID]; w != nil && w.has(t.number) {
			continue
		}
		service := shardmap.ServiceOf(t.from)
		from, to := r.Target(service, t.queue), r.Target(shardmap.ServiceOf(t.to), t.queue)
		if from == to {
			to = ""
			r.Count(service, t.queue, counters{HandoversReceived: min(t.number, 1)})
		}
		r.targets[from].addEntry(t.spooledEntry, to)
	}
	for _, b := range r.targets {
		b.flushEntries()
		b.flushFrame()
	}
	return r.spool.err
}

// Frames passes the frames of a new ledger to visit. They have consecutive sequences, starting at first.
func (r *Resharder) Frames(name string, first uint64, visit func(jslog.Message) error) error {
	b, subject := r.targets[name], shardmap.Subject(shardmap.ServiceOf(name), name)
	start := uint64(b.lastKey) + 1 // later keys are ordinals, so the ordinals start above the assigned keys
	h := header{ledger: name, level: format.Oldest, epoch: r.epoch, time: r.time, first: start, lowWatermark: start, lowWatermarkSeq: first, live: b.bytes}
	for i, f := range b.frames {
		h.first, h.count = h.next(), f.records
		data := sealFrame(append(appendFrameHeader(nil, &h), r.spool.read(f.extent)...))
		if err := cmp.Or(r.spool.err, visit(jslog.Message{Seq: first + uint64(i), Time: meshtime.Now(), Subject: subject, Data: data})); err != nil {
			return err
		}
	}
	return nil
}
