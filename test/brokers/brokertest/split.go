package brokertest

import (
	"slices"
	"sync"
	"testing"
)

// waitingCases names the parallel cases that mostly wait for the mesh to detect lost workers, for up to 40 s. Parallel
// subtests start in any order, and one of these would prolong the suite if it started last.
var waitingCases = []string{"JobEnd_AfterWorkerLoss", "FIFOWorkerChurn", "PoisonMessage"}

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
	var waiting sync.WaitGroup
	var others []testCase
	for _, c := range parallelCases {
		if slices.Contains(waitingCases, c.name) {
			waiting.Go(func() { t.Run(c.name, func(t *testing.T) { c.test(newSuite(t, shared, c.name)) }) })
		} else {
			others = append(others, c)
		}
	}
	run(t, shared, others, nil)
	waiting.Wait()
	shared.Restart(t) // recovery must accept every record that the parallel cases wrote
}
