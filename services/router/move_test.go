package router

import (
	"slices"
	"testing"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
)

// What comes after a queue's old places are empty, and before what waited for that goes
// on, does not pass it.
func TestNothingPassesWhatIsParked(t *testing.T) {
	l := &shard{s: &Service{builtin: builtin.New("", nil)}, placed: &placement{}}
	q := newQueue("q", l)
	q.policy = &policy{fifo: true}
	q.groups = make(map[uint64]*group)
	q.stays = stays{{At: "rabbit"}, {At: builtin.Name, Since: 1, From: 5}}
	first, second := &broker.Entry{Key: 5}, &broker.Entry{Key: 6}
	q.add(first)
	q.add(second)
	if q.ready.size != 0 {
		t.Error("it is ready before what came before it")
	}
	if len(q.migration.get().parked) != 2 || q.migration.get().parked[0] != first || q.migration.get().parked[1] != second {
		t.Errorf("there waits %v", q.migration.get().parked)
	}
	q.stays = q.stays.end(0)
	q.unpark()
	third := &broker.Entry{Key: 7}
	q.add(third)
	if next := q.ready.pop(); next != first || q.ready.size != 0 {
		t.Errorf("the first to be delivered is %v", next)
	}
	for _, want := range []*broker.Entry{second, third} {
		q.take(first)
		q.end(first)
		if first = q.ready.pop(); first != want {
			t.Errorf("there follows %v, want %v", first, want)
		}
	}
}

// In which stay a message was published is known by where it is, and where its queue has
// come back to by its mark, or its key.
func TestStays(t *testing.T) {
	s := stays{{At: "a"}, {At: builtin.Name, Since: 3}, {At: "b", Since: 5}, {At: "a", Since: 8}, {At: builtin.Name, Since: 9, From: 40}}
	for _, c := range []struct {
		at   string
		mark ledger.Key
		want int
	}{{"a", 0, 0}, {"a", 7, 0}, {"a", 8, 3}, {"a", 20, 3}, {"b", 0, 2}, {"b", 9, 2}, {"c", 0, -1}} {
		if got := s.of(c.at, c.mark); got != c.want {
			t.Errorf("what is marked %d at %s is of stay %d, want %d", c.mark, c.at, got, c.want)
		}
	}
	for key, want := range map[ledger.Key]int{1: 1, 39: 1, 40: 4} {
		if got := s.ofKey(builtin.Name, key); got != want {
			t.Errorf("what has the key %d in the mesh is of stay %d, want %d", key, got, want)
		}
	}
	if s.mark() != 9 || s[:4].mark() != 8 || s[:3].mark() != 0 || !s.returns(0) || s.returns(2) {
		t.Errorf("marks are %d, %d, %d", s.mark(), s[:4].mark(), s[:3].mark())
	}
	if s.first() != 0 || !s.wait() || s.end(0).first() != 1 || s.end(0).end(1).end(2).end(3).wait() {
		t.Error("the wrong one is first")
	}
}

// Stays that make no difference are forgotten, and no others.
func TestStaysThatMakeNoDifference(t *testing.T) {
	counts := func(x stay) bool { return x.At != "gone" }
	a, b, gone := stay{At: "a"}, stay{At: "b", Since: 2}, stay{At: "gone", Since: 3}
	again := stay{At: "a", Since: 4}
	over := func(x stay) stay {
		x.Over = true
		return x
	}
	for name, c := range map[string]struct{ have, want stays }{
		"one place":                     {stays{a}, nil},
		"back with nothing in between":  {stays{a, gone, again}, nil},
		"two places":                    {stays{a, b}, stays{a, b}},
		"back with something between":   {stays{a, b, again}, stays{a, b, again}},
		"back, and nothing of before":   {stays{over(a), b, again}, stays{b, again}},
		"over, and there still":         {stays{over(a), b}, stays{over(a), b}},
		"what is gone comes in between": {stays{b, a, gone, again}, stays{b, a}},
		"now it is at what is gone":     {stays{a, gone}, stays{a, gone}},
	} {
		if got := c.have.shorten(counts); !slices.Equal(got, c.want) {
			t.Errorf("%s: of %v there is %v, want %v", name, c.have, got, c.want)
		}
	}
}

// A note of a version that knew of one change at a time says the same as before.
func TestEarlierNoteOfAMove(t *testing.T) {
	now, err := readStays([]byte(`[{"at":"a"},{"at":"b","since":5}]`))
	if want := (stays{{At: "a"}, {At: "b", Since: 5}}); err != nil || !slices.Equal(now, want) {
		t.Errorf("one of now says %v, %v, want %v", now, err, want)
	}
	s, err := readStays([]byte(`{"to":"b","from":7,"until":3,"emptied":["a"],"ended":true}`))
	if want := (stays{{At: "a", Over: true}, {At: "b", From: 7}}); err != nil || !slices.Equal(s, want) {
		t.Errorf("it says %v, %v, want %v", s, err, want)
	}
}
