package execution

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

const maxWarnings = 10

// cancel applies a user's request to cancel r.
func (t *Table) cancel(r *run, q *wire.ExecutionRequest) error {
	switch r.State {
	case protocol.ExecutionCancelled:
		return nil
	case protocol.ExecutionSucceeded:
		return protocol.Errorf(protocol.CodeConflict, "execution %s has succeeded and has no messages, so there is nothing to cancel", r.id)
	case "":
		if err := t.retention.admit(r.id, q.User); err != nil {
			return err
		}
		t.open(r, t.ownerOf(r, q.Sender))
		r.User = q.User
	default:
	}
	t.stageCancel(r, q.CancelledBy, protocol.EndRequested, cmp.Or(q.CancelledBy, "a client")+" requested the cancellation")
	return nil
}

// stageCancel stages the cancellation of r. Its messages are discarded after the commit.
func (t *Table) stageCancel(r *run, actor string, reason protocol.EndReason, cause string) {
	t.transition(r, protocol.ExecutionCancelled, reason, cause)
	r.cancelledBy, r.Final, r.Elsewhere = actor, nil, r.Elsewhere || r.KeepsDeadLetters
	r.KeepsDeadLetters = reason == protocol.EndDeadline && slices.ContainsFunc(r.queues, func(name string) bool { return t.mayHaveDeadLetters(r, name) })
	t.retention.update(r, t.Clock)
	t.Ledger.Atomically(outcomeSize, func() {
		t.reportOutcome(r, reason, cause)
		t.put(r)
	})
	r.notify()
}

// conclude stages the change of state, if any, that follows from a snapshot.
func (t *Table) conclude(r *run, c *snapshot) {
	if r.Summary != nil || c.isStale {
		return
	}
	total := c.total()
	if r.State != protocol.ExecutionCancelled {
		r.Abandoned = r.Abandoned || c.hasLostForeign
	}
	switch {
	case r.State == "":
		if total.Pending()+total.Dead > 0 { // only a broker knows of them
			t.open(r, scope.ApplicationOf(c.usedRoutes()[0]))
			t.put(r)
		}
	case r.State == protocol.ExecutionFailed && !r.isOutOfQuota() && c.hasNewWork():
		t.resume(r)
	case t.fitsBudgets(r, c):
		t.skipAll(r)
	case !c.isIdle():
	case c.isTracked:
		t.concludeTracked(r, c)
	case r.State == protocol.ExecutionCancelled && c.purge && (total.Dead == 0 || r.sparesDeadLetters()):
		t.end(r, c, protocol.ExecutionCancelled)
	}
}

// end stages the outcome of r, unless it already has that one, and its summary unless it can be resumed.
func (t *Table) end(r *run, c *snapshot, outcome protocol.ExecutionState) {
	t.Ledger.Atomically(outcomeSize, func() {
		switch {
		case r.State != outcome:
			t.transition(r, outcome, "", "")
			r.isResumed = false
			var s protocol.ExecutionStatus
			if outcome == protocol.ExecutionFailed {
				r.FailedItems = c.total().Failed
				t.noteExceededBudgets(r, c)
				s = t.status(r, c)
			}
			t.reportOutcome(r, s.Reason, s.Cause)
		case outcome == protocol.ExecutionFailed:
			r.Expired = t.nowMs()
		}
		if t.isResumable(r, c) {
			t.put(r)
		} else {
			t.summarize(r, c)
		}
		r.afterCommit(r.notify)
	})
}

// summarize stages r's final counts, after which its queues can be deleted.
func (t *Table) summarize(r *run, c *snapshot) {
	totals := func(n protocol.ExecutionCounts) [4]int64 {
		return [4]int64{n.Published, n.Acknowledged, n.FailedAttempts, n.Discarded}
	}
	r.Summary = map[string][4]int64{"": totals(c.total())}
	for _, name := range c.usedRoutes() {
		r.Summary[name] = totals(c.routes[name].ExecutionCounts)
	}
	r.summarizeItems(c)
	r.UntakenSignals, _ = t.Signals.Untaken(r.id)
	r.KeepsDeadLetters = r.sparesDeadLetters() || c.isTracked && c.hasRedrivable()
	if c.isTracked && c.total().Skipped > 0 && !r.KeepsDeadLetters {
		r.SkippedUsage = ledger.EstimateUsage(c.total().Dead, c.deadBytes)
	}
	r.Abandoned = r.Abandoned || r.State == protocol.ExecutionFailed
	r.Final, r.OverBudget, r.Elsewhere = nil, nil, c.isPartial
	if r.State != protocol.ExecutionFailed { // a cancellation can follow a failure
		r.OnEnd = nil
	}
	t.retention.retain(r, t.put(r))
	t.Shard.ForgetPause(r.id)
}

