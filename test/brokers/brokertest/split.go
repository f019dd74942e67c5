package brokertest

import (
	"sync"
	"testing"
)

// RunOnMeshes runs the parallel cases on shared while it divides the cases that disrupt a mesh among the others. That is
// faster than Run, which waits for one restart at a time, and in which each restart recovers the state of the parallel cases.
// The meshes must not share a broker.
func RunOnMeshes(t *testing.T, shared Target, disrupted ...Target) {
	var serial sync.WaitGroup
	defer serial.Wait()
	for first, target := range disrupted {
		serial.Go(func() {
			for i := first; i < len(serialCases); i += len(disrupted) {
				c := serialCases[i]
				t.Run(c.name, func(t *testing.T) { c.test(newSuite(t, target, c.name)) })
			}
		})
	}
	run(t, shared, parallelCases, nil)
	shared.Restart(t) // recovery must accept every record that the parallel cases wrote
}
