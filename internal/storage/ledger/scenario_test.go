package ledger

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/message"
)

// These tests run the critical failure scenarios deterministically. TestSimulation, which injects
// random faults, reaches these scenarios only by chance.

// stageWorld starts a fault-free simulation with two open ledgers.
func stageWorld(t *testing.T) (w *world, a, b *proc) {
	t.Helper()
	w = newWorld(1, 2)
	w.faults, w.rate, w.manual = false, 0, true
	t.Cleanup(func() {
		for len(w.procs) > 0 {
			w.procs[0].crash()
		}
	})
	a, b = w.begin("sim-00"), w.begin("sim-01")
	w.finish(t)
	return w, a, b
}

// finish runs the simulation until it is idle.
func (w *world) finish(t *testing.T) {
	t.Helper()
	for range 100_000 {
		w.step()
		if w.steps%20 == 0 && w.quiet() {
			return
		}
	}
	t.Fatalf("simulation did not become idle: %s", w.busy())
}

// until runs the simulation until cond returns true.
func (w *world) until(t *testing.T, what string, cond func() bool) {
	t.Helper()
	for range 100_000 {
		if cond() {
			return
		}
		w.step()
	}
	t.Fatalf("step limit reached while waiting for %s", what)
}

// put publishes one message to the queues and returns its entries.
func (p *proc) put(t *testing.T, queues ...string) []*Entry {
	t.Helper()
	p.w.oracle.counter++
	m := &message.Message{Body: []byte("body")}
	m.ID[15] = byte(p.w.oracle.counter)
	metas := make([]message.Meta, len(queues))
	for i, q := range queues {
		metas[i] = message.Meta{Queue: q, Attempt: 1}
		p.w.oracle.copies[copyOf{m.ID, q}] = &copyState{}
	}
	p.w.oracle.bodies[m.ID] = "body"
	first := Key(p.l.last + 1)
	if err := p.l.Accept(m, metas, nil, nil); err != nil {
		t.Fatal(err)
	}
	p.w.finish(t)
	var entries []*Entry
	for i := range queues {
		entries = append(entries, p.l.Entry(first+Key(i)))
	}
	return entries
}

// successor crashes p and returns a new owner of its ledger.
func (p *proc) successor(t *testing.T) *proc {
	t.Helper()
	p.crash()
	q := p.w.begin(p.ledger)
	p.w.finish(t)
	return q
}

func (p *proc) live() (undecided, decided int) {
	for e := range p.l.Entries() {
		if e.Decided {
			decided++
		} else {
			undecided++
		}
	}
	return undecided, decided
}

// TestHandover_ResumesAfterCrash crashes a ledger's owner after Decide has committed a handover (a
// message transfer to another ledger). The message must not become deliverable again, and the
// handover must finish.
func TestHandover_ResumesAfterCrash(t *testing.T) {
	w, a, b := stageWorld(t)
	b.paused = true // the destination accepts nothing yet
	e := a.putWhilePaused(t, b)
	meta := a.l.Meta(e)
	meta.Error = "error sent with the handover"
	a.l.Decide(e, "sim-01", meta, nil)
	w.until(t, "the decision", func() bool { return e.Decided })
	a.crash()
	a = w.begin("sim-00")
	w.until(t, "recovery", func() bool { return a.l != nil })
	if undecided, decided := a.live(); undecided != 0 || decided != 1 {
		t.Fatalf("%d ready and %d decided, want 0 and 1", undecided, decided)
	}
	b.paused = false
	w.finish(t)
	if n, _ := a.l.Live(); n != 0 {
		t.Errorf("sender has %d live entries, want 0", n)
	}
	if n, _ := b.live(); n != 1 {
		t.Errorf("destination has %d entries, want 1", n)
	}
}

// putWhilePaused publishes a message, temporarily resuming other so that the simulation can become
// idle.
func (p *proc) putWhilePaused(t *testing.T, other *proc) *Entry {
	t.Helper()
	was := other.paused
	other.paused = false
	e := p.put(t, "/q")[0]
	other.paused = was
	return e
}

// TestHandover_StaleOwnerDoesNotDuplicate delivers a paused owner's handover request after the
// ledger's next owner has completed the same handover. The destination must not store the message
// twice.
func TestHandover_StaleOwnerDoesNotDuplicate(t *testing.T) {
	w, a, b := stageWorld(t)
	e := a.put(t, "/q")[0]
	a.l.Decide(e, "sim-01", a.l.Meta(e), nil)
	w.until(t, "the handover request", func() bool { return len(w.calls) > 0 })
	late := w.calls
	w.calls, a.paused = nil, true
	successor := w.begin("sim-00")
	w.until(t, "the successor's handover", func() bool {
		if successor.l == nil {
			return false
		}
		n, _ := successor.l.Live()
		return n == 0
	})
	w.clock += int64(3 * time.Hour)
	w.calls = append(w.calls, late...)
	w.until(t, "the late handover", func() bool { return len(w.calls) == 0 && len(b.posts) == 0 && b.l.idle() })
	if n, _ := b.live(); n != 1 {
		t.Errorf("destination has %d entries, want 1", n)
	}
	a.paused = false
	a.l.Count("", Refused, 1)
	w.until(t, "the stale owner to close", func() bool { return a.dead })
	w.finish(t)
}

