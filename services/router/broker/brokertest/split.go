package brokertest

import (
	"sync"
	"testing"
)

// RunOnTwoMeshes runs the parallel cases on shared while it runs the cases that disrupt a mesh on
// disrupted. That is faster than Run, in which every restart recovers the state of the parallel cases.
// The two meshes must not share a broker.
func RunOnTwoMeshes(t *testing.T, shared, disrupted Target) {
	var serial sync.WaitGroup
	defer serial.Wait()
	serial.Go(func() {
		for _, c := range serialCases {
			t.Run(c.name, func(t *testing.T) { c.test(newSuite(t, disrupted, c.name)) })
		}
	})
	run(t, shared, parallelCases, nil)
	shared.Restart(t) // recovery must accept every record that the parallel cases wrote
}
