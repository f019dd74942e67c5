package main

import (
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestSpreadQueues_CoverAllShards(t *testing.T) {
	queues := make([]int, 16)
	for queue := range spreadQueues {
		queues[clientwire.ShardOf(scope.ScopedName(executionOf(queue), route(queue)), len(queues))]++
	}
	if slices.Contains(queues, 0) {
		t.Errorf("got %v queues per shard, want at least one in each", queues)
	}
}

func TestLeaderShares_CountCommittedWrites(t *testing.T) {
	before := map[string]streamEnd{"a": {"n1", 1000}, "b": {"n2", 10}, "c": {"n2", 0}}
	for name, c := range map[string]struct {
		after  map[string]streamEnd
		shares []float64
		writes uint64
	}{
		"single server": {nil, nil, 0},
		"same leaders":  {map[string]streamEnd{"a": {"n1", 1050}, "b": {"n2", 110}, "c": {"n2", 50}}, []float64{75, 25, 0}, 200},
		"moved leader":  {map[string]streamEnd{"a": {"n1", 1050}, "b": {"n3", 110}, "c": {"n2", 50}}, []float64{75, 50, 25}, 200},
	} {
		if shares, writes := leaderShares(before, c.after); !slices.Equal(shares, c.shares) || writes != c.writes {
			t.Errorf("%s: got shares %v of %d writes, want %v of %d", name, shares, writes, c.shares, c.writes)
		}
	}
}

func TestReport_ShowsLeastBalancedRound(t *testing.T) {
	r := &report{scenarios: scenarios(full), systems: systems}
	sc := &r.scenarios[slices.IndexFunc(r.scenarios, func(s scenario) bool { return s.name == "queues-256" })]
	for _, shares := range [][]float64{{40, 30, 30}, {50, 30, 20}, {34, 33, 33}} {
		r.add(sc, system{name: meshCluster}, []float64{1}, cost{Messages: 10, Writes: 2, LeaderShares: shares})
	}
	out := strings.Join(strings.Fields(r.String()), " ")
	for _, want := range []string{"| 5.00 | 50.0, 30.0, 20.0 |", "largest share of leader writes | 50.0% |"} {
		if !strings.Contains(out, want) {
			t.Errorf("report does not contain %q:\n%s", want, r)
		}
	}
}
