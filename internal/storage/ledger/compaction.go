package ledger

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/storage/pbwire"
)

// compaction rewrites the live state of old frames into new ones so that the log can be truncated.
// A frame is the log message of one commit. A frame is pinned while it stores live state, and the
// oldest pinned frame is the low watermark.
//
// Each round reads a few frames from the low watermark on and rewrites their live records in the
// next commit, which advances the low watermark.
type compaction struct {
	state   *state
	env     env
	fetcher *fetcher
	trigger *SweepTrigger
	log     *slog.Logger

	target          uint64 // frames below this sequence must be rewritten
	repairing       bool   // the range includes corruption; the ledger stays open until it is rewritten
	loggedWatermark uint64 // low watermark sequence in the newest committed frame
	round
}

// round holds the data of one round of compaction.
type round struct {
	loading      bool
	ready        bool     // a round is ready to be committed
	frames       []*frame // source frames; if empty, the commit only updates the header
	rewrites     []rewrite
	dedupEntries []pinnedDedup
	largest      int // size in bytes of the largest rewritten record
}

// rewrite is a message to be rewritten, with its live recipients. A recipient is the message's
// entry in one queue and has its own delivery state (Meta).
type rewrite struct {
	at      *frame
	message []byte // encoded
	to      []rewriteRecipient
}

type rewriteRecipient struct {
	entry *Entry
	from  logPosition // position that meta was read from
	meta  []byte      // encoded
}

// pinnedDedup is a deduplication entry and the frame that it pins.
type pinnedDedup struct {
	dedupEntry
	at *frame
}

const (
	// maxCompactionBytes and maxCompactionFrames limit one round of compaction. The byte limit is
	// approximate.
	maxCompactionBytes  = 1 << 20
	maxCompactionFrames = 64
	// liveSizeTolerance is the margin, in bytes, by which the live data size recorded in the newest
	// frame may exceed twice the actual size before an idle ledger commits a corrected value.
	liveSizeTolerance = 1 << 20
	// rewriteOverhead is an upper bound on the size of a rewritten record, excluding its message
	// and Meta values.
	rewriteOverhead = 256
)

// schedule requests a rewrite of all live state below the sequence target, followed by a commit
// of the new low watermark.
func (c *compaction) schedule(target uint64) {
	c.target = max(c.target, target)
}

// advance prepares the next round of compaction, if one is needed. closing is true while the ledger
// shuts down, and idle is true if the ledger has no uncommitted changes.
func (c *compaction) advance(closing, idle bool) {
	if c.loading || c.ready || closing && !c.repairing {
		return
	}
	if c.target == 0 {
		c.repairing = false
		c.ready = idle && c.liveSizeOverstated() && !closing
		return
	}
	list, requests := c.oldestPinnedFrames(c.target)
	switch {
	case len(list) == 0: // an idle ledger must also commit its low watermark
		c.target = 0
		c.ready = c.state.frames.lowWatermark().seq > c.loggedWatermark
		c.repairing = c.repairing && c.ready // The repair lasts until the low watermark is committed.
	case len(requests) == 0:
		c.round = round{}
		c.frames, c.ready = list, true
	default:
		c.readOldest(list, requests)
	}
}

// liveSizeOverstated reports whether the newest frame reports far more live
// data than there is. A frame header holds the live size before the frame, so without another
// commit the Compactor would not truncate the log.
func (c *compaction) liveSizeOverstated() bool {
	return c.state.loggedSize > 2*c.state.liveSize(c.state.clock.advance(c.env.now()))+liveSizeTolerance
}

// oldestPinnedFrames returns the first pinned frames below target, and a read request for each of
// those frames that cannot be rewritten from memory.
func (c *compaction) oldestPinnedFrames(target uint64) (list []*frame, requests []readRequest) {
	for _, f := range c.state.frames.live() {
		if f.seq >= target || len(list) == maxCompactionFrames {
			break
		}
		if f.pins == 0 {
			continue
		}
		list = append(list, f)
		if !c.onlyTables(f) {
			requests = append(requests, readRequest{seq: f.seq})
		}
	}
	return list, requests
}

// onlyTables reports whether only tables and metadata pin the frame. A table is a part of the state, such as a
// queue's counters, that is rewritten from memory, so such a frame need not be read.
func (c *compaction) onlyTables(at *frame) bool {
	n := len(c.state.metadata.storedIn(at))
	for _, t := range c.state.tables[at] {
		if t.pinned() == at {
			n++
		}
	}
	return n == int(at.pins)
}

func (c *compaction) readOldest(list []*frame, requests []readRequest) {
	c.loading = true
	runs := c.state.planReads(requests)
	c.env.spawn(func(ctx context.Context) func() {
		records, err := c.fetcher.readFrames(ctx, requests, runs)
		return func() { c.onOldestRead(list, records, err) }
	})
}

