package cli

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

type executionShowCmd struct {
	executionArg
	watchFlags
}

func (c *executionShowCmd) Run(a *app) error { return c.watchFlags.run(a, c.print) }

func (c *executionShowCmd) print(a *app) error {
	s, err := c.status(a)
	if err != nil {
		return err
	}
	return a.show(s, func() {
		printExecutionFields(a, &s)
		writeRoutes(a.stdout, &s)
		for _, g := range []*grid{progressGrid(s.Progress), durationsGrid(s.Routes), budgetsGrid(s.Routes), signalsGrid(s.Signals), untakenGrid(s.UntakenSignals), joinsGrid(s.Joins), failuresGrid(s.Failures)} {
			if g.t.Length() > 0 {
				a.printf("")
				g.write(a.stdout)
			}
		}
		if max(len(s.Signals), len(s.UntakenSignals), len(s.Joins), len(s.Failures)) == protocol.MaxStatusItems {
			var remedy string
			if s.Dead > 0 {
				remedy = "; list all dead letters with " + a.command("dlq ls --execution "+s.Execution)
			}
			a.hintf("at most %d signals, %[1]d joins and %[1]d failed items are shown%s", protocol.MaxStatusItems, remedy)
		}
	})
}

func printExecutionFields(a *app, s *protocol.ExecutionStatus) {
	a.printField("execution", s.Execution)
	a.printField("state", describeExecutionState(s))
	a.printField("reason", string(s.Reason))
	a.printField("cause", abbreviate(s.Cause, 1000))
	a.printField("waits for", describeWaits(s.WaitsFor))
	a.printField("labels", describeLabels(s.Labels))
	a.printField("state value", string(s.StateValue))
	a.printField("user", s.User)
	a.printField("rerun of", s.RerunOf)
	a.printTime("started", s.StartedAt)
	a.printTime("closed", s.ClosedAt)
	a.printTime("ended", s.EndedAt)
	a.printTime("deadline", s.Deadline)
	a.printTime("resumable until", s.ResumableUntil)
	a.printTime("kept until", s.KeptUntil)
	a.printField("trace", s.TraceID)
	a.printField("messages", fmt.Sprintf("%v published, %v acknowledged, %v discarded", count(s.Published), count(s.Acknowledged), count(s.Discarded)))
	if s.Failed+s.Skipped > 0 {
		a.printField("failed items", fmt.Sprintf("%v to %s, %v skipped", count(s.Failed), failureRemedy(s), count(s.Skipped)))
	}
	if s.MemoryBytes+s.StorageBytes > 0 {
		a.printField("holds", byteSize(s.MemoryBytes)+" of memory, "+byteSize(s.StorageBytes)+" of storage")
	}
	if cannotSucceed(s) {
		a.printField("cannot succeed", abandonedReason)
	}
	for _, warning := range s.Warnings {
		a.printField("warning", warning)
	}
}

func durationsGrid(routes []protocol.RouteStatus) *grid {
	g := newGrid("ROUTE", "DURATION", "HANDLER TIME")
	for _, r := range routes {
		if !r.LastFinishedAt.IsZero() {
			g.row(r.Route, formatDuration(r.LastFinishedAt.Sub(r.FirstStartedAt).Round(time.Millisecond)), milliseconds(r.HandlerMs))
		}
	}
	return g
}

func budgetsGrid(routes []protocol.RouteStatus) *grid {
	g := newGrid("ROUTE", "FAILED", "SKIPPED", "MAX FAILED")
	for i := range routes {
		if r := &routes[i]; r.MaxFailed > 0 {
			g.row(r.Route, r.Failed, r.Skipped, r.MaxFailed)
		}
	}
	return g
}

func untakenGrid(counts protocol.SignalCounts) *grid {
	g := newGrid("SIGNAL NOT TAKEN", "COUNT")
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		g.row(name, counts[name])
	}
	return g
}

func signalsGrid(signals []protocol.AwaitedSignal) *grid {
	g := newGrid("AWAITED SIGNAL", "ROUTE", "TIMEOUT")
	for _, s := range signals {
		timeout := "-"
		if !s.Deadline.IsZero() {
			timeout = s.Deadline.Local().Format(typed.TimeLayout)
		}
		g.row(s.Name, s.Route, timeout)
	}
	return g
}

func joinsGrid(joins []protocol.JoinStatus) *grid {
	g := newGrid("WAITING JOIN", "ID", "RESULTS", "FAILED", "SKIPPED", "PENDING")
	for _, j := range joins {
		pending := make([]string, 0, len(j.Pending))
		for _, route := range slices.Sorted(maps.Keys(j.Pending)) {
			pending = append(pending, fmt.Sprintf("%v %s", count(j.Pending[route]), route))
		}
		g.row(describeStage(j.Route, j.Final), cmp.Or(j.MessageID, "-"), j.Results, j.Failed, j.Skipped, joinAbbreviated(pending, ", "))
	}
	return g
}

func failuresGrid(items []protocol.FailedItem) *grid {
	g := newGrid("FAILED ITEM", "ROUTE", "KIND", "ERROR")
	for _, item := range items {
		g.row(cmp.Or(item.MessageID, "-"), describeStage(item.Route, item.Final), markSkipped(string(item.Kind), item.Skipped), abbreviate(item.Error, 60))
	}
	return g
}

func describeStage(route string, isFinal bool) string {
	if isFinal {
		return route + " (final)"
	}
	return route
}

func markSkipped(text string, isSkipped bool) string {
	if isSkipped {
		return text + " (skipped)"
	}
	return text
}
