package execution

import (
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

func TestSummaries_EvictOldestOfFullShare(t *testing.T) {
	for name, c := range map[string]struct{ ended, want string }{ // a letter names the user; there is room for six
		"within the shares":      {"a1 a2 a3 b1 b2 b3", ""},
		"one busy user":          {"b1 b2 a1 a2 a3 a4 a5 a6 a7", "a1 a2 a3"},
		"above an equal part":    {"b1 b2 b3 c1 d1 a1 a2 a3 a4", "a1"},
		"room is full":           {"b1 b2 a1 a2 a3 c1 c2", "a1"},
		"without authentication": {"1 2 3 4 5 6 7", "1"},
		"newest of each user":    {"a1 b1 c1 d1 e1 f1 g1", ""},
	} {
		for _, room := range []wire.Usage{{Memory: 60}, {Storage: 60}} {
			var ss summaries
			for i, id := range slices.Backward(strings.Fields(c.ended)) {
				r := &run{id: id, User: id[:len(id)-1], Ended: int64(i)}
				ss.add(r, wire.Usage{Memory: 10, Storage: 10}, new(clock.Tick))
			}
			var got []string
			for s := ss.firstExcess(room, 0, false); s != nil; s = ss.firstExcess(room, 0, false) {
				ss.evict(s)
				got = append(got, s.execution())
			}
			if strings.Join(got, " ") != c.want {
				t.Errorf("%s, with room %+v: got the evictions %v, want %q", name, room, got, c.want)
			}
			if s := ss.takeFreeable(int64(MinRetention) - 1); s != nil {
				t.Errorf("%s: got the free id %s, want none before %v", name, s.execution(), MinRetention)
			}
		}
	}
}

func TestSummaries_EvictOnlySkipsWithHistory(t *testing.T) {
	var ss summaries
	usage, room := wire.Usage{Memory: 10}, wire.Usage{Memory: 1}
	for _, id := range []string{"a1", "a2", "a3"} {
		ss.add(&run{id: id, User: "a"}, usage, new(clock.Tick))
	}
	skipping := &run{id: "b1", User: "b", Ended: 1, ItemCounts: map[string][2]int64{"": {0, 1}}, SkippedUsage: usage}
	ss.add(skipping, usage, new(clock.Tick))
	if s := ss.firstExcess(room, 0, true); s == nil || s.execution() != "b1" || !ss.evictSkips(s) {
		t.Fatalf("got %+v, want the skipped dead letters of b1", s)
	}
	if s := ss.firstExcess(room, 0, true); s != nil {
		t.Errorf("got %s after the skipped dead letters, want no further eviction", s.execution())
	}
}

func TestSummaries_FreeIDOnceAfterItsLastUse(t *testing.T) {
	var ss summaries
	r := &run{id: "a", Application: "shop"}
	ss.add(r, wire.Usage{}, new(clock.Tick))
	s := ss.find(r)
	ss.evict(s)
	ss.clearSkips(r, 1)
	for i, c := range []struct {
		now  int64
		want *summary
	}{{int64(MinRetention), nil}, {int64(MinRetention) + 1, s}, {int64(defaultRetention), nil}} {
		if got := ss.takeFreeable(c.now); got != c.want {
			t.Errorf("call %d: got %v, want %v", i, got, c.want)
		}
	}
	ss.remove(s)
	if len(ss.byApplication) > 0 || ss.evictions.Next() != clock.Never {
		t.Errorf("got %+v after the last summary, want no application and no eviction", ss)
	}
}

func TestMinRetention_OutlastsLateRequests(t *testing.T) {
	if latest := requestValidity + clientwire.MaxClockSkew; MinRetention <= latest {
		t.Errorf("got a minimum retention of %v, want more than %v", MinRetention, latest)
	}
}

func TestSnapshot_AddsHoldings(t *testing.T) {
	for name, c := range map[string]struct {
		delayed, dead wire.Holding
		idle          bool
	}{
		"nothing":                   {idle: true},
		"delayed message":           {delayed: wire.Holding{Stored: 1}},
		"returning retry":           {delayed: wire.Holding{Returning: 1}},
		"cancelled delayed message": {delayed: wire.Holding{Discarded: 1}, idle: true},
		"dead letter":               {dead: wire.Holding{Stored: 1}, idle: true},
		"redrive":                   {dead: wire.Holding{Returning: 1}},
		"discarded dead letter":     {dead: wire.Holding{Discarded: 1}, idle: true},
	} {
		s := &snapshot{routes: map[string]*routeSnapshot{}}
		s.addHoldings(wire.HoldingsReply{Routes: map[string]wire.Holding{"r": c.delayed}}, wire.HoldingsReply{Routes: map[string]wire.Holding{"r": c.dead}})
		if s.isIdle() != c.idle {
			t.Errorf("%s: got idle %v, want %v", name, s.isIdle(), c.idle)
		}
	}
}

func TestSnapshot_IsNotIdleWithoutServices(t *testing.T) {
	s := &snapshot{routes: map[string]*routeSnapshot{}, state: protocol.ExecutionRunning}
	Services{Targets: &shardtest.Targets{AreUnknown: true}}.complete(t.Context(), s)
	if s.isIdle() {
		t.Error("got an idle execution, want a reason that its counts are unknown")
	}
}

func TestSnapshot_HasNewWorkOnlyIfCertain(t *testing.T) {
	for name, tt := range map[string]struct {
		ready, reported, blocked int64
		doubt                    string
		want                     bool
	}{
		"blocked":                        {ready: 1, blocked: 1},
		"blocked and still in the depth": {ready: 2, reported: 1, blocked: 1},
		"dead letters unknown":           {ready: 1, doubt: "the broker is unavailable"},
		"unblocked in the shard":         {ready: 3, reported: 1, blocked: 1, want: true},
		"unblocked on the broker":        {ready: 1, reported: 1, want: true},
	} {
		route := &routeSnapshot{Ready: tt.ready, reported: tt.reported, blocked: tt.blocked}
		c := &snapshot{routes: map[string]*routeSnapshot{"r": route}, doubt: tt.doubt}
		if got := c.hasNewWork(); got != tt.want {
			t.Errorf("%s: got %t, want %t", name, got, tt.want)
		}
	}
}

func TestSnapshot_ShowsMessageInHandoverOnce(t *testing.T) {
	s := &snapshot{routes: map[string]*routeSnapshot{"r": {ExecutionCounts: protocol.ExecutionCounts{Published: 2, Delayed: 1, InHandover: 3}}}}
	s.dropDoubleCounts()
	if got := s.total(); got.Delayed != 1 || got.InHandover != 1 {
		t.Errorf("got %+v, want one delayed message and one in handover", got)
	}
}
