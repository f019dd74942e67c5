package ledger

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/storage/pbwire"
)

// Range is the part of a stream that a Cut examines. The ranges of all streams have one instant in
// common, at which each stream ended between its Start and its End.
type Range struct {
	Stream string `json:"stream"`
	First  uint64 `json:"first"`  // oldest stored sequence
	Start  uint64 `json:"start"`  // newest sequence at the first reading
	End    uint64 `json:"end"`    // newest sequence at the second reading
	Frames uint64 `json:"frames"` // number of frames from First to End
}

// ReadRanges returns the ranges of the named ledger streams. It reads the end of every stream, and
// then reads them all again.
func ReadRanges(ctx context.Context, nc *nats.Conn, streams []string) ([]Range, error) {
	ranges := make([]Range, len(streams))
	for pass := range 2 {
		for i, name := range streams {
			info, err := jswait.LeaderInfo(ctx, nc, name)
			if err != nil {
				return nil, err
			}
			r, s := &ranges[i], &info.State
			if pass == 0 {
				*r = Range{Stream: name, First: max(s.FirstSeq, 1), Start: s.LastSeq, End: s.LastSeq, Frames: s.Msgs}
			} else if s.LastSeq > r.Start {
				r.End, r.Frames = s.LastSeq, r.Frames+s.LastSeq-r.Start
			}
		}
	}
	return ranges, nil
}

// ErrIncomplete reports that a Cut did not receive every frame of a range.
var ErrIncomplete = errors.New("commits were purged while the stream was read, or are unreadable")

// Cut finds a prefix of each ledger stream such that the prefixes together are a state that the mesh
// can resume from. Such a set of prefixes is consistent: no ledger has received a handover (a
// numbered message transfer) that its sender has not started, and no ledger has finished a handover
// that its receiver has not stored.
//
// The streams' true state at any instant is consistent, and so is the union of two consistent
// states. The largest consistent state within the ranges therefore contains every frame up to each
// Range.Start, and only the few frames after it need to be examined individually.
//
// The zero value is ready to use. Memory use depends on the number of unfinished handovers, not on
// the size of the streams.
type Cut struct {
	ranges []Range
	logs   map[string]*logSummary // by ledger
	pairs  map[pairID]*pair
	steps  []step // the handover steps after the Start of each range
}

// logSummary is what a Cut tracks about one ledger.
type logSummary struct {
	next       uint64           // ordinal that the next frame must start with
	intactFrom uint64           // first ordinal of the latest unbroken run of records
	needed     uint64           // low watermark as of Range.Start
	decided    map[Key]outgoing // unfinished outgoing handovers
}

// outgoing identifies a handover within its sender.
type outgoing struct {
	dest   string
	number uint64
}

type pairID struct{ from, to string }

// pair describes the handovers from one ledger to another.
type pair struct {
	// The following fields describe the state as of Range.Start.
	sent     uint64 // highest number assigned
	open     map[uint64]bool
	received receiver

	// The following fields locate the steps after Range.Start, by handover number.
	decidedAt, acceptedAt map[uint64]position
}

type position struct {
	stream string
	seq    uint64
}

// step is a record that depends on the previous step of its handover, in the other ledger.
type step struct {
	at     position
	kind   Kind // KindAccept or KindDone
	pair   *pair
	number uint64
}

// Scan reads the frames of a range and passes them, in batches, to visit. read must return
// consecutive frames from the given sequence on, or none at the end. Scan returns ErrIncomplete if
// frames are missing, ErrNewerFormat if a newer version wrote them, and otherwise the first error of read or visit.
func (c *Cut) Scan(r Range, read func(from uint64) ([]jslog.Message, error), visit func([]jslog.Message) error) error {
	c.ranges = append(c.ranges, r)
	from, seen := r.First, uint64(0)
	for from <= r.End {
		frames, err := read(from)
		if err != nil {
			return err
		}
		if len(frames) == 0 {
			break
		}
		from = frames[len(frames)-1].Seq + 1
		frames = slices.DeleteFunc(frames, func(m jslog.Message) bool { return m.Seq > r.End })
		for i := range frames {
			if err := c.addFrame(&r, frames[i].Seq, frames[i].Data); errors.Is(err, ErrNewerFormat) {
				return fmt.Errorf("sequence %d: %w", frames[i].Seq, err)
			}
		}
		seen += uint64(len(frames))
		if err := visit(frames); err != nil {
			return err
		}
	}
	if seen < r.Frames {
		return fmt.Errorf("stream %s: %w", r.Stream, ErrIncomplete)
	}
	return nil
}

// addFrame returns an error for an unreadable frame. A damaged frame leaves a gap in its ledger's
// ordinals, which matters only if the ledger still needs that part of its log.
func (c *Cut) addFrame(r *Range, seq uint64, data []byte) error {
	h, records, err := decodeFrame(data)
	if err != nil {
		return err
	}
	if c.logs == nil {
		c.logs, c.pairs = map[string]*logSummary{}, map[pairID]*pair{}
	}
	log := c.logs[h.ledger]
	if log == nil {
		log = &logSummary{needed: h.lowWatermark, decided: map[Key]outgoing{}}
		c.logs[h.ledger] = log
	}
	if h.first != log.next {
		log.intactFrom = h.first
	}
	log.next = h.next()
	if seq <= r.Start {
		log.needed = h.lowWatermark
	}
	return eachRecord(records, func(_ uint32, raw []byte) error {
		if f := pbwire.NewReader(raw); f.Next() && f.Num == 1 {
			if _, err := decodeKind(&f); err != nil {
				return err
			}
		}
		switch rec, ok := decodeHandoverRecord(raw); { // opening the ledger reports a malformed record
		case !ok:
		case seq <= r.Start:
			c.summarize(h.ledger, &rec)
		default:
			c.addStep(h.ledger, &rec, position{r.Stream, seq})
		}
		return nil
	})
}

