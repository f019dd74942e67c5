//go:build sim

package sim

import (
	"slices"
	"time"

	"github.com/waybill-mq/waybill/test/sim/model"
)

// cancelSignalTraffic occurs in the signal that cancels a running handler.
const cancelSignalTraffic = `"token":`

// startInterruptedPipeline starts a pipeline with an on_end job, whose slow handlers ignore their cancellation for a
// while. A request or the deadline cancels them.
func (l *workload) startInterruptedPipeline() {
	r, plan := l.random, &plan{}
	for len(plan.input) == 0 {
		plan = l.randomPlan(pick(r, true, false))
	}
	plan.hasEndJob = true
	for _, s := range plan.input {
		s.duration, s.lingers = time.Second+upTo(r, 5*time.Second), upTo(r, pick(r, 10*latency, 3*time.Second, 15*time.Second))
	}
	interrupt := pick(r, (*pipeline).cancel, (*pipeline).cancelItem, nil)
	if interrupt == nil {
		plan.deadline, interrupt = time.Millisecond+upTo(r, 8*time.Second), func(*pipeline) {}
	}
	p := l.newPipeline(plan)
	l.pending.Go(func() {
		p.start()
		for range 100 {
			if p.hasStartedHandler() || !sleep(l.Context(), latency) {
				break
			}
		}
		interrupt(p)
		p.supervise((*pipeline).skipAll, interrupt)
	})
}

func (p *pipeline) hasStartedHandler() (found bool) {
	p.l.locked(func() { found = slices.ContainsFunc(p.Items, func(m *model.Item) bool { return len(m.Runs) > 0 }) })
	return found
}

// startPipelineWithFailedRequest starts a pipeline in which a dead letter accompanies a wait for a signal.
func (l *workload) startPipelineWithFailedRequest() {
	r := l.random
	plan := &plan{steps: map[string]*step{}, hasEndJob: true, deadline: pick(r, 0, 0, 8*time.Second)}
	planner := planner{plan: plan, random: r, isHealthy: true, isRemote: l.history.Remote}
	first, request := planner.newStep("item", mapRoute), planner.newStep("item.request", mapRoute)
	request.deaths, first.children = 1, []*step{request, planner.newWait("item.wait", 2)}
	plan.input = []*step{first}
	p, action := l.newPipeline(plan), pick(r, func(*pipeline) {}, (*pipeline).redrive)
	l.pending.Go(func() { p.supervise(action) })
}
