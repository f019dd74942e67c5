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

func TestClusterSystems_RunTheirWorkloads(t *testing.T) {
	o := smokeSettings
	o.Publish, o.Timeout = quick.Publish, full.Timeout
	needed, err := restrictToWorkloads(scenarios(o), []string{"pipeline-cluster", "node-stop", "busy", "scaling-5"})
	if err != nil {
		t.Fatal(err)
	}
	fleets, err := choose(scenarios(o), []string{"idle-workers", "reconnect"}, func(s scenario) string { return s.name })
	if err != nil {
		t.Fatal(err)
	}
	for _, sc := range append(needed, fleets...) {
		for _, sys := range systems {
			if !sc.runsOn(sys) {
				continue
			}
			t.Run(sys.name+"/"+sc.name, func(t *testing.T) {
				if values, _, err := measure(t.Context(), &sc, sys, o, t.TempDir(), ""); err != nil || values[0] <= 0 {
					t.Errorf("got %v, %v, want a positive value", values, err)
				}
			})
		}
	}
}