// status describes r, with the counts of c unless r has a summary.
func (t *Table) status(r *run, c *snapshot) protocol.ExecutionStatus {
	s := protocol.ExecutionStatus{
		Execution: r.id, Application: r.Application, State: r.State, Paused: t.Shard.IsPaused(r.id), Abandoned: r.Abandoned, User: r.User,
		StartedAt: timeOf(r.Started), ClosedAt: timeOf(r.Closed), EndedAt: timeOf(r.Ended),
	}
	if r.Summary != nil {
		r.addSummary(&s)
		warnOfLateMessages(&s)
	} else {
		if r.Final != nil {
			c.route(scope.Template(r.Final.Queue)).Held++
		}
		t.addSnapshot(&s, c)
		s.UntakenSignals, _ = t.Signals.Untaken(r.id)
		usage := t.usageOf(r)
		s.MemoryBytes, s.StorageBytes = usage.Memory, usage.Storage
		if s.WaitsFor, _ = t.waitsOf(r); c.isBrokerDown && !r.State.HasEnded() && !slices.Contains(s.WaitsFor, protocol.WaitBroker) {
			s.WaitsFor = append(s.WaitsFor, protocol.WaitBroker)
		}
	}
	r.explainFailure(&s)
	if r.State == protocol.ExecutionFailed && r.Summary == nil {
		s.ResumableUntil = timeOf(t.resumableUntil(r))
	}
	for i := range s.Routes {
		route := &s.Routes[i]
		route.Next, route.Members = pairedWith(r.Edges, route.Route), pairedWith(r.Members, route.Route)
	}
	if r.State == protocol.ExecutionCancelled {
		s.Finished, s.DeletionPending = true, r.Summary == nil || t.hasPendingDeletion(r)
		for _, name := range r.queues {
			if broker := t.brokerOf(name); broker != "" && s.PartialReason == "" && !t.keepsDeadLetters(r, name) {
				s.PartialReason = "broker " + broker + " has not confirmed the deletion of " + name
			}
		}
	}
	s.Finished = s.Finished || r.isOutOfQuota() // its retries may still be returning
	if s.PartialReason != "" {
		s.Warnings = slices.Insert(s.Warnings, 0, s.PartialReason)
	}
	if t.EndJobs.IsHolding(r.id) {
		s.Warnings = append(s.Warnings, "its on_end job is held until its handlers have returned or reached their timeout")
	}
	return s
}

// minimalStatus describes r, which is running or has succeeded, for a wire.ExecutionRequest with Minimal.
func (r *run) minimalStatus() protocol.ExecutionStatus {
	return protocol.ExecutionStatus{Execution: r.id, State: r.State, Finished: r.State.HasEnded(), StartedAt: timeOf(r.Started)}
}

func (r *run) addSummary(s *protocol.ExecutionStatus) {
	s.Finished, s.Failures, s.UntakenSignals = true, r.Failures, r.UntakenSignals
	s.Routes = slices.Grow(s.Routes, max(0, len(r.Summary)-1)) // one key is that of the totals
	for _, name := range slices.Sorted(maps.Keys(r.Summary)) {
		n := r.Summary[name]
		counts := protocol.ExecutionCounts{Published: n[0], Acknowledged: n[1], FailedAttempts: n[2], Discarded: n[3]}
		counts.Failed, counts.Skipped = r.ItemCounts[name][0], r.ItemCounts[name][1]
		if name == "" {
			s.ExecutionCounts = counts
		} else {
			s.Routes = append(s.Routes, protocol.RouteStatus{Route: name, ExecutionCounts: counts})
		}
	}
}

func (t *Table) addSnapshot(s *protocol.ExecutionStatus, c *snapshot) {
	s.PartialReason, s.Finished = c.doubt, c.isIdle() && s.State != protocol.ExecutionRunning
	s.Abandoned = s.Abandoned || c.isTracked && c.needsSkip()
	s.Failures = c.failures
	c.dropDoubleCounts()
	s.ExecutionCounts = c.total()
	s.Joins = t.Joins.Describe(c.id)
	used := c.usedRoutes()
	s.Routes = slices.Grow(s.Routes, len(used))
	for _, name := range used {
		queueName := scope.ScopedName(c.id, name)
		route := protocol.RouteStatus{Route: name, ExecutionCounts: c.routes[name].ExecutionCounts, MaxFailed: t.Queues.MaxFailed(queueName)}
		if q := t.Queues.Lookup(queueName); q != nil {
			route.WaitsFor = q.WaitsFor()
		}
		s.Routes = append(s.Routes, route)
	}
	for _, route := range slices.Sorted(maps.Keys(c.routes)) {
		name := scope.ScopedName(c.id, route)
		if obstacle := t.obstacle(name, c.routes[route]); obstacle != "" && len(s.Warnings) < maxWarnings {
			s.Warnings = append(s.Warnings, "queue "+name+" "+obstacle)
		}
	}
}

func (t *Table) obstacle(name string, r *routeSnapshot) string {
	q, gate := t.Queues.Lookup(name), queue.GateWorker
	if q != nil {
		gate = q.Gate()
	}
	switch {
	case r.isMissing:
		return "is missing messages on its broker: run `waybill mesh reconcile`"
	case t.Items.Losses.Suspects(name):
		return "has pending items that its broker does not report; those that the mesh has kept are written again, and others fail"
	case gate == queue.GateBroker:
		return t.Shard.Obstacle(q)
	case r.Ready == 0, r.isHeldBack:
		return ""
	case gate == queue.GatePaused:
		return "is paused: run `waybill queue resume`, with --execution if the whole execution is paused"
	case gate == queue.GateWorker:
		return "has no consumer: start a worker for its route"
	case gate == queue.GateRoom:
		return "waits for room in the quotas: see `waybill execution ls` for the executions that hold it"
	default:
		return t.Shard.Obstacle(q)
	}
}

func timeOf(ms int64) time.Time {
	if ms == 0 {
		return time.Time{}
	}
	return time.UnixMilli(ms).UTC()
}
