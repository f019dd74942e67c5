package execution

import (
	"slices"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

func TestSummaries_ExpireByAgeAndSize(t *testing.T) {
	const roomy = 1 << 20
	for name, c := range map[string]struct {
		age      time.Duration
		maxBytes int64
		want     []string
	}{
		"young":                   {retention - time.Second, roomy, nil},
		"old":                     {retention + time.Second, roomy, []string{"a", "b"}},
		"no room, but very young": {minRetention - time.Second, 0, nil},
		"room for one":            {minRetention, 1000 + ledger.MemoryPerMetadata + 1, []string{"a"}},
	} {
		var ss summaries
		for id, ended := range map[string]int64{"a": 1, "b": 2, scope.DiagnosisPrefix + "x": 0} {
			ss.add(&run{id: id, ExecutionRecord: wire.ExecutionRecord{Ended: ended}}, 1000, 0)
		}
		ss.sort()
		var got []string
		now := &clock.Tick{Now: int64(c.age), Wall: int64(c.age)}
		for s, ok := ss.takeExpired(now, c.maxBytes); ok; s, ok = ss.takeExpired(now, c.maxBytes) {
			got = append(got, s.Execution)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: got the expired summaries %v, want %v", name, got, c.want)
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
		delayed, dead   wire.Holding
		imports         int64
		idle, abandoned bool
	}{
		"nothing":                   {idle: true},
		"delayed message":           {delayed: wire.Holding{Stored: 1}},
		"returning retry":           {delayed: wire.Holding{Returning: 1}},
		"cancelled delayed message": {delayed: wire.Holding{Discarded: 1}, idle: true},
		"lost delayed message":      {delayed: wire.Holding{Lost: 1}, idle: true, abandoned: true},
		"dead letter":               {dead: wire.Holding{Stored: 1}, idle: true},
		"redrive":                   {dead: wire.Holding{Returning: 1}},
		"discarded dead letter":     {dead: wire.Holding{Discarded: 1}, idle: true, abandoned: true},
		"unfinished import":         {dead: wire.Holding{Stored: 1, Imported: 1}, imports: 2},
		"finished import":           {dead: wire.Holding{Stored: 2, Imported: 2}, imports: 2, idle: true},
	} {
		s := &snapshot{routes: map[string]*routeSnapshot{}, imports: c.imports}
		s.addHoldings(wire.HoldingsReply{Routes: map[string]wire.Holding{"r": c.delayed}}, wire.HoldingsReply{Routes: map[string]wire.Holding{"r": c.dead}})
		if s.isIdle() != c.idle || s.abandoned != c.abandoned {
			t.Errorf("%s: got idle %v and abandoned %v, want %v and %v", name, s.isIdle(), s.abandoned, c.idle, c.abandoned)
		}
	}
}

func TestSnapshot_IsNotIdleWithoutServices(t *testing.T) {
	s := &snapshot{routes: map[string]*routeSnapshot{}, state: protocol.ExecutionClosed}
	Services{Holders: func() (string, string) { return "", "" }}.complete(t.Context(), s)
	if s.isIdle() {
		t.Error("got an idle execution, want a reason that its counts are unknown")
	}
}

func TestSnapshot_ShowsMessageInHandoverOnce(t *testing.T) {
	s := &snapshot{routes: map[string]*routeSnapshot{"r": {ExecutionCounts: protocol.ExecutionCounts{Published: 2, Delayed: 1, InHandover: 3}}}}
	s.dropDoubleCounts()
	if got := s.total(); got.Delayed != 1 || got.InHandover != 1 {
		t.Errorf("got %+v, want one delayed message and one in handover", got)
	}
}
