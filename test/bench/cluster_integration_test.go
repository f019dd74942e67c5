//go:build integration

package main

import "testing"

func TestClusterSystems_HandleEveryMessage(t *testing.T) {
	sc := &scenario{name: "spread", run: jobs(spreadQueues, 128, 1)}
	for _, sys := range systems {
		if !sys.clustered {
			continue
		}
		t.Run(sys.name, func(t *testing.T) {
			o := smokeSettings
			o.Timeout = full.Timeout
			_, costs, err := measure(t.Context(), sc, sys, o, t.TempDir(), "")
			if err != nil {
				t.Fatal(err)
			}
			if costs.Messages == 0 || costs.Writes == 0 || len(costs.LeaderShares) < clusterNodes {
				t.Errorf("got costs %+v, want messages, writes and a leader share for each node", costs)
			}
		})
	}
}
