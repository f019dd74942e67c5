package cli

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

type delayedCmd struct {
	Ls      delayedLsCmd      `cmd:"" help:"List delayed messages, earliest due first."`
	Release delayedReleaseCmd `cmd:"" help:"Deliver delayed messages now instead of when due."`
	Cancel  delayedCancelCmd  `cmd:"" help:"Delete delayed messages permanently."`
}

type delayedLsCmd struct {
	Queue     string `arg:"" optional:"" help:"Queues to list: a name printed by queue ls, an execution id (all queues of that pipeline run), EXECUTION/ROUTE (one of them), a job queue's name, or a topic (the queues of all its subscribers). Default all."`
	Execution string `help:"Limit the listing to this execution (one run of a pipeline, with its own queues)." placeholder:"ID"`
	Limit     int    `default:"50" help:"Maximum number of messages to list; 0 lists all. Default 50."`

	watchFlags
}

func (c *delayedLsCmd) Run(a *app) error { return c.watchFlags.run(a, c.list) }

func (c *delayedLsCmd) list(a *app) error {
	if err := checkLimit(c.Limit); err != nil {
		return err
	}
	sources, err := resolveSources(a, c.Queue, c.Execution)
	if err != nil {
		return err
	}
	page, err := listDelayed(a, sources, c.Limit)
	if err == nil && page.Total == 0 && len(page.UnavailableBrokers) == 0 {
		err = checkExists(a, sources)
	}
	if err != nil {
		return err
	}
	if len(page.Messages) == 0 && page.Unlisted > 0 && len(page.UnavailableBrokers) == 0 {
		return page.UnlistedError()
	}
	return a.show(page, func() { c.report(a, &page) })
}

func checkLimit(limit int) error {
	if limit < 0 {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid --limit %d: must be positive, or 0 for all", limit)
	}
	return nil
}

func listDelayed(a *app, sources []admin.Source, limit int) (wire.DelayedPage, error) {
	return withAdmin(a, longTimeout, func(ctx context.Context, nc *nats.Conn) (wire.DelayedPage, error) {
		return admin.DelayedMessages(ctx, nc, sources, limit)
	})
}

func (c *delayedLsCmd) report(a *app, page *wire.DelayedPage) {
	defer printUnavailableBrokers(a, page.UnavailableBrokers)
	if page.Unlisted > 0 {
		defer a.hintf("%s", page.UnlistedError().Message)
	}
	if len(page.Messages) == 0 {
		if len(page.UnavailableBrokers) == 0 {
			a.printf("no delayed messages")
		}
		return
	}
	suffixes := maxAttemptsSuffixes(a, page.Messages)
	g := newGrid("ID", "QUEUE", "ATTEMPT", "DUE", "REASON")
	for _, w := range page.Messages {
		g.row(w.MessageID, w.Queue, strconv.FormatUint(uint64(w.Attempt), 10)+suffixes[w.Queue], until(w.Due), delayReason(&w))
	}
	g.write(a.stdout)
	if shown := int64(len(page.Messages)); shown < page.Total-page.Unlisted {
		a.hintf("showing %v of %v; raise --limit to see more", count(shown), count(page.Total))
	}
	a.hintf("release: %s; cancel: %s", a.command("message delayed release ID"), a.command("message delayed cancel ID"))
}

// maxAttemptsSuffixes returns the attempt limits of the messages' queues in the form " of 3". It omits those that are
// unknown, and does not wait long for a hung registry.
func maxAttemptsSuffixes(a *app, messages []wire.DelayedMessage) map[string]string {
	const timeout = 5 * time.Second
	suffixes := map[string]string{}
	for i := range messages {
		queue := messages[i].Queue
		if _, isKnown := suffixes[queue]; isKnown {
			continue
		}
		policy, err := requestWithin(a, timeout, mesh.Sender(wire.OpPolicy), wire.PolicyRequest{Queue: queue})
		if protocol.CodeOf(err) == protocol.CodeTimeout {
			break
		}
		if suffixes[queue] = ""; policy.MaxRetries > 0 {
			suffixes[queue] = fmt.Sprintf(" of %d", policy.MaxRetries)
		}
	}
	return suffixes
}

func until(due time.Time) string {
	left := time.Until(due)
	switch {
	case left <= 0:
		return "now"
	case left < 10*time.Second:
		return "in " + left.Round(100*time.Millisecond).String()
	default:
		return "in " + approximateDuration(left)
	}
}

func delayReason(w *wire.DelayedMessage) string {
	if w.Reason == wire.DelayRetry {
		return abbreviate("retry after: "+w.Error, 70)
	}
	return abbreviate(string(w.Reason), 70)
}

var delayedKind = messageKind{
	none: "no delayed messages", listing: "message delayed ls",
	quantity: func(n int64) string { return plural(n, "message", "messages") },
	count: func(a *app, sources []admin.Source) (int64, error) {
		page, err := listDelayed(a, sources, 1)
		return page.Total, err
	},
}

// delayedTarget holds the arguments that select delayed messages.
type delayedTarget struct {
	target

	Queue *string `help:"With a message id, select its copy in this queue only. An application's operator must set it." placeholder:"QUEUE"`
}

func (t *delayedTarget) resolve(a *app) (selection, error) {
	of, err := t.target.resolve(a)
	if err != nil || t.Queue == nil {
		return of, err
	}
	if of.MessageID == "" {
		return of, protocol.Errorf(protocol.CodeInvalidArgs, "--queue needs a message id: to select a whole queue, pass its name as the argument")
	}
	queue, err := admin.QueueName(*t.Queue)
	of.Sources = []admin.Source{{Queue: queue}}
	return of, err
}

type delayedReleaseCmd struct{ delayedTarget }

func (c *delayedReleaseCmd) Run(a *app) error {
	of, err := c.resolve(a)
	if err != nil {
		return err
	}
	return of.apply(a, delayedKind, wire.OpDelayedRelease.Subject, "released")
}

type delayedCancelCmd struct {
	delayedTarget
	confirmFlag
}

func (c *delayedCancelCmd) Run(a *app) error {
	of, err := c.resolve(a)
	if err == nil && of.MessageID == "" {
		pin := func() (int64, error) {
			dryRun := admin.Selection(of)
			dryRun.DryRun = true
			counted, err := longRequest(a, admin.CancelDelayed, dryRun)
			return counted.Count, pinTo(&of.Snapshot, counted.Snapshot, err)
		}
		err = c.confirm(a, of.deletion(a, "Delete the delayed messages", pin, of.counter(a, delayedKind)))
	}
	if err != nil {
		return err
	}
	return of.apply(a, delayedKind, wire.OpDelayedCancel.Subject, "cancelled")
}
