package ledger

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/testseed"
)

var (
	simSeed  = flag.Uint64("ledger.seed", 0, "run only the simulated history with this seed")
	simCount = flag.Int("ledger.histories", 400, "simulated histories")
)

// TestSimulation runs random histories of several ledgers that transfer messages to each other
// (handovers). The histories include crashes, paused owners that resume after another process has
// taken over their ledger, lost acknowledgments, late frames (the log messages of commits) and
// purges. Set WAYBILL_SOAK to a duration to run the test for that long.
func TestSimulation(t *testing.T) {
	if *simSeed != 0 {
		simulate(t, *simSeed)
		return
	}
	soak, err := time.ParseDuration(cmp.Or(os.Getenv("WAYBILL_SOAK"), "0s"))
	if err != nil {
		t.Fatalf("WAYBILL_SOAK: %v", err)
	}
	base, end := testseed.Seed(t), time.Now().Add(soak)
	n := 0
	for ; n < *simCount || time.Now().Before(end); n++ {
		simulate(t, base+uint64(n))
		if t.Failed() {
			return
		}
	}
	t.Logf("%d histories", n)
}

// simulate runs one history and checks it.
func simulate(t *testing.T, seed uint64) {
	w := newWorld(seed, 2+int(seed%3))
	defer func() {
		if r := recover(); r != nil {
			t.Errorf("seed %d, step %d: %v\n%s", seed, w.steps, r, strings.Join(w.trace[max(0, len(w.trace)-60):], "\n"))
			if *simSeed != 0 {
				panic(r)
			}
		}
		for len(w.procs) > 0 {
			w.procs[0].crash()
		}
	}()
	length := 300 + w.rng.IntN(3000)
	for range length {
		w.step()
	}
	w.quiesce()
	w.check()
}

// step performs one random action.
func (w *world) step() {
	w.steps++
	w.ensureOwners()
	switch n := w.rng.IntN(1000); {
	case n < 320:
		w.turnOne()
	case n < 620:
		w.runOne()
	case n < 800:
		if len(w.wire) > 0 {
			w.arrive(w.rng.IntN(len(w.wire)))
		}
	case n < 900:
		w.deliverHandover()
	case n < 1000-w.rate:
		w.clock += int64(w.rng.IntN(30)) * int64(time.Millisecond)
	default:
		if w.faults {
			w.fault()
		} else {
			w.clock += int64(6 * time.Second)
		}
	}
}

// fault injects a random fault or rare event.
func (w *world) fault() {
	n := w.rng.IntN(100)
	if w.compactionHeavy && w.chance(0.7) {
		n = 40 + w.rng.IntN(45)
	}
	switch {
	case n < 15:
		w.pick().crash()
	case n < 25:
		w.begin(w.names[w.rng.IntN(len(w.names))]) // the previous owner keeps running
	case n < 40:
		p := w.pick()
		p.paused = !p.paused
		w.tracef("%s#%d paused %v", p.ledger, p.id, p.paused)
	case n < 60:
		w.purge()
	case n < 85:
		if p := w.pick(); p.l != nil && len(w.all) > 0 {
			target := 1 + w.rng.Uint64N(uint64(len(w.all)))
			w.tracef("%s#%d compacts to %d", p.ledger, p.id, target)
			p.l.compaction.schedule(target)
		}
	case n < 92:
		w.clock += int64(6 * time.Second)
	case n < 96:
		w.clock += int64(90+w.rng.IntN(50)) * int64(time.Second)
	default:
		if p := w.pick(); p.l != nil {
			w.tracef("%s#%d stops", p.ledger, p.id)
			p.l.closing = true
		}
	}
}

func (w *world) pick() *proc { return w.procs[w.rng.IntN(len(w.procs))] }

// ensureOwners eventually starts an owner for each ledger that has none.
func (w *world) ensureOwners() {
	if w.manual {
		return
	}
	for _, name := range w.names {
		if !slices.ContainsFunc(w.procs, func(p *proc) bool { return p.ledger == name && !p.paused }) && w.chance(0.2) {
			w.begin(name)
		}
	}
	for len(w.procs) == 0 {
		w.begin(w.names[0])
	}
}

