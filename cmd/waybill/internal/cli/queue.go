package cli

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

type queueCmd struct {
	Ls      queueLsCmd      `cmd:"" help:"List queues with their message counts."`
	Define  queueDefineCmd  `cmd:"" help:"Set a queue's options, or create a named queue."`
	Show    queueShowCmd    `cmd:"" help:"Show a queue's message counts and delivery options."`
	Options queueOptionsCmd `cmd:"" help:"Show each option of a queue with its value and source."`
	Stages  queueStagesCmd  `cmd:"" help:"List the stages that applications have declared."`
	Peek    queuePeekCmd    `cmd:"" help:"Show a queue's next messages without consuming them."`
	Pause   queuePauseCmd   `cmd:"" help:"Stop delivering from queues until they are resumed."`
	Resume  queueResumeCmd  `cmd:"" help:"Resume delivering from paused queues."`
	Purge   queuePurgeCmd   `cmd:"" help:"Delete the ready messages of queues permanently."`
	Rm      queueRmCmd      `cmd:"" help:"Remove an empty job queue, or a retired stage's declaration."`
}

type queueLsCmd struct {
	Queue     string `arg:"" optional:"" help:"Queues to list: a name printed by queue ls, an execution id (all queues of that pipeline run), EXECUTION/ROUTE (one of them), a job queue's name, or a topic (the queues of all its subscribers). Default all."`
	Execution string `help:"Limit the listing to this execution (one run of a pipeline, with its own queues)." placeholder:"ID"`

	watchFlags
}

func (c *queueLsCmd) Run(a *app) error { return c.watchFlags.run(a, c.list) }

func (c *queueLsCmd) list(a *app) error {
	sources, err := resolveSources(a, c.Queue, c.Execution)
	if err != nil {
		return err
	}
	page, err := request(a, admin.AllQueues, sources)
	if err != nil {
		return err
	}
	queues := page.Queues
	if c.Queue != "" && len(queues) == 0 {
		if err := checkExists(a, sources); err != nil {
			return err
		}
	}
	empty := "no queues yet; start a run with " + a.command("execution start ROUTE PAYLOAD")
	if len(page.Missing) > 0 {
		empty = "no queues on the shards that responded"
	} else if c.Queue != "" {
		empty = fmt.Sprintf("no queues to list for %q", c.Queue)
	}
	return a.showPartial(queues, page.Missing, func() {
		g := newGrid("QUEUE", "READY", "IN FLIGHT", "DELAYED", "DEAD", "IN HANDOVER", "CONSUMERS", "TYPE")
		for _, q := range queues {
			n := counts(&q)
			g.row(q.Queue, n.ready, n.inFlight, n.delayed, n.dead, n.inHandover, n.consumers, describeQueueType(&q))
		}
		a.printGrid(g, empty)
		printPartialReasons(a, queues, func(q *wire.QueueInfo) string { return q.PartialReason }, page.Missing...)
		printStalls(a, queues)
		printIncompatible(a, queues)
		printUnserved(a, queues)
	})
}

// describeQueueType returns the TYPE column of a queue: its state, ordering and rate limits.
func describeQueueType(q *wire.QueueInfo) string {
	kind := describeOrder(q)
	if limits := describeRateLimits(q.RateLimits); limits != "" {
		kind = strings.TrimPrefix(kind+", "+limits, ", ")
	}
	if len(q.WaitsFor) > 0 {
		kind = strings.TrimSuffix("waits for "+abbreviateList(q.WaitsFor)+", "+kind, ", ")
	}
	if q.Paused {
		kind = strings.TrimSuffix("paused, "+kind, ", ")
	}
	if q.Stall != nil {
		kind = strings.TrimSuffix("stalled, "+kind, ", ")
	}
	return kind
}