// readFrames reads and decodes whole frames until it has about maxCompactionBytes.
func (t *fetcher) readFrames(ctx context.Context, requests []readRequest, runs []readRange) (map[uint64][]record, error) {
	read, bytes := map[uint64][]record{}, 0
	var failed error
	for _, r := range runs {
		err := t.store.Read(ctx, r.from, r.n, func(s jslog.Frame) bool {
			if !slices.ContainsFunc(requests, func(w readRequest) bool { return w.seq == s.Seq }) {
				return true
			}
			_, records, err := decodeFrame(s.Data)
			if err == nil {
				read[s.Seq], err = decodeRecords(nil, records, message.NoIntern)
			}
			if err != nil {
				failed = &CorruptionError{Ledger: t.ledger, Seq: s.Seq, Detail: err.Error()}
			}
			bytes += len(s.Data)
			return failed == nil && bytes < maxCompactionBytes
		})
		if err = cmp.Or(failed, err); err != nil || bytes >= maxCompactionBytes {
			return read, err
		}
	}
	return read, nil
}

// onOldestRead collects the live state of the frames that were read, then starts reading the Meta
// values that were updated in later frames.
func (c *compaction) onOldestRead(list []*frame, read map[uint64][]record, err error) {
	if _, first := read[list[0].seq]; err == nil && !first && !c.onlyTables(list[0]) {
		err = errFramePurged
	}
	if err != nil {
		c.fail(list[0].seq, err)
		return
	}
	c.round = round{}
	c.loading = true
	for _, at := range list {
		records, ok := read[at.seq]
		if !ok && !c.onlyTables(at) {
			break // leave the rest for the next round
		}
		c.frames = append(c.frames, at)
		ordinal := at.first
		for i := range records {
			c.collectLive(at, uint32(i), ordinal, &records[i])
			ordinal += records[i].ordinals()
		}
	}
	c.readUpdatedMetas()
}

// readUpdatedMetas reads the Meta values that were replaced after their message was stored, either
// by an update or at the start of a transfer to another ledger.
func (c *compaction) readUpdatedMetas() {
	var requests []readRequest
	var into []*rewriteRecipient
	for i := range c.rewrites {
		r := &c.rewrites[i]
		for j := range r.to {
			if to := &r.to[j]; to.meta == nil {
				requests = append(requests, to.entry.metaRequest(len(into)))
				into = append(into, to)
			}
		}
	}
	if len(requests) == 0 {
		c.markReady()
		return
	}
	c.readMetas(requests, into)
}

func (c *compaction) fail(seq uint64, err error) {
	c.loading, c.target, c.repairing = false, 0, false
	if !errors.Is(err, context.Canceled) {
		c.log.Error("compaction failed to read a commit from the log", "seq", seq, "error", err)
	}
}

func (c *compaction) readMetas(requests []readRequest, into []*rewriteRecipient) {
	runs := c.state.planReads(requests)
	c.env.spawn(func(ctx context.Context) func() {
		c.fetcher.fetch(ctx, requests, runs,
			func(w readRequest, got content) error {
				into[w.entry].meta = append([]byte{}, got.meta...)
				return nil
			},
			func(readRequest, error) {}) // the Meta could not be read, so this round skips the entry
		return c.markReady
	})
}

// collectLive adds the parts of record r that are still live and have not been rewritten to the
// current round.
func (c *compaction) collectLive(at *frame, index uint32, ordinal uint64, r *record) {
	if r.dedup != nil {
		c.collectDedup(at, *r.dedup)
	}
	for _, s := range r.dedupEntries {
		c.collectDedup(at, s.key)
	}
	live := rewrite{at: at, message: r.raw}
	for i := range r.to {
		key := r.to[i].key
		if r.kind == KindAccept {
			key = Key(ordinal + uint64(i))
		}
		e := c.state.anyEntry(key)
		if e == nil || e.at != at || e.index != index {
			continue
		}
		to := rewriteRecipient{entry: e, from: e.metaRequest(0).logPosition}
		if e.metaAt() == nil {
			to.meta = append([]byte{}, r.to[i].raw...)
		}
		live.to = append(live.to, to)
	}
	if len(live.to) > 0 {
		c.rewrites = append(c.rewrites, live)
	}
}

func (c *compaction) collectDedup(at *frame, k DedupKey) {
	if d, ok := c.state.dedup.seen[k.name]; ok && d.at == at && d.number == k.number {
		c.dedupEntries = append(c.dedupEntries, pinnedDedup{d.entry(k.name), at})
	}
}

func (c *compaction) markReady() {
	c.loading, c.ready = false, true
	for i := range c.rewrites {
		for j := range c.rewrites[i].to {
			c.largest = max(c.largest, rewriteOverhead+len(c.rewrites[i].message)+len(c.rewrites[i].to[j].meta))
		}
	}
}