func (w *world) turnOne() {
	p := w.pick()
	if p.paused {
		if !w.manual && w.chance(0.02) {
			p.paused = false
		}
		return
	}
	if len(p.posts) > 0 || p.wake != 0 && p.wake <= w.clock || w.chance(0.5) {
		p.turn()
	}
}

func (w *world) runOne() {
	p := w.pick()
	if p.paused || len(p.coros) == 0 {
		return
	}
	if c := p.coros[w.rng.IntN(len(p.coros))]; c.until <= w.clock {
		p.run(c)
	}
}

// deliverHandover delivers a random handover batch to every process that has the destination ledger
// open.
func (w *world) deliverHandover() {
	if len(w.calls) == 0 {
		return
	}
	i := w.rng.IntN(len(w.calls))
	c := w.calls[i]
	w.calls = slices.Delete(w.calls, i, i+1)
	for _, p := range w.procs {
		if p.ledger != c.dest || p.l == nil {
			continue
		}
		lost := w.faults && w.chance(0.1)
		p.posts = append(p.posts, func() {
			p.l.inbox.receive(c.data, p.l.closing, func(b []byte) {
				if !lost {
					c.answer(b)
				}
			})
		})
	}
}

// quiesce disables faults and runs the simulation until it is idle.
func (w *world) quiesce() {
	w.faults = false
	for _, p := range w.procs {
		p.paused = false
	}
	compact := w.chance(0.5)
	for range 400_000 {
		w.step()
		if w.steps%200 != 0 {
			continue
		}
		if len(w.procs) > len(w.names) || slices.ContainsFunc(w.procs, w.isReplaced) {
			w.nudge()
		}
		if w.quiet() {
			if !compact {
				return
			}
			compact = false
			for _, p := range w.procs {
				p.l.compaction.schedule(uint64(len(w.all)))
				p.wake = w.clock
			}
			w.purge()
		}
	}
	panic("simulation did not become idle: " + w.busy())
}

// nudge makes every idle owner commit, so that a replaced owner detects that the log rejects its
// writes.
func (w *world) nudge() {
	for _, p := range w.procs {
		if p.l != nil && p.l.idle() {
			p.l.Count("", Refused, 1)
			p.wake = w.clock
		}
	}
}

// isReplaced reports whether the log has a newer epoch than p owns. The newer owner may have crashed since.
func (w *world) isReplaced(p *proc) bool {
	last := w.lastOf(p.ledger)
	if p.l == nil || last == 0 {
		return false
	}
	h, _, err := decodeFrame(w.all[last-1].data)
	must(err)
	return h.epoch > p.l.state.epoch
}

func (w *world) quiet() bool { return w.busy() == "" }

// busy describes the remaining activity, or returns "" if the simulation is idle.
func (w *world) busy() string {
	if len(w.wire) > 0 {
		return "frames on the wire"
	}
	if len(w.procs) != len(w.names) {
		return fmt.Sprintf("%d processes", len(w.procs))
	}
	for _, p := range w.procs {
		switch {
		case p.l == nil || !p.l.idle():
			return p.ledger + " is recovering or has uncommitted records"
		case w.isReplaced(p):
			return p.ledger + " has not noticed its replacement"
		case len(p.posts) > 0 || len(p.coros) > 0:
			return p.ledger + " has pending background work"
		case p.l.compaction.target > 0 || p.l.compaction.ready:
			return p.ledger + " is compacting"
		}
		for _, b := range p.l.relay.outboxes {
			if len(b.slots) > 0 {
				return p.ledger + " has pending handovers"
			}
		}
	}
	return ""
}

// oracle records the results reported to owners, against which the final state is checked.
type oracle struct {
	procs   int
	counter uint64
	bodies  map[uuid.UUID]string
	copies  map[copyOf]*copyState
	gone    map[keyOf]logEvent // entries reported as acknowledged or transferred, or whose transfer has started
	dedups  map[string]DedupKey
}

// copyOf identifies the copy of a message for one queue, across all ledgers.
type copyOf struct {
	id    uuid.UUID
	queue string
}

type copyState struct {
	acked        bool // the publish was reported as committed
	settleStaged bool // an acknowledgment was queued for a commit
	ended        bool // that acknowledgment was reported as committed
}

