package execution

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

const maxWarnings = 10

// reporter describes executions to clients. It changes nothing.
type reporter struct {
	*Env

	counter   *counter
	remains   *remains
	retention *retention
}

// status describes r, with the counts of c unless r has a summary.
func (rp *reporter) status(r *run, c *snapshot) protocol.ExecutionStatus {
	s := protocol.ExecutionStatus{
		Execution: r.id, Application: r.Application, State: r.State, Paused: rp.Shard.IsPaused(r.id), Abandoned: r.Abandoned, User: r.User,
		StartedAt: timeOf(r.Started), ClosedAt: timeOf(r.Closed), EndedAt: timeOf(r.Ended),
	}
	if r.Summary != nil {
		r.addSummary(&s)
		warnOfLateMessages(&s)
	} else {
		if r.Final != nil {
			c.route(scope.Template(r.Final.Queue)).Held++
		}
		rp.addSnapshot(&s, c)
		s.UntakenSignals, _ = rp.Signals.Untaken(r.id)
		usage := rp.counter.usageOf(r)
		s.MemoryBytes, s.StorageBytes = usage.Memory, usage.Storage
		if s.WaitsFor, _ = rp.counter.waitsOf(r); c.isBrokerDown && !r.State.HasEnded() && !slices.Contains(s.WaitsFor, protocol.WaitBroker) {
			s.WaitsFor = append(s.WaitsFor, protocol.WaitBroker)
		}
	}
	r.explainFailure(&s)
	if r.State == protocol.ExecutionFailed && r.Summary == nil {
		s.ResumableUntil = timeOf(rp.resumableUntil(r))
	}
	for i := range s.Routes {
		route := &s.Routes[i]
		route.Next, route.Members = pairedWith(r.Edges, route.Route), pairedWith(r.Members, route.Route)
	}
	if r.State == protocol.ExecutionCancelled {
		s.Finished, s.DeletionPending = true, r.Summary == nil || rp.remains.hasPendingDeletion(r)
		for _, name := range r.queues {
			if broker := rp.remains.brokerOf(name); broker != "" && s.PartialReason == "" && !rp.remains.keepsDeadLetters(r, name) {
				s.PartialReason = "broker " + broker + " has not confirmed the deletion of " + name
			}
		}
	}
	s.Finished = s.Finished || r.isOutOfQuota() // its retries may still be returning
	if s.PartialReason != "" {
		s.Warnings = slices.Insert(s.Warnings, 0, s.PartialReason)
	}
	if rp.EndJobs.IsHolding(r.id) {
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

func (rp *reporter) addSnapshot(s *protocol.ExecutionStatus, c *snapshot) {
	s.PartialReason, s.Finished = c.doubt, c.isIdle() && s.State != protocol.ExecutionRunning
	s.Abandoned = s.Abandoned || c.isTracked && c.needsSkip()
	s.Failures = c.failures
	c.dropDoubleCounts()
	s.ExecutionCounts = c.total()
	s.Joins = rp.Joins.Describe(c.id)
	used := c.usedRoutes()
	s.Routes = slices.Grow(s.Routes, len(used))
	for _, name := range used {
		queueName := scope.ScopedName(c.id, name)
		route := protocol.RouteStatus{Route: name, ExecutionCounts: c.routes[name].ExecutionCounts, MaxFailed: rp.Queues.MaxFailed(queueName)}
		if q := rp.Queues.Lookup(queueName); q != nil {
			route.WaitsFor = q.WaitsFor()
		}
		s.Routes = append(s.Routes, route)
	}
	for _, route := range slices.Sorted(maps.Keys(c.routes)) {
		name := scope.ScopedName(c.id, route)
		if obstacle := rp.obstacle(name, c.routes[route]); obstacle != "" && len(s.Warnings) < maxWarnings {
			s.Warnings = append(s.Warnings, "queue "+name+" "+obstacle)
		}
	}
}

func (rp *reporter) obstacle(name string, r *routeSnapshot) string {
	q, gate := rp.Queues.Lookup(name), queue.GateWorker
	if q != nil {
		gate = q.Gate()
	}
	switch {
	case r.isMissing:
		return "is missing messages on its broker: run `waybill mesh reconcile`"
	case rp.Items.Losses.Suspects(name):
		return "has pending items that its broker does not report; those that the mesh has kept are written again, and others fail"
	case gate == queue.GateBroker:
		return rp.Shard.Obstacle(q)
	case r.Ready == 0, r.isHeldBack:
		return ""
	case gate == queue.GatePaused:
		return "is paused: run `waybill queue resume`, with --execution if the whole execution is paused"
	case gate == queue.GateWorker:
		return "has no consumer: start a worker for its route"
	case gate == queue.GateRoom:
		return "waits for room in the quotas: see `waybill execution ls` for the executions that hold it"
	default:
		return rp.Shard.Obstacle(q)
	}
}

// addDetails adds r's settings, trace and timings to its status.
func (rp *reporter) addDetails(s *protocol.ExecutionStatus, r *run) {
	rp.retention.describe(s, r)
	s.Labels, _ = protocol.ParseLabels(r.Labels) // the ingress has validated them
	s.StateValue = r.StateValue
	s.Deadline, s.RerunOf, s.TraceID, s.FinalRoute = timeOf(r.Deadline), r.RerunOf, r.TraceID, r.FinalRoute
	if r.State == protocol.ExecutionCancelled {
		s.Reason, s.Cause = cmp.Or(r.Reason, protocol.EndRequested), r.Cause
	}
	for i := range s.Routes {
		route := &s.Routes[i]
		if timing := r.Timings[route.Route]; timing != nil {
			route.FirstStartedAt, route.LastFinishedAt = timeOf(timing.First), timeOf(timing.Last)
			route.HandlerMs = (time.Duration(timing.Micros) * time.Microsecond).Milliseconds()
		}
	}
}

// resumableUntil returns the earliest time at which r, which has failed, can expire. The end of a wait for a signal
// resumes it, so the whole period is still ahead while it has one.
func (rp *reporter) resumableUntil(r *run) int64 {
	if rp.counter.waitsForSignals(r) > 0 {
		return rp.nowMs() + r.resumableMs()
	}
	return r.Ended + r.resumableMs()
}

// explainFailure sets the Reason and Cause of a failed execution's status.
func (r *run) explainFailure(s *protocol.ExecutionStatus) {
	if s.State == protocol.ExecutionFailed {
		s.Reason, s.Cause = cmp.Or(r.Reason, protocol.EndFailedItems), cmp.Or(r.Cause, causeOf(s)+r.purgeNote(s))
	}
}

// purgeNote returns the end of a cause that names r's latest purge, or "" if no purge can have caused the failure.
func (r *run) purgeNote(s *protocol.ExecutionStatus) string {
	isCancelled := func(f protocol.FailedItem) bool { return f.Kind == protocol.FailureCancelled && !f.Skipped }
	if r.Purge == "" || !slices.ContainsFunc(s.Failures, isCancelled) && (s.Failed > 0 || !r.Abandoned) {
		return ""
	}
	return "; " + r.Purge
}

func causeOf(s *protocol.ExecutionStatus) string {
	if len(s.Failures) == 0 || s.Failures[0].Skipped {
		if i := slices.IndexFunc(s.Routes, func(r protocol.RouteStatus) bool { return r.Dead > r.Skipped }); i >= 0 {
			return "stage " + s.Routes[i].Route + " has dead letters"
		}
		return "messages were discarded or lost"
	}
	first := s.Failures[0]
	cause := "an item of stage " + first.Route
	if first.Final {
		cause = "the final stage " + first.Route
	}
	switch first.Kind {
	case protocol.FailureDead:
		cause += " failed: " + first.Error
	case protocol.FailureExpired:
		cause += " expired" // an attempt may have started on a remote broker before a crash
	default:
		cause += " was " + string(first.Kind)
	}
	if s.Failed > 1 {
		cause += fmt.Sprintf(" (%d items have failed)", s.Failed)
	}
	return cause
}

func timeOf(ms int64) time.Time {
	if ms == 0 {
		return time.Time{}
	}
	return time.UnixMilli(ms).UTC()
}
