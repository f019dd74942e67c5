package ready

import (
	"cmp"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// readyModel pairs a List with a sorted slice as its reference model.
type readyModel struct {
	list List
	want []*broker.Entry // sorted by key
	out  []*broker.Entry // popped entries that may be requeued
	key  ledger.Key
}

func (m *readyModel) insert(e *broker.Entry) {
	i, _ := slices.BinarySearchFunc(m.want, e.Key, func(x *broker.Entry, k ledger.Key) int { return int(x.Key) - int(k) })
	m.want = slices.Insert(m.want, i, e)
	m.list.Push(e)
}

func TestList_KeepsKeyOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := &readyModel{}
		t.Repeat(map[string]func(*rapid.T){
			"new": func(t *rapid.T) {
				for range rapid.IntRange(1, 50).Draw(t, "n") {
					m.key++
					m.insert(&broker.Entry{Key: m.key})
				}
			},
			"Pop": func(t *rapid.T) {
				for range rapid.IntRange(1, 50).Draw(t, "n") {
					e := m.list.Pop()
					if len(m.want) == 0 {
						if e != nil {
							t.Fatalf("popped %d from an empty list", e.Key)
						}
						return
					}
					if e != m.want[0] {
						t.Fatalf("popped %v, want %d", e, m.want[0].Key)
					}
					m.want, m.out = m.want[1:], append(m.out, e)
				}
			},
			"back": func(t *rapid.T) {
				if len(m.out) == 0 {
					return
				}
				i := rapid.IntRange(0, len(m.out)-1).Draw(t, "which")
				e := m.out[i]
				m.out = slices.Delete(m.out, i, i+1)
				m.insert(e)
			},
			"Remove": func(t *rapid.T) {
				if len(m.want) == 0 {
					return
				}
				i := rapid.IntRange(0, len(m.want)-1).Draw(t, "which")
				if !m.list.Remove(m.want[i]) {
					t.Fatalf("%d was not found", m.want[i].Key)
				}
				m.want = slices.Delete(m.want, i, i+1)
			},
			"Remove absent entry": func(t *rapid.T) {
				if len(m.out) > 0 && m.list.Remove(m.out[0]) {
					t.Fatal("removed an entry that was already popped")
				}
			},
			"": func(t *rapid.T) {
				if m.list.size != len(m.want) {
					t.Fatalf("size %d, want %d", m.list.size, len(m.want))
				}
				n := 0
				m.list.Scan(func(e *broker.Entry) bool {
					n++
					return slices.Contains(m.want, e)
				})
				if n != len(m.want) {
					t.Fatalf("scanned %d entries, want %d", n, len(m.want))
				}
			},
		})
	})
}

func TestList_AbsorbsOlderEntries(t *testing.T) {
	var older, newer List
	for key := range ledger.Key(10) {
		older.Push(&broker.Entry{Key: key})
	}
	older.Pop()
	for key := ledger.Key(10); key < 15; key++ {
		newer.Push(&broker.Entry{Key: key})
	}
	newer.Push(&broker.Entry{Key: 3}) // a requeued entry
	newer.absorb(&older)
	if older.size != 0 || newer.size != 15 {
		t.Fatalf("got sizes %d and %d, want 0 and 15", older.size, newer.size)
	}
	last := ledger.Key(0)
	for e := newer.Pop(); e != nil; e = newer.Pop() {
		if e.Key < last {
			t.Fatalf("%d after %d", e.Key, last)
		}
		last = e.Key
	}
}