type keyOf struct {
	ledger string
	key    Key
}

// logEvent is the log position at which an entry began its handover (decided), was acknowledged
// (settled) or finished its handover (done).
type logEvent struct {
	kind Kind
	seq  uint64
}

func newOracle() *oracle {
	return &oracle{
		bodies: map[uuid.UUID]string{}, copies: map[copyOf]*copyState{}, gone: map[keyOf]logEvent{}, dedups: map[string]DedupKey{},
	}
}

// simOwner is a ledger owner that requests random operations and validates every callback.
type simOwner struct {
	p       *proc
	entries []*Entry
}

func (o *simOwner) key(e *Entry) keyOf { return keyOf{o.p.ledger, e.Key} }

func (o *simOwner) Opened(l *Ledger) {
	for e := range l.Entries() {
		o.checkLive(e)
	}
}

// checkLive verifies that a live entry was not resurrected and makes it available to random
// operations.
func (o *simOwner) checkLive(e *Entry) {
	g, was := o.p.w.oracle.gone[o.key(e)]
	if was && g.seq <= o.p.l.seq && (g.kind != KindDecide || !e.Decided) {
		panic(fmt.Sprintf("%s#%d: entry %d is live again after kind %d at %d", o.p.ledger, o.p.id, e.Key, g.kind, g.seq))
	}
	if !e.Decided {
		o.entries = append(o.entries, e)
	}
}

func (o *simOwner) Committed(c *Commit) {
	or := o.p.w.oracle
	for _, e := range c.Entries {
		s := or.copies[copyOf{e.ID, e.Queue.Name}]
		switch c.Kind {
		case KindAccept:
			o.checkLive(e)
			if c.Tag != nil { // a handover has no tag
				s.acked = true
			}
		case KindSettle:
			s.ended = true
			or.gone[o.key(e)] = logEvent{KindSettle, c.Seq}
		case KindDecide, KindDone:
			or.gone[o.key(e)] = logEvent{c.Kind, c.Seq}
		}
	}
	if c.Duplicate && or.bodies[c.ID] == "" {
		panic("duplicate refers to an unknown message")
	}
}

func (o *simOwner) Loaded(e *Entry, m *message.Message, meta message.Meta, err error) {
	if err != nil {
		panic(fmt.Sprintf("loading %d: %v", e.Key, err))
	}
	if m == nil {
		if !e.flags.has(flagRemoved) {
			panic("nothing loaded")
		}
		return
	}
	if string(m.Body) != o.p.w.oracle.bodies[e.ID] || m.ID != e.ID || meta.Queue != e.Queue.Name || meta.Attempt != e.Attempt {
		panic(fmt.Sprintf("%s: entry %d loaded as %+v %+v", o.p.ledger, e.Key, m, meta))
	}
	if events, omitted := message.HistoryOf(m, &meta); uint64(len(events))+omitted != uint64(meta.Attempt-1+meta.Generation) {
		panic(fmt.Sprintf("%s: entry %d at attempt %d of generation %d has %d history events and %d omitted", o.p.ledger, e.Key, meta.Attempt, meta.Generation, len(events), omitted))
	}
}

func (o *simOwner) Incoming(m *message.Message, meta *message.Meta) error {
	if string(m.Body) != o.p.w.oracle.bodies[m.ID] || meta.Generation > 0 && meta.Reason != protocol.ReasonFailed {
		panic(fmt.Sprintf("%s: %s arrives as %+v %+v", o.p.ledger, m.ID, m, meta))
	}
	if o.p.w.faults && o.p.w.chance(0.1) {
		return protocol.Errorf(protocol.CodeQuotaExceeded, "not now")
	}
	meta.WorkerLost++
	return nil
}

func (o *simOwner) Tick(time.Time) time.Time { return time.Time{} }
func (o *simOwner) Closed(error, []any)      {}

// act queues a few random operations for the next commit.
func (o *simOwner) act() {
	for range o.p.w.rng.IntN(4) {
		o.one()
	}
}

