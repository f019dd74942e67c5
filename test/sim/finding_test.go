//go:build sim

package sim

import (
	"slices"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/x/testseed"
	"github.com/waybill-mq/waybill/test/sim/model"
)

// finding is a defect that is not fixed yet. docs/development/simulation.md describes each one.
type finding struct {
	name string
	// explains reports whether the defect can have caused a violation. It must be narrow, or it hides other defects.
	explains func(*model.History, model.Violation) bool
	// reproduce triggers the defect in a workload with one worker.
	reproduce func(*workload)
	broker    backend
}

var knownFindings = []finding{
	{
		name: "ReopenSplitsExecution", broker: builtinBroker,
		explains: followsDisturbedReopen,
		reproduce: func(l *workload) {
			execution := l.startExecution()
			l.must(l.closeExecution(execution, false))
			registry := l.net.awaitWrite([]string{reopenTraffic}, 0, time.Second, func() { l.pending.Go(func() { l.reopenExecution(execution) }) })
			if registry == nil {
				l.Fatal("no registry sent the reopening to a shard")
			}
			l.inject(crashFault, registry, 0)
		},
	},
}

// followsDisturbedReopen reports whether v concerns an execution whose reopening failed or raced a close.
func followsDisturbedReopen(h *model.History, v model.Violation) bool {
	return slices.Contains([]model.Rule{splitState, model.Lost, model.IgnoredClose, model.FalseFinish}, v.Rule) &&
		slices.ContainsFunc(h.Events, func(e *model.Event) bool {
			during := model.Interval{Start: e.Start.Add(time.Nanosecond), End: e.End} // excludes the close that it follows
			return e.Kind == model.Reopen && e.Target == v.Execution &&
				(!e.Confirmed || h.Occurred(model.PurgeExecution, during, e.Target) || h.Occurred(model.Close, during, e.Target))
		})
}

// When a defect is fixed, remove it from knownFindings and keep its scenario as a directed case.
func TestKnownFindings_StillReproduce(t *testing.T) {
	for _, f := range knownFindings {
		t.Run(f.name, func(t *testing.T) {
			simulate(t, testseed.Seed(t), f.broker, func(w *world) {
				l := startWorkload(w, 1)
				f.reproduce(l)
				if !l.classify(l.finish())[f.name] {
					l.Error("the defect did not occur; if it is fixed, remove it from knownFindings")
				}
			})
		})
	}
}

// examplesPerRule limits the output of a run in which one defect affects many messages.
const examplesPerRule = 2

// classify returns the names of the known findings among the violations, and fails the test for the others.
func (l *workload) classify(violations []model.Violation) map[string]bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	found, reported := map[string]bool{}, map[model.Rule]int{}
	for _, v := range violations {
		i := slices.IndexFunc(knownFindings, func(f finding) bool { return f.explains(&l.history, v) })
		if i < 0 {
			reported[v.Rule]++
			if reported[v.Rule] <= examplesPerRule {
				l.Error(v)
			}
		} else if name := knownFindings[i].name; !found[name] {
			found[name] = true
			l.Logf("known finding %s: %v", name, v)
		}
	}
	return found
}