// printStalls prints the cause of each stalled queue, followed by the remedy for each distinct cause.
func printStalls(a *app, queues []wire.QueueInfo) {
	var causes []wire.StallCause
	for i := range queues {
		if stall := queues[i].Stall; stall != nil {
			a.printf("stalled: %s: %s", queues[i].Queue, describeStall(stall))
			causes = append(causes, stall.Cause)
		}
	}
	slices.Sort(causes)
	for _, cause := range slices.Compact(causes) {
		a.printf("remedy for %s: %s", cause, cause.Remedy())
	}
}

// printIncompatible prints each queue that has messages that its workers cannot decode, followed by the remedy.
func printIncompatible(a *app, queues []wire.QueueInfo) {
	found := false
	for i := range queues {
		if s := queues[i].Incompatible; s != nil {
			a.printf("incompatible: %s: %s", queues[i].Queue, describeIncompatible(s))
			found = true
		}
	}
	if found {
		a.printf("remedy for incompatible messages: %s", wire.IncompatibleRemedy)
	}
}

// printUnserved prints each function that has jobs but no worker.
func printUnserved(a *app, queues []wire.QueueInfo) {
	for i := range queues {
		for _, f := range queues[i].Unserved {
			a.printf("unserved: %s: %s", queues[i].Queue, describeUnserved(f))
		}
	}
}

func describeUnserved(f wire.UnservedFunction) string {
	return fmt.Sprintf("%s for %s in namespace %s, which has no worker", plural(f.Jobs, "job", "jobs"), f.ID, f.Namespace)
}

func describeIncompatible(s *wire.IncompatibleMessages) string {
	return fmt.Sprintf("%d waiting, last refused by %s: %s", s.Count, printable(s.Worker), printable(s.Error))
}

// describeStall returns the cause, the duration and the description of a stall on one line.
func describeStall(s *wire.QueueStall) string {
	return fmt.Sprintf("%s for %s: %s", s.Cause, approximateDuration(time.Since(s.Since)), printable(s.Detail))
}

// countCells holds the table cells for a queue's counts.
type countCells struct{ ready, inFlight, delayed, dead, inHandover, consumers any }

func counts(q *wire.QueueInfo) countCells {
	cell := func(name string, n int64) any {
		isPartial := slices.Contains(wire.UnknownCounts(q), name)
		if isPartial && len(q.Unknown) == 0 { // an unavailable broker holds most of the queue's messages
			return unknown
		}
		return countCell(n, isPartial)
	}
	return countCells{
		cell("ready", q.Ready), cell("in_flight", q.InFlight), cell("delayed", q.Delayed), cell("dead", q.Dead),
		cell("in_handover", q.InHandover), cell("consumers", int64(q.Consumers)),
	}
}

// countCell returns the table cell for n. A partial count is a lower bound, such as 3+, and is never shown as zero.
func countCell(n int64, isPartial bool) any {
	switch {
	case !isPartial:
		return count(n)
	case n > 0:
		return count(n).String() + "+"
	}
	return unknown
}

const unknown = "unknown"

// printPartialReasons prints why some counts in a table are "unknown", once per distinct reason that is not in seen.
// The function of returns a row's reason, or "" if its counts are complete.
func printPartialReasons[T any](a *app, all []T, of func(*T) string, seen ...string) {
	for i := range all {
		if reason := of(&all[i]); reason != "" && !slices.Contains(seen, reason) {
			a.printf("%s: %s", unknown, printable(reason))
			seen = append(seen, reason)
		}
	}
}

// describeOrder summarizes the groups of a FIFO queue. It returns "" for other queues.
func describeOrder(q *wire.QueueInfo) string {
	if q.Type != protocol.TypeFIFO {
		return ""
	}
	text := "fifo, " + plural(int64(q.Groups), "group", "groups")
	if q.HeldGroups > 0 {
		text += fmt.Sprintf(", %v held", count(q.HeldGroups))
	}
	if q.BlockedGroups > 0 {
		text += fmt.Sprintf(", %v blocked", count(q.BlockedGroups))
	}
	return text
}

type subscriptionLsCmd struct {
	Execution string `help:"Limit the listing to this execution (one run of a pipeline, with its own queues)." placeholder:"ID"`

	watchFlags
}