func (o *simOwner) one() {
	w, l := o.p.w, o.p.l
	switch n := w.rng.IntN(100); {
	case n < 40:
		o.publish()
	case n < 60:
		o.with(func(e *Entry) {
			var tag any
			if w.chance(0.3) {
				tag = "told"
			}
			if l.Settle(e, Acknowledged, tag) {
				w.oracle.copies[copyOf{e.ID, e.Queue.Name}].settleStaged = true
			}
		})
	case n < 64:
		o.with(func(e *Entry) {
			if m := l.Message(e); m != nil && e.isMutable() {
				edited := *m
				edited.Edits, edited.Original = m.Edits+1, make([]byte, w.rng.IntN(200))
				must(l.Replace(e, &edited, l.Meta(e), nil))
			}
		})
	case n < 70:
		o.with(func(e *Entry) {
			m := l.Meta(e)
			m.Attempt++
			m.Error = strings.Repeat("x", w.rng.IntN(60))
			m.AddEvent(message.Event{Kind: message.EventAttempt, Attempt: e.Attempt, Error: m.Error})
			l.UpdateMeta(e, m, nil)
		})
	case n < 88:
		o.with(func(e *Entry) {
			dest := w.names[w.rng.IntN(len(w.names))]
			if dest != o.p.ledger {
				m := l.Meta(e)
				m.Generation++
				m.Reason = protocol.ReasonFailed
				m.AddEvent(message.Event{Kind: message.EventRedriven, Generation: m.Generation})
				if l.Decide(e, dest, m, nil) {
					l.CountWith(e.Queue, Retried)
				}
			}
		})
	case n < 90:
		value := []byte{byte(n), byte(w.rng.IntN(256))}
		if w.chance(0.3) {
			value = nil
		}
		_ = l.PutMetadata(fmt.Sprint("note", w.rng.IntN(3)), value, nil)
	case n < 93:
		l.Count(queueName(w.rng.IntN(3)), Delivered, 1)
	case n < 94:
		l.DeleteQueue(queueName(w.rng.IntN(3)))
	default:
		o.with(func(e *Entry) { l.Load(e) })
	}
}

func queueName(i int) string { return fmt.Sprintf("/queue/e/%d", i) }

// with calls f with a random live entry that is not in handover, if there is one.
func (o *simOwner) with(f func(*Entry)) {
	for len(o.entries) > 0 {
		i := o.p.w.rng.IntN(len(o.entries))
		e := o.entries[i]
		if e.flags.has(flagRemoved) || e.Decided {
			o.entries[i] = o.entries[len(o.entries)-1]
			o.entries = o.entries[:len(o.entries)-1]
			continue
		}
		f(e)
		return
	}
}

func (o *simOwner) publish() {
	w, or := o.p.w, o.p.w.oracle
	or.counter++
	m := &message.Message{PublishedAt: w.clock, Priority: uint8(w.clock % 3), Group: []string{"", "a", "b"}[w.clock/3%3], Headers: map[string][]string{"h": {"v", ""}}}
	binary.BigEndian.PutUint64(m.ID[8:], or.counter)
	m.Body = []byte(fmt.Sprintf("%s %s", m.ID, strings.Repeat("b", w.rng.IntN(600))))
	or.bodies[m.ID] = string(m.Body)
	metas := make([]message.Meta, 1, 3)
	for i := range metas {
		metas[i] = message.Meta{Queue: queueName(w.rng.IntN(3)), Attempt: 1}
	}
	if w.chance(0.2) {
		metas = []message.Meta{{Queue: queueName(0), Attempt: 1}, {Queue: queueName(1), Attempt: 1}, {Queue: queueName(2), Attempt: 1, Extra: []byte{0x98, 0x06, 0x01}}}
	}
	var d *DedupKey
	if w.chance(0.2) {
		h := NewDedupKey(metas[0].Queue, strconv.Itoa(w.rng.IntN(20)))
		d = &h
	} else if or.counter%2 == 0 { // each message is sent several times, and some attempts arrive after its successor
		d = new(slotKey("", uint32(or.counter%3), 1+or.counter/24+or.counter%5/4))
	}
	if err := o.p.l.Accept(m, metas, d, m.ID); errors.Is(err, errSlotReused) {
		return
	} else if err != nil {
		panic(err)
	}
	for i := range metas {
		or.copies[copyOf{m.ID, metas[i].Queue}] = &copyState{}
	}
}