// If the log is truncated during replay, recovery must start over and must not bring back
// acknowledged messages.
func TestRecovery_RestartsAfterConcurrentPurge(t *testing.T) {
	w, a, b := stageWorld(t)
	keep := a.put(t, "/q")[0]
	for range 12 {
		e := a.put(t, "/q")[0]
		a.l.Settle(e, Acknowledged, nil)
		w.finish(t)
	}
	// Rewrite the live state, but stop before the new low watermark (the oldest log position still
	// needed) is committed.
	watermark := a.l.frames.lowWatermark().seq
	a.l.compaction.schedule(uint64(len(w.all)) + 1)
	a.wake = w.clock
	w.until(t, "the live state to be rewritten", func() bool { return a.l.frames.lowWatermark().seq > watermark })
	a.paused = true
	reader := w.begin("sim-00")
	w.until(t, "a partial replay", func() bool { return reader.reads >= 3 })
	reader.paused, a.paused = true, false
	b.l.compaction.schedule(uint64(len(w.all)) + 1)
	b.wake = w.clock
	w.until(t, "the low watermarks to be committed", func() bool {
		return a.l.compaction.target == 0 && a.l.idle() && b.l.compaction.target == 0 && b.l.idle()
	})
	w.purge()
	if w.first < 10 {
		t.Fatalf("log starts at %d after the purge, want at least 10", w.first)
	}
	reader.paused = false
	w.until(t, "recovery", func() bool { return reader.l != nil })
	if n, _ := reader.l.Live(); n != 1 || reader.l.Entry(keep.Key) == nil {
		t.Errorf("got %d entries, want only the unsettled one", n)
	}
}

// When a message is stored for several queues, compaction must rewrite it only for the queues that
// have not acknowledged it.
func TestCompaction_SkipsSettledRecipients(t *testing.T) {
	w, a, _ := stageWorld(t)
	entries := a.put(t, "/1", "/2", "/3")
	a.l.Settle(entries[1], Acknowledged, nil)
	m := a.l.Meta(entries[2])
	m.Attempt, m.Error = 2, "once"
	a.l.UpdateMeta(entries[2], m, nil)
	w.finish(t)
	a.put(t, "/4")
	a.l.compaction.schedule(uint64(len(w.all)))
	a.wake = w.clock
	w.finish(t)
	w.purge()
	a = a.successor(t)
	var have []string
	for e := range a.l.Entries() {
		have = append(have, fmt.Sprint(e.Queue.Name, e.Attempt))
	}
	if want := []string{"/11", "/32", "/41"}; !slices.Equal(have, want) {
		t.Errorf("got entries %v after recovery, want %v", have, want)
	}
	w.checkContents(a)
}

// TestCompaction_KeepsNewestFrame checks that a purge keeps each ledger's newest frame (log
// message) even if no message is live. That frame makes the log reject a writer that assumes an
// empty ledger.
func TestCompaction_KeepsNewestFrame(t *testing.T) {
	w, a, _ := stageWorld(t)
	for range 5 {
		a.l.Settle(a.put(t, "/q")[0], Acknowledged, nil)
		w.finish(t)
	}
	for _, p := range slices.Clone(w.procs) {
		p.l.compaction.schedule(uint64(len(w.all)) + 1)
		p.wake = w.clock
	}
	w.finish(t)
	w.purge()
	if w.first < 8 {
		t.Fatalf("log starts at %d after the purge, want at least 8", w.first)
	}
	for _, name := range w.names {
		if w.lastOf(name) == 0 {
			t.Errorf("the purge removed all frames of %s", name)
		}
	}
	if _, err := w.store(&simPublish{ledger: "sim-00", expected: 0}); err == nil {
		t.Error("write with expected sequence 0 succeeded, want it fenced")
	}
}