// A PriorityQueue stays ordered by priority and key across requeues, removals and changes of the
// priority cap.
func TestPriorityQueue_OrdersByPriorityThenKey(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var u PriorityQueue
		var want []*broker.Entry
		key := ledger.Key(0)
		order := func() {
			slices.SortFunc(want, func(a, b *broker.Entry) int {
				return cmp.Or(int(min(b.Priority, u.maxPriority))-int(min(a.Priority, u.maxPriority)), int(a.Key)-int(b.Key))
			})
		}
		t.Repeat(map[string]func(*rapid.T){
			"Push": func(t *rapid.T) {
				key++
				e := &broker.Entry{Key: key, Priority: rapid.Uint8Range(0, 5).Draw(t, "priority")}
				u.Push(e)
				want = append(want, e)
			},
			"Pop and Push back": func(*rapid.T) {
				if e := u.Pop(); e != nil {
					u.Push(e)
				}
			},
			"Pop": func(t *rapid.T) {
				order()
				if e := u.Pop(); len(want) > 0 && e != want[0] || len(want) == 0 && e != nil {
					t.Fatalf("popped the wrong entry %v out of %d", e, len(want))
				}
				want = want[min(1, len(want)):]
			},
			"Remove": func(t *rapid.T) {
				if len(want) == 0 {
					return
				}
				i := rapid.IntRange(0, len(want)-1).Draw(t, "which")
				if !u.Remove(want[i]) || u.Remove(want[i]) {
					t.Fatal("Remove did not succeed exactly once")
				}
				want = slices.Delete(want, i, i+1)
			},
			"take": func(*rapid.T) {
				var older List
				first := slices.MinFunc(append(slices.Clone(want), &broker.Entry{Key: key + 1}), func(a, b *broker.Entry) int { return int(a.Key) - int(b.Key) })
				if first.Key == 1 {
					return
				}
				e := &broker.Entry{Key: first.Key - 1, Priority: 3}
				older.Push(e)
				u.Absorb(&older)
				want = append(want, e)
			},
			"limit": func(t *rapid.T) { u.SetMaxPriority(rapid.Uint8Range(0, 6).Draw(t, "max priority")) },
			"": func(t *rapid.T) {
				order()
				if u.size != len(want) || len(want) > 0 && u.Peek() != want[0] {
					t.Fatalf("%d entries, want %d; next %v", u.size, len(want), u.Peek())
				}
				n := 0
				u.Scan(func(*broker.Entry) bool { n++; return true })
				if n != len(want) {
					t.Fatalf("scanned %d entries, want %d", n, len(want))
				}
			},
		})
	})
}

func TestHeap_OrdersByDueTimeThenKey(t *testing.T) {
	h := NewDueHeap()
	for key, due := range map[ledger.Key]int64{1: 30, 2: 10, 3: 20, 4: 10, 5: 5, 6: 1} {
		h.Add(&broker.Entry{Key: key, Due: due})
	}
	var got []ledger.Key
	for ; h.First() != nil; h.RemoveFirst() {
		got = append(got, h.First().Key)
	}
	if want := []ledger.Key{6, 5, 2, 4, 3, 1}; !slices.Equal(got, want) {
		t.Errorf("keys: got %v, want %v", got, want)
	}
}

// Entries that move from a remote broker to the ledger must stay out of the heap, which is searched linearly.
func TestList_InsertsLedgerEntriesBeforeRemoteOnes(t *testing.T) {
	var list List
	moved := &broker.Entry{Key: broker.RemoteKey + 1}
	for _, e := range []*broker.Entry{{Key: 1}, moved, {Key: broker.RemoteKey + 2}} {
		list.Push(e)
	}
	list.Remove(moved)
	list.Push(&broker.Entry{Key: 2})
	list.Push(&broker.Entry{Key: 3})
	var all, remote []ledger.Key
	list.visitRemote(func(e *broker.Entry) { remote = append(remote, e.Key) })
	for e := list.Pop(); e != nil; e = list.Pop() {
		all = append(all, e.Key)
	}
	if want := []ledger.Key{1, 2, 3, broker.RemoteKey + 2}; !slices.Equal(all, want) || !slices.Equal(remote, want[3:]) || list.requeued != nil {
		t.Errorf("got keys %v, remote keys %v and heap %v; want %v, the last of them and no heap", all, remote, list.requeued, want)
	}
}
