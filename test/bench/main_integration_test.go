//go:build integration

package main

import (
	"os"
	"slices"
	"testing"
)

func TestScenarios_HandleEveryMessage(t *testing.T) {
	for _, sys := range systems {
		for _, sc := range scenarios(smokeSettings) {
			// Skip mesh2m and rawAlways unless the scenario is traced. They differ from other
			// systems only in their fsync interval, and fsyncs are slow. Clusters start slowly and have
			// an integration test.
			if (sys.name == mesh2m || sys.name == rawAlways) && sc.traced == "" || !sc.runsOn(sys) || sys.clustered || slices.Contains(variants, sc.name) {
				continue
			}
			t.Run(sys.name+"/"+sc.name, func(t *testing.T) {
				profiles := t.TempDir()
				values, costs, err := measure(t.Context(), &sc, sys, smokeSettings, t.TempDir(), profiles)
				if err != nil {
					t.Fatal(err)
				}
				if len(values) != len(sc.rows) {
					t.Fatalf("%d values, want %d", len(values), len(sc.rows))
				}
				processes := 1
				if sys.serve != nil {
					processes = 2
				}
				if (costs.Messages == 0) != (sc.name == "idle") || costs.Client.Mallocs == 0 || (costs.Server.Mallocs > 0 && costs.Server.PeakRSS > 0) != (processes == 2) {
					t.Errorf("costs are missing: %+v", costs)
				}
				if files, err := os.ReadDir(profiles); err != nil || len(files) != 3*processes {
					t.Errorf("got %d profiles (error %v), want two allocation profiles and one CPU profile per process", len(files), err)
				}
			})
		}
	}
}
