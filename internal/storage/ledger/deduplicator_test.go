package ledger

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func slotKey(publisher string, index uint32, number uint64) DedupKey {
	return NewSlotKey(publisher, clientwire.PublishSlot{Session: 1, Index: index, Number: number})
}

// acceptInSlot stages a message with the given id. All calls use one slot.
func (p *proc) acceptInSlot(id byte, number uint64) error {
	m := &message.Message{ID: protocol.MessageID{id}, Body: []byte("body")}
	p.w.oracle.copies[copyOf{m.ID, "q"}], p.w.oracle.bodies[m.ID] = &copyState{}, "body"
	return p.l.Accept(m, []message.Meta{{Queue: "q", Attempt: 1}}, new(slotKey("", 0, number)), nil)
}

func TestPublishSlot_KeepsLatestReceiptOverCompactionAndFailover(t *testing.T) {
	w, a, _ := stageWorld(t)
	if err := errors.Join(a.acceptInSlot(1, 1), a.acceptInSlot(2, 2), a.acceptInSlot(3, 2)); err != nil {
		t.Fatal(err)
	}
	w.finish(t)
	seq := a.l.seq
	check := func(when string) {
		if err := a.acceptInSlot(4, 1); protocol.CodeOf(err) != protocol.CodeTimeout {
			t.Errorf("%s: got %v for a late attempt, want TIMEOUT", when, err)
		}
		err := a.acceptInSlot(5, 2)
		if got := a.l.deduplicator.duplicates; err != nil || len(got) != 1 || got[0].ID[0] != 2 || got[0].Seq != seq {
			t.Errorf("%s: got %+v and %v, want the receipt of message 2 at sequence %d", when, got, err, seq)
		}
		w.finish(t)
		if a.l.messages != 2 || len(a.l.dedup.seen) != 1 {
			t.Errorf("%s: got %d messages and %d keys, want 2 and 1", when, a.l.messages, len(a.l.dedup.seen))
		}
	}
	check("after the commit")
	a = a.successor(t)
	check("after a failover")
	a.l.compaction.schedule(seq + 1)
	w.until(t, "compaction", func() bool { return a.l.compaction.loggedWatermark > seq })
	a = a.successor(t)
	check("after compaction")
}

func TestPublishSlot_CommitKeepsLaterStagedMessage(t *testing.T) {
	_, a, _ := stageWorld(t)
	d, first, second := a.l.deduplicator, slotKey("", 0, 1), slotKey("", 0, 2)
	d.stage(first)
	d.addDuplicate(first, "first")
	d.stage(second)
	d.addDuplicate(second, "second")
	if got := d.committed(first); !slices.Equal(got, []any{"first"}) || !a.l.IsDuplicate(second) {
		t.Errorf("got duplicates %v and staged keys %v, want the first duplicate and the second key", got, d.staged)
	}
}

func TestPublishSlot_StateDoesNotGrowAndExpires(t *testing.T) {
	t.Parallel()
	const slots, end = 64, 5 * dedupWindow
	var index dedupIndex
	at := &frame{}
	for now := int64(1); now < end; now += dedupBucket / 10 {
		index.expire(now)
		for i := range uint32(slots) {
			index.put(dedupEntry{key: slotKey("", i, uint64(now))}, dedupGroup{bucket: bucketOf(now)}, at)
		}
	}
	got := []int{len(index.seen), int(index.size(end)), index.slotsOf(0, end), int(at.pins), len(index.buckets[0].names)}
	if want := slices.Repeat([]int{slots}, len(got)); !slices.Equal(got, want) {
		t.Errorf("got sizes %v, want %v", got, want)
	}
	index.expire(end + dedupWindow)
	if len(index.seen)+len(index.buckets)+int(at.pins) != 0 {
		t.Errorf("got %d keys, %d buckets and %d pins after the window, want 0", len(index.seen), len(index.buckets), at.pins)
	}
}

func TestPublishSlot_LimitIsPerPublisher(t *testing.T) {
	w, a, _ := stageWorld(t)
	d, extra := a.l.deduplicator, slotKey("alice", maxSlots, 1)
	a.l.dedup.put(dedupEntry{key: slotKey("alice", 0, 1)}, dedupGroup{bucket: bucketOf(d.now())}, &frame{})
	a.l.dedup.addToCounts(extra, dedupGroup{bucket: bucketOf(d.now())}, maxSlots/2-1)
	for key, want := range map[DedupKey]error{extra: ErrNoPublishSlot, slotKey("alice", 0, 2): nil, slotKey("bob", 0, 1): nil, NewDedupKey("q", "id"): nil} {
		if isDuplicate, err := d.check(key, true); isDuplicate || !errors.Is(err, want) {
			t.Errorf("check(%x) = %v, %v, want false, %v", key, isDuplicate, err, want)
		}
	}
	w.clock += 2 * dedupWindow
	if _, err := d.check(extra, true); err != nil {
		t.Errorf("got %v after the slots expired, want no error", err)
	}
}

func TestPublishSlot_ReshardKeepsHighestNumber(t *testing.T) {
	t.Parallel()
	m := offlineMesh{}
	for name, n := range map[string]byte{"router-00": 4, "router-01": 9, "router-02": 7} {
		m.commit(t, name, 1, appendAccept(nil, &message.Message{ID: protocol.MessageID{n}}, []message.Meta{{Queue: "q"}}, nil, new(slotKey("", 0, uint64(n))), 0))
	}
	m = m.reshard(t, 2)
	for _, name := range []string{"router-00", "router-01"} {
		if got := m.replay(t, name).dedup.seen[slotKey("", 0, 1).name]; got.number != 9 || got.id[0] != 9 {
			t.Errorf("%s: got %+v, want message 9", name, got)
		}
	}
}

func TestCheckDedupShare_RefusesOnlyTheLargeUser(t *testing.T) {
	const large, small = 1, 2
	l := &Ledger{state: newState()}
	l.deduplicator = newDeduplicator(l.state, fixedClock{})
	l.dedup.put(dedupEntry{}, dedupGroup{owner: large}, &frame{})
	l.dedup.addToCounts(DedupKey{}, dedupGroup{owner: large}, maxDedup/8*7-1)
	if a, b := l.CheckDedupShare(large), l.CheckDedupShare(small); a == nil || b != nil {
		t.Errorf("got %v for the large user and %v for the small one, want ErrDedupFull and nil", a, b)
	}
}

// fixedClock is an env that provides only the time.
type fixedClock struct{ env }

func (fixedClock) now() time.Time { return time.Unix(0, 0) }
