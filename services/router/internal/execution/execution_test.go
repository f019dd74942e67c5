package execution

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/shard/clock"
	"github.com/waybill-mq/waybill/services/router/internal/shard/shardtest"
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
				r := &run{id: id, ExecutionRecord: wire.ExecutionRecord{User: id[:len(id)-1], Ended: int64(i)}}
				ss.add(r, wire.Usage{Memory: 10, Storage: 10}, new(clock.Tick))
			}
			ss.sort()
			var got []string
			for s := ss.firstExcess(room, 0); s != nil; s = ss.firstExcess(room, 0) {
				ss.evict(s)
				got = append(got, s.Execution)
			}
			if strings.Join(got, " ") != c.want {
				t.Errorf("%s, with room %+v: got the evictions %v, want %q", name, room, got, c.want)
			}
			if next := time.Duration(ss.alarms.Next()); next < minRetention {
				t.Errorf("%s: got a free id after %v, want at least %v", name, next, minRetention)
			}
		}
	}
}

func TestMinRetention_OutlastsLateRequests(t *testing.T) {
	if latest := requestValidity + clientwire.MaxClockSkew; minRetention <= latest {
		t.Errorf("got a minimum retention of %v, want more than %v", minRetention, latest)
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
		route := &routeSnapshot{ExecutionCounts: protocol.ExecutionCounts{Ready: tt.ready}, reported: tt.reported, blocked: tt.blocked}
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

func TestTick_BusyLargeRunDelaysCheckByOneTick(t *testing.T) {
	table := &Table{Clock: new(clock.Tick), summaries: summaries{isPruned: true}}
	small, large := &run{id: "small"}, &run{id: "large", queues: make(nameSet, shardhost.StepSize)}
	table.touch(small)
	for tick, want := range []bool{true, false} {
		table.touch(large)
		table.Tick()
		if small.isDue != want {
			t.Errorf("after tick %d: got a waiting check %t, want %t", tick, small.isDue, want)
		}
	}
}