// decodeHandoverRecord decodes a record if it can affect handovers. It skips publishes and
// settlements, which make up most of a log.
func decodeHandoverRecord(raw []byte) (r record, ok bool) {
	f := pbwire.NewReader(raw)
	if !f.Next() { // the kind is the first field
		return r, false
	}
	var err error
	switch r.kind = Kind(f.Uint32()); r.kind {
	case KindAccept:
		for f.Next() {
			if f.Num == 4 {
				r.origin, err = decodeOrigin(f.Slice(), message.NoIntern)
			}
		}
		return r, err == nil && r.origin != nil && !r.origin.isAdopted()
	case KindDecide, KindDone, kindRewrite, kindSender, kindReceiver:
		r, err = decodeRecord(raw, message.NoIntern)
		return r, err == nil
	default:
		return r, false
	}
}

func (c *Cut) pair(from, to string) *pair {
	p := c.pairs[pairID{from, to}]
	if p == nil {
		p = &pair{
			open: map[uint64]bool{}, received: receiver{low: 1, seen: map[uint64]struct{}{}},
			decidedAt: map[uint64]position{}, acceptedAt: map[uint64]position{},
		}
		c.pairs[pairID{from, to}] = p
	}
	return p
}

// summarize applies a record that every result contains.
func (c *Cut) summarize(ledger string, r *record) {
	decided := c.logs[ledger].decided
	decide := func(key Key, dest string, number uint64) {
		p := c.pair(ledger, dest)
		p.sent, p.open[number], decided[key] = max(p.sent, number), true, outgoing{dest, number}
	}
	switch r.kind {
	case KindDecide:
		decide(r.key, r.dest, r.number)
	case kindRewrite:
		for i := range r.to {
			if to := &r.to[i]; to.dest != "" {
				decide(to.key, to.dest, to.number)
			}
		}
	case KindDone:
		for _, key := range r.keys {
			if id, ok := decided[key]; ok {
				delete(c.pair(ledger, id.dest).open, id.number)
				delete(decided, key)
			}
		}
	case kindSender:
		p := c.pair(ledger, r.name)
		p.sent = max(p.sent, r.number)
	case kindReceiver:
		w := &c.pair(r.name, ledger).received
		w.add(0, r.number)
		for _, n := range r.keys {
			w.add(uint64(n), r.number)
		}
	default:
		c.pair(r.origin.sender, ledger).received.add(r.origin.number, r.origin.watermark)
	}
}

// addStep records a record that the result may have to exclude.
func (c *Cut) addStep(ledger string, r *record, at position) {
	decided := c.logs[ledger].decided
	switch r.kind {
	case KindDecide:
		c.pair(ledger, r.dest).decidedAt[r.number], decided[r.key] = at, outgoing{r.dest, r.number}
	case KindAccept:
		p := c.pair(r.origin.sender, ledger)
		p.acceptedAt[r.origin.number] = at
		c.steps = append(c.steps, step{at, KindAccept, p, r.origin.number})
	case KindDone:
		for _, key := range r.keys {
			if id, ok := decided[key]; ok {
				c.steps = append(c.steps, step{at, KindDone, c.pair(ledger, id.dest), id.number})
			}
		}
	default: // compaction only restates earlier records of the same ledger
	}
}

// prefixes maps each stream to the last sequence that is included.
type prefixes map[string]uint64

func (e prefixes) include(at map[uint64]position, number uint64) bool {
	p, ok := at[number]
	return ok && p.seq <= e[p.stream]
}

func (p *pair) isDecided(number uint64, e prefixes) bool {
	return number <= p.sent || e.include(p.decidedAt, number)
}

func (p *pair) isAccepted(number uint64, e prefixes) bool {
	return p.received.has(number) || e.include(p.acceptedAt, number)
}

// Ends returns the last sequence of each scanned stream in the largest consistent state. It returns
// a *CorruptionError if a ledger lacks records that it needs, or if the ledgers contradict each other.
func (c *Cut) Ends() (map[string]uint64, error) {
	if err := c.damage(); err != nil {
		return nil, err
	}
	ends := c.trim()
	if all := c.mismatches(ends); len(all) > 0 {
		return nil, all[0].corruptionError()
	}
	return ends, nil
}

// damage returns an error if records that a ledger needs were missing or unreadable.
func (c *Cut) damage() error {
	for _, name := range slices.Sorted(maps.Keys(c.logs)) {
		if log := c.logs[name]; log.needed < log.intactFrom {
			return &CorruptionError{Ledger: name, Detail: fmt.Sprintf("records before number %d are missing or unreadable", log.intactFrom)}
		}
	}
	return nil
}

// trim shortens the streams until no included step depends on an excluded one.
func (c *Cut) trim() prefixes {
	ends := prefixes{}
	for _, r := range c.ranges {
		ends[r.Stream] = r.End
	}
	for changed := true; changed; {
		changed = false
		for _, s := range c.steps {
			satisfied := s.pair.isDecided(s.number, ends)
			if s.kind == KindDone {
				satisfied = s.pair.isAccepted(s.number, ends)
			}
			if !satisfied && s.at.seq <= ends[s.at.stream] {
				ends[s.at.stream], changed = s.at.seq-1, true
			}
		}
	}
	return ends
}