// check verifies the final state against the oracle.
func (w *world) check() {
	live := map[copyOf]string{}
	for _, p := range w.procs {
		w.checkLog(p)
		for e := range p.l.Entries() {
			c := copyOf{e.ID, e.Queue.Name}
			if other, twice := live[c]; twice {
				panic(fmt.Sprintf("%v is in %s and in %s", c, other, p.ledger))
			}
			live[c] = p.ledger
			if w.oracle.copies[c] == nil || w.oracle.copies[c].ended {
				panic(fmt.Sprintf("%v in %s was settled, or never published", c, p.ledger))
			}
		}
	}
	for c, s := range w.oracle.copies {
		if _, is := live[c]; s.acked && !s.settleStaged && !is {
			panic(fmt.Sprintf("%v is lost", c))
		}
	}
	w.checkDedup()
}

// checkDedup verifies that no deduplication key was stored twice within the window.
func (w *world) checkDedup() {
	type where struct {
		ledger string
		hash   DedupKey
	}
	last := map[where]int64{}
	for _, f := range w.all {
		h, records, err := decodeFrame(f.data)
		must(err)
		list, err := decodeRecords(nil, records, message.NoIntern)
		must(err)
		for i := range list {
			if r := &list[i]; r.kind == KindAccept && r.dedup != nil {
				k := where{f.ledger, *r.dedup}
				if t, ok := last[k]; ok && h.time-t < dedupWindow {
					panic(fmt.Sprintf("%s: a publish was stored twice within %d ns", f.ledger, h.time-t))
				}
				last[k] = h.time
			}
		}
	}
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}

// checkLog verifies that replaying from the start and from valid truncation points yields the live
// state. It then calls checkPins, checkContents and checkBalance.
func (w *world) checkLog(p *proc) {
	want := snapshot(p.l.state)
	watermark := p.l.compaction.loggedWatermark
	points := []uint64{1}
	for from := uint64(2); from <= watermark; from++ {
		if w.all[from-1].ledger == p.ledger {
			points = append(points, from)
		}
	}
	for len(points) > 12 { // keep the first and the last
		i := 1 + w.rng.IntN(len(points)-2)
		points = slices.Delete(points, i, i+1)
	}
	for _, from := range points {
		s := w.replay(p.ledger, from)
		if got := snapshot(s); got != want {
			panic(fmt.Sprintf("%s: the state replayed from %d (low watermark %d) differs\n--- replayed\n%s--- live\n%s", p.ledger, from, watermark, got, want))
		}
	}
	w.checkPins(p)
	w.checkContents(p)
	checkBalance(p)
}

// checkBalance verifies for each queue that the number of messages that entered equals the number
// that left plus the number that the ledger still holds.
func checkBalance(p *proc) {
	for _, q := range p.l.Audit().Queues {
		if in, out := TotalIn(&q.Counters), TotalOut(&q.Counters); in != out+q.Owned {
			panic(fmt.Sprintf("%s: %d messages entered %s, but %d left and %d are owned: %v", p.ledger, in, q.Name, out, q.Owned, q.Counters))
		}
		if q.Counters[Retried] != q.Counters[HandoversSent] {
			panic(fmt.Sprintf("%s: queue %s has %d handovers sent but %d retries counted with them", p.ledger, q.Name, q.Counters[HandoversSent], q.Counters[Retried]))
		}
	}
}

// replay applies a ledger's frames, including purged ones, starting at sequence from.
func (w *world) replay(ledger string, from uint64) *state {
	s := newState()
	next := uint64(0)
	for seq := from; seq <= uint64(len(w.all)); seq++ {
		f := w.all[seq-1]
		if f.ledger != ledger {
			continue
		}
		h, records, err := decodeFrame(f.data)
		must(err)
		if next != 0 && h.first != next || h.epoch < s.epoch {
			panic(fmt.Sprintf("%s: frame %d begins with %d, not %d (epoch %d after %d)", ledger, seq, h.first, next, h.epoch, s.epoch))
		}
		next = h.next()
		list, err := decodeRecords(nil, records, s.intern)
		must(err)
		must(checkRecordCount(&h, list))
		s.begin(&h, seq)
		for i := range list {
			s.apply(&list[i])
		}
		s.end()
	}
	return s
}