// committed records the committed low watermark. If the commit included the current round, the next
// round starts from whatever is still pinned.
func (c *compaction) committed(h *header, written bool) {
	c.loggedWatermark = h.lowWatermarkSeq
	if written {
		c.round = round{}
	}
}

// exceeds reports whether the current round has a record that is larger than space bytes.
func (c *compaction) exceeds(space int) bool { return c.ready && c.largest > space }

// headWriter encodes the records at the start of a frame. They restate existing state, as
// compaction does, and precede the new changes.
type headWriter struct {
	state   *state
	log     *slog.Logger
	buf     []byte
	records []record
	limit   int
}

// fits reports whether n more bytes can be written.
func (w *headWriter) fits(n int) bool { return len(w.buf)+n <= w.limit }

func (w *headWriter) add(r record) {
	w.buf = appendRecord(w.buf, &r)
	w.records = append(w.records, r)
}

// writeRound writes as much of the current round as fits.
func (w *headWriter) writeRound(c *round) {
	if !c.ready {
		return
	}
	w.limit = min(w.limit, len(w.buf)+max(maxCompactionBytes, c.largest))
	for _, at := range c.frames {
		w.writeTables(at)
	}
	w.writeDedup(c.dedupEntries)
	for i := range c.rewrites {
		w.writeRewrite(&c.rewrites[i])
	}
	if len(w.records) == 0 {
		w.add(record{kind: kindBarrier})
	}
}

func (w *headWriter) writeTables(at *frame) {
	done := map[table]bool{}
	for _, t := range w.state.tables[at] {
		if t.pinned() != at || done[t] {
			continue
		}
		done[t] = true
		if !w.addTable(t.record()) {
			return
		}
	}
	for _, id := range w.state.metadata.storedIn(at) {
		if !w.addTable(w.state.metadata.record(id)) {
			return
		}
	}
}

// addTable adds the record of a table or a metadata entry if it fits, and reports whether it did.
func (w *headWriter) addTable(r record) bool {
	fits := w.fits(rewriteOverhead + len(r.name) + len(r.value) + keyBytes*(len(r.keys)+int(NumCounters)))
	if fits {
		w.add(r)
	}
	return fits
}

// writeDedup writes deduplication entries, one record per time bucket and owner.
func (w *headWriter) writeDedup(list []pinnedDedup) {
	byGroup := map[dedupGroup][]dedupEntry{}
	var order []dedupGroup
	for i := range list {
		d, ok := w.state.dedup.seen[list[i].key.name]
		if !ok || d.at != list[i].at {
			continue
		}
		if byGroup[d.dedupGroup] == nil {
			order = append(order, d.dedupGroup)
		}
		byGroup[d.dedupGroup] = append(byGroup[d.dedupGroup], list[i].dedupEntry)
	}
	for _, group := range order {
		seen := byGroup[group]
		if n := (w.limit - len(w.buf) - rewriteOverhead) / maxDedupEntryBytes; n < len(seen) {
			seen = seen[:max(0, n)]
		}
		if len(seen) > 0 {
			w.add(group.record(seen))
		}
	}
}

// writeRewrite rewrites a message for the recipients that have not changed since the message was
// read. It uses several records if the recipients do not fit into one.
func (w *headWriter) writeRewrite(c *rewrite) {
	var to []encodedRecipient
	n := rewriteOverhead + len(c.message)
	for i := range c.to {
		t := &c.to[i]
		e := t.entry
		if t.meta == nil || e.flags.has(flagRemoved) || e.at != c.at || e.metaRequest(0).logPosition != t.from {
			continue
		}
		if more := rewriteOverhead + len(t.meta); !w.fits(n + more) {
			w.writeRewriteRecord(c.message, to)
			to, n = nil, rewriteOverhead+len(c.message)
			if !w.fits(n + more) {
				return
			}
		}
		n += rewriteOverhead + len(t.meta)
		to = append(to, encodedRecipient{key: e.Key, meta: t.meta, out: e.handover()})
	}
	w.writeRewriteRecord(c.message, to)
}

func (w *headWriter) writeRewriteRecord(encoded []byte, to []encodedRecipient) {
	if len(to) == 0 {
		return
	}
	start := len(w.buf)
	w.buf = appendRewrite(w.buf, encoded, to)
	// Decode the record just written, so that it is applied exactly as recovery would apply it.
	r, err := decodeRecord(w.buf[start+1+pbwire.LengthBytes:], message.NoIntern)
	if err != nil {
		w.log.Error("compaction failed to rewrite message", "key", to[0].key, "error", err)
		w.buf = w.buf[:start]
		return
	}
	w.records = append(w.records, r)
}
