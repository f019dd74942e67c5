package migrate

import (
	"slices"
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
)

// A segment is a period in which a queue's publishes went to one broker, so a message's broker
// identifies its segment. If the queue used that broker twice, the message's tag or key selects the
// segment.
func TestSegments_LocateMessages(t *testing.T) {
	s := segments{{BrokerID: "a"}, {BrokerID: builtin.Name, Since: 3}, {BrokerID: "b", Since: 5}, {BrokerID: "a", Since: 8}, {BrokerID: builtin.Name, Since: 9, FirstKey: 40}}
	for _, c := range []struct {
		at   string
		mark ledger.Key
		want int
	}{{"a", 0, 0}, {"a", 7, 0}, {"a", 8, 3}, {"a", 20, 3}, {"b", 0, 2}, {"b", 9, 2}, {"c", 0, -1}} {
		if got := s.indexOnBroker(c.at, c.mark); got != c.want {
			t.Errorf("tag %d on %s: got segment %d, want %d", c.mark, c.at, got, c.want)
		}
	}
	for key, want := range map[ledger.Key]int{1: 1, 39: 1, 40: 4} {
		if got := s.indexOnBuiltin(builtin.Name, key); got != want {
			t.Errorf("builtin key %d: got segment %d, want %d", key, got, want)
		}
	}
	if s.publishTag() != 9 || s[:4].publishTag() != 8 || s[:3].publishTag() != 0 || !s.brokerRecurs(0) || s.brokerRecurs(2) {
		t.Errorf("got tags %d, %d, %d, want 9, 8, 0 and a recurring first broker", s.publishTag(), s[:4].publishTag(), s[:3].publishTag())
	}
	if s.activeIndex() != 0 || !s.hasPending() || s.withDrained(0).activeIndex() != 1 || s.withDrained(0).withDrained(1).withDrained(2).withDrained(3).hasPending() {
		t.Error("wrong active segment")
	}
}

func TestSegments_SpillOnlyBehindTheLedger(t *testing.T) {
	a, b := segment{BrokerID: "a"}, segment{BrokerID: "b"}
	stored, spilled := segment{BrokerID: builtin.Name, Since: 3}, segment{BrokerID: builtin.Name, Since: 7, Spilled: true}
	for name, c := range map[string]struct {
		have segments
		tag  ledger.Key
		ok   bool
	}{
		"behind the ledger":       {segments{spilled, stored, a}, 0, true},
		"behind spilled messages": {segments{spilled, stored, spilled, a}, 7, true},
		"behind a drained broker": {segments{b, spilled, stored, a}.withDrained(0), 0, true},
		"past a drained broker":   {segments{spilled, b, stored, a}.withDrained(1), 0, true},
		"behind another broker":   {segments{spilled, b, stored, a}, 0, false},
		"behind the same broker":  {segments{spilled, a, stored, a}, 0, true},
		"not behind the ledger":   {segments{spilled, b, a}, 0, false},
	} {
		if tag, ok := c.have.spillTag(); tag != c.tag || ok != c.ok {
			t.Errorf("%s: got tag %d and %v, want %d and %v", name, tag, ok, c.tag, c.ok)
		}
	}
}

// Compaction drops only the segments that do not affect ordering.
func TestSegments_Compact(t *testing.T) {
	counts := func(x segment) bool { return x.BrokerID != "gone" }
	a, b, gone := segment{BrokerID: "a"}, segment{BrokerID: "b", Since: 2}, segment{BrokerID: "gone", Since: 3}
	again := segment{BrokerID: "a", Since: 4}
	over := func(x segment) segment {
		x.Drained = true
		return x
	}
	for name, c := range map[string]struct{ have, want segments }{
		"one broker":                     {segments{a}, nil},
		"return with no segment between": {segments{a, gone, again}, nil},
		"two brokers":                    {segments{a, b}, segments{a, b}},
		"return with a segment between":  {segments{a, b, again}, segments{a, b, again}},
		"return to a drained broker":     {segments{over(a), b, again}, segments{b, again}},
		"drained but still declared":     {segments{over(a), b}, segments{over(a), b}},
		"irrelevant segment between":     {segments{b, a, gone, again}, segments{b, a}},
		"current segment is irrelevant":  {segments{a, gone}, segments{a, gone}},
	} {
		if got := c.have.compact(counts); !slices.Equal(got, c.want) {
			t.Errorf("%s: compact(%v) = %v, want %v", name, c.have, got, c.want)
		}
	}
}