// checkPins recomputes the sizes and each frame's pin count (the number of live objects stored in
// the frame) and compares them with the state.
func (w *world) checkPins(p *proc) {
	pins := map[*frame]int{}
	s := p.l.state
	for e := range s.entries.all() {
		pins[e.at]++
		pins[e.metaAt()]++
	}
	for _, q := range s.queues {
		pins[q.countersAt]++
	}
	for _, n := range s.metadata.entries.All() {
		pins[n.at]++
	}
	for _, t := range s.senders {
		pins[t.at]++
	}
	for _, r := range s.receivers {
		pins[r.at]++
	}
	for _, d := range s.dedup.seen {
		pins[d.at]++
	}
	pins[s.secret.at]++
	delete(pins, nil)
	for f, n := range pins {
		if int(f.pins) != n || f.seq < s.frames.lowWatermark().seq {
			panic(fmt.Sprintf("%s: frame %d has %d pins, want %d (low watermark %d)", p.ledger, f.seq, f.pins, n, s.frames.lowWatermark().seq))
		}
	}
	var weight, details, bytes int64
	type bodyAt struct {
		seq   uint64
		index uint32
	}
	counted := map[bodyAt]bool{}
	for e := range s.entries.all() {
		weight += weightEntry
		details += int64(e.detailSize)
		if t := s.traced.get(e.Key); t.spans != "" {
			weight += weightTraced + int64(len(t.spans))
		}
		if at := (bodyAt{e.at.seq, e.index}); !counted[at] {
			counted[at] = true
			bytes += int64(e.Size)
		}
	}
	if weight += bytes; bytes != s.bytes {
		panic(fmt.Sprintf("%s has %d bytes, want %d", p.ledger, s.bytes, bytes))
	}
	for _, q := range s.queues {
		if q.countersAt != nil {
			weight += weightQueue + int64(len(q.Name))
		}
	}
	for n := range s.metadata.all() {
		weight += int64(len(n.name) + len(n.value))
	}
	if weight != s.weight || details != s.details {
		panic(fmt.Sprintf("%s has weight %d + %d, want %d + %d", p.ledger, s.weight, s.details, weight, details))
	}
}

// checkContents reads each entry's message and Meta by log position and compares them with the
// latest values in the complete log.
func (w *world) checkContents(p *proc) {
	messages, metas := map[Key]string{}, map[Key]string{}
	for _, f := range w.all {
		if f.ledger != p.ledger {
			continue
		}
		h, records, err := decodeFrame(f.data)
		must(err)
		ordinal := h.first
		must(eachRecord(records, func(_ uint32, raw []byte) error {
			r, err := decodeRecord(raw, message.NoIntern)
			must(err)
			switch r.kind {
			case KindAccept:
				for i := range r.to {
					messages[Key(ordinal+uint64(i))], metas[Key(ordinal+uint64(i))] = string(r.raw), string(r.to[i].raw)
				}
			case KindUpdate, KindDecide:
				c, err := contentOf(raw, 0)
				must(err)
				metas[r.key] = string(c.meta)
			}
			ordinal += r.ordinals()
			return nil
		}))
	}
	var list []*Entry
	var requests []readRequest
	for e := range p.l.entries.inOrder() {
		requests = append(requests, e.messageRequest(2*len(list)), e.metaRequest(2*len(list)+1))
		list = append(list, e)
	}
	runs := p.l.planReads(requests)
	p.start(func() func() {
		p.l.loader.fetcher.fetch(context.Background(), requests, runs, func(wt readRequest, c content) error {
			e := list[wt.entry/2]
			if wt.entry%2 == 0 && string(c.message) != messages[e.Key] {
				panic(fmt.Sprintf("%s: message of %d differs", p.ledger, e.Key))
			}
			if wt.entry%2 == 1 && string(c.meta) != metas[e.Key] {
				panic(fmt.Sprintf("%s: meta of %d differs", p.ledger, e.Key))
			}
			return nil
		}, func(_ readRequest, err error) { panic(err) })
		return func() {}
	})
	for len(p.coros) > 0 {
		p.run(p.coros[0])
	}
}