func (c *subscriptionLsCmd) Run(a *app) error { return c.watchFlags.run(a, c.list) }

func (c *subscriptionLsCmd) list(a *app) error {
	if err := scope.CheckExecution(c.Execution); c.Execution != "" && err != nil {
		return err // an invalid id would otherwise produce an empty listing
	}
	subscriptions, err := longRequest(a, admin.AllSubscriptions, wire.SubscriptionsRequest{Execution: c.Execution, Effective: true})
	if err != nil {
		return err
	}
	slices.SortFunc(subscriptions, func(x, y wire.SubscriptionInfo) int {
		return cmp.Or(strings.Compare(x.Queue, y.Queue), strings.Compare(x.ID, y.ID))
	})
	return a.show(subscriptions, func() {
		g := newGrid("NAME", "QUEUE", "WORKER", "CONCURRENCY", "MAX RETRIES", "BACKOFF", "TIMEOUT", "SINCE", "ID")
		for _, s := range subscriptions {
			var attempts, delay, timeout any = unknown, unknown, unknown // only a router knows the broker's defaults
			if s.Effective != nil {
				attempts, delay, timeout = s.Effective.MaxRetries, backoff(s.Effective), milliseconds(s.TimeoutMs)
			}
			g.row(s.Name, s.Queue, abbreviate(s.WorkerName, 40), concurrency(&s.Subscription), attempts,
				delay, timeout, ago(s.Since), s.ID)
		}
		a.printGrid(g, "no subscriptions; start a worker with "+a.command("work EXECUTION/ROUTE"))
		printUnsupported(a, subscriptions)
	})
}

// backoff formats the retry delay of e.
func backoff(e *wire.EffectivePolicy) string {
	if e.BackoffMs == 0 {
		return "none"
	}
	text := milliseconds(e.BackoffMs)
	if e.BackoffType != "" && e.BackoffType != protocol.BackoffExponential {
		text += " " + string(e.BackoffType)
	}
	if e.BackoffMaxMs > 0 {
		text += ", max " + milliseconds(e.BackoffMaxMs)
	}
	if e.BackoffJitter != "" && e.BackoffJitter != protocol.JitterNone {
		text += ", " + string(e.BackoffJitter) + " jitter"
	}
	return text
}

// printUnsupported prints each distinct subscription option that a broker does not support.
func printUnsupported(a *app, all []wire.SubscriptionInfo) {
	var seen []string
	for i := range all {
		if e := all[i].Effective; e != nil && e.Unsupported != "" && !slices.Contains(seen, e.Unsupported) {
			a.printf("unsupported: %s", printable(e.Unsupported))
			seen = append(seen, e.Unsupported)
		}
	}
}

func concurrency(s *wire.Subscription) any {
	switch {
	case s.Draining:
		return "draining"
	case s.Concurrency == 0 && s.ConcurrencyDefault:
		return unknown
	case s.Concurrency == 0:
		return "paused"
	default:
		return s.Concurrency
	}
}

// describeRateLimits returns a queue's rate limits on one line, or "" if it has none.
func describeRateLimits(l wire.RateLimits) string {
	var parts []string
	add := func(name string, limit protocol.RateLimit, extent string) {
		if limit.IsLimited() {
			parts = append(parts, name+" "+string(limit)+extent)
		}
	}
	add("rate limit", l.RateLimit, "")
	add("rate limit", l.AllExecutions.RateLimit, " across executions")
	add("group rate limit", l.GroupRateLimit, "")
	add("group rate limit", l.AllExecutions.GroupRateLimit, " across executions")
	addCount := func(name string, limit int, extent string) {
		if limit > 0 {
			parts = append(parts, fmt.Sprintf("%s %d%s", name, limit, extent))
		}
	}
	addCount("concurrency", l.AllExecutions.QueueConcurrency, " across executions")
	addCount("group concurrency", l.GroupConcurrency, "")
	addCount("group concurrency", l.AllExecutions.GroupConcurrency, " across executions")
	return strings.Join(parts, ", ")
}