// TestCommit_BarrierFencesLateFrame lets a commit time out, so that the ledger writes a barrier (a
// no-op frame) at the commit's log position and resends the records. The original frame must be
// rejected when it finally arrives.
func TestCommit_BarrierFencesLateFrame(t *testing.T) {
	w, a, _ := stageWorld(t)
	m := &message.Message{}
	m.ID[15] = 77
	w.oracle.copies[copyOf{m.ID, "/q"}] = &copyState{}
	if err := a.l.Accept(m, []message.Meta{{Queue: "/q"}}, nil, nil); err != nil {
		t.Fatal(err)
	}
	a.turn()
	late := w.wire
	w.wire = nil
	if len(late) != 1 {
		t.Fatalf("%d frames on the wire, want 1", len(late))
	}
	w.clock += int64(commitTimeout)
	a.wake = w.clock
	w.finish(t)
	if n, _ := a.l.Live(); n != 1 {
		t.Fatalf("%d messages, want 1", n)
	}
	if _, err := w.store(late[0]); err == nil {
		t.Error("late frame was written after its barrier, want it fenced")
	}
	w.checkLog(a)
}

// The resolver has no store, so it would panic if it sent a request.
func TestResolver_AcceptsLateAcknowledgment(t *testing.T) {
	var f pendingCommit
	f.acked.Store(7)
	r := resolver{acked: &f.acked}
	if got, err := r.attempt(t.Context()); err != nil || !got.written || got.seq != 7 {
		t.Errorf("got %+v and %v, want a commit that was written at 7", got, err)
	}
}

func TestCommit_WaitsLongerAfterSlowCommit(t *testing.T) {
	w, a, _ := stageWorld(t)
	for i, delay := range []time.Duration{commitTimeout * 3 / 4, 2 * commitTimeout} {
		m := &message.Message{}
		m.ID[15] = byte(i + 1)
		w.oracle.copies[copyOf{m.ID, "/q"}] = &copyState{}
		if err := a.l.Accept(m, []message.Meta{{Queue: "/q"}}, nil, nil); err != nil {
			t.Fatal(err)
		}
		w.until(t, "the frame is sent", func() bool { return len(w.wire) > 0 })
		w.clock += int64(delay)
		a.turn()
		if a.l.pending.resolving {
			t.Fatalf("commit %d: got a timeout after %v, want none", i, delay)
		}
		w.finish(t)
	}
}

// A replicated stream occasionally rejects a frame that closely follows the previous one. That must
// not make the ledger report a failed commit, which would mark its service as not ready.
func TestCommit_ResendsFrameWhenStreamIsBusy(t *testing.T) {
	w, a, _ := stageWorld(t)
	m := &message.Message{Body: []byte("body")}
	w.oracle.copies[copyOf{m.ID, "q"}], w.oracle.bodies[m.ID] = &copyState{}, "body"
	if err := a.l.Accept(m, []message.Meta{{Queue: "q", Attempt: 1}}, nil, nil); err != nil {
		t.Fatal(err)
	}
	w.until(t, "the frame is sent", func() bool { return len(w.wire) > 0 })
	rejected, frames := w.wire[0], len(w.all)
	w.wire = nil
	rejected.answer(0, jslog.ErrBusy)
	w.finish(t)
	if stored, _ := a.live(); stored != 1 || len(w.all) != frames+1 {
		t.Errorf("got %d messages in %d frames, want 1 message in 1 frame and no barrier", stored, len(w.all)-frames)
	}
}

// TestAdopt_IsIdempotent checks that a message imported from outside the ledgers with Adopt counts
// as a received handover and is stored once, even if it is adopted again before or after a
// failover.
func TestAdopt_IsIdempotent(t *testing.T) {
	_, a, _ := stageWorld(t)
	m := &message.Message{Body: []byte("body")}
	m.ID[15] = 99
	a.w.oracle.copies[copyOf{m.ID, "/q"}] = &copyState{}
	a.w.oracle.bodies[m.ID] = "body"
	once := NewDedupKey("/q", "\x00its name")
	adopt := func() {
		t.Helper()
		if err := a.l.Adopt(m, message.Meta{Queue: "/q", Attempt: 2, Error: "no luck"}, &once, nil); err != nil {
			t.Fatal(err)
		}
		a.w.finish(t)
	}
	adopt()
	adopt()
	a = a.successor(t)
	if !a.l.IsDuplicate(once) {
		t.Error("IsDuplicate = false after failover, want true")
	}
	adopt()
	q := a.l.Queue("/q")
	if n, _ := a.l.Live(); n != 1 || q.Counters.Get(HandoversReceived) != 1 || q.Counters.Get(Published) != 0 {
		t.Errorf("got %d messages, %d received and %d published, want 1, 1, 0", n, q.Counters.Get(HandoversReceived), q.Counters.Get(Published))
	}
	if audit := a.l.Audit(); len(audit.Receiving) != 0 {
		t.Errorf("got receiver windows %+v, want none", audit.Receiving)
	}
}
