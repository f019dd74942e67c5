//go:build sim

package sim

import (
	"flag"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/x/testseed"
)

var searchTime = flag.Duration("search", 0, "real time for which TestSearch tries consecutive seeds; the default is one seed")

const stepsPerRun = 25

// searchAreas lists the kinds of run. A seed selects one by its remainder.
var searchAreas = []struct {
	name    string
	backend backend
	run     func(*world) (faults int)
}{
	{"builtin", builtinBroker, withRandomSteps(operations, startWorkload)},
	{"remote", remoteBroker, withRandomSteps(operations, startWorkload)},
	{"pipelines", builtinBroker, withRandomSteps(pipelineOperations, startWorkload)},
	{"flow", builtinBroker, withRandomSteps(flowOperations, startDistantWorkload)},
	{"remote-flow", remoteBroker, withRandomSteps(flowOperations, startDistantWorkload)},
	{"remote-pipelines", remoteBroker, withRandomSteps(pipelineOperations, startWorkload)},
	{"mixed-pipelines", mixedBrokers, withRandomSteps(migratingOperations, startWorkload)},
	{"containment", builtinBroker, runRandomShapes},
	{"remote-containment", remoteBroker, runRandomShapes},
	{"subscribers", builtinBroker, runOfflineSubscribers},
	{"remote-subscribers", remoteBroker, runOfflineSubscribers},
}

// TestSearch runs random operations and faults until the search time is over.
func TestSearch(t *testing.T) {
	var runs, faults int
	first, start := testseed.Seed(t), time.Now()
	for seed := first; seed == first || time.Since(start) < *searchTime; seed++ {
		area := searchAreas[seed%uint64(len(searchAreas))]
		t.Run(fmt.Sprint(area.name, "/", seed), func(t *testing.T) {
			runs++
			simulate(t, seed, area.backend, func(w *world) { faults += area.run(w) })
		})
	}
	t.Logf("%d runs with %d faults", runs, faults)
}

// withRandomSteps returns a run that the model judges.
func withRandomSteps(operations []operation, start func(w *world, workers int) *workload) func(*world) int {
	return func(w *world) (faults int) {
		l := start(w, 3)
		l.withTraffic(func() { faults = l.runRandomSteps(operations) })
		l.wantNoViolations()
		return faults
	}
}

// runRandomSteps aims random faults at random operations and returns the number of faults. Each run uses only
// a few kinds of both, because a race usually needs the same kinds several times in a row.
func (l *workload) runRandomSteps(operations []operation) (injected int) {
	faults := slices.Concat(hostFaults, []fault{crashFault}, meshFaults)
	if l.history.Remote {
		faults = append(faults, brokerFaults...)
	}
	ops, faults := subset(l.world, operations, 4), subset(l.world, faults, 3)
	for range stepsPerRun {
		d := pick(l.random, 300*time.Millisecond, 2*time.Second, 4*time.Second, 7*time.Second, longestFault)
		if l.interrupt(pick(l.random, ops...), pick(l.random, faults...), d) {
			injected++
		}
		time.Sleep(upTo(l.random, d+3*time.Second))
	}
	return injected
}

func subset[T any](w *world, all []T, n int) (some []T) {
	for _, i := range w.random.Perm(len(all))[:n] {
		some = append(some, all[i])
	}
	return some
}
