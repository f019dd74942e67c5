package cli

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/admin"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

type reconcileCmd struct {
	Timeout    time.Duration `default:"60s" help:"How long it may take." placeholder:"TIME"`
	AcceptLoss bool          `help:"Accept the missing and unverified messages of remote queues. This unblocks the retirement of their broker."`
	Queue      string        `help:"Limit --accept-loss to one queue, named as in the report. Default all queues." placeholder:"NAME"`
}

func (c *reconcileCmd) Run(a *app) error {
	if c.Queue != "" && !c.AcceptLoss {
		return protocol.Errorf(protocol.CodeInvalidArgs, "--queue requires --accept-loss; omit it to reconcile all queues")
	}
	nc, err := a.connect()
	if err != nil {
		return err
	}
	defer nc.Close()
	ctx, cancel := context.WithTimeout(a.ctx, c.Timeout)
	defer cancel()
	if c.AcceptLoss {
		accepted, err := admin.AcceptLoss(ctx, nc, protocol.AcceptLossRequest{Queue: c.Queue, Actor: whoAmI()})
		if err != nil {
			return a.unreachable(err)
		}
		return a.show(accepted, func() {
			a.sayf("accepted %d missing and %d unverified messages", accepted.Missing, accepted.Unverified)
		})
	}
	r, err := admin.Reconcile(ctx, nc)
	if err != nil {
		return a.unreachable(err)
	}
	if err := a.show(r, func() { reportBalance(a, &r) }); err != nil {
		return err
	}
	return r.Err()
}

func reportBalance(a *app, r *admin.Reconciliation) {
	if len(r.Routes) > 0 {
		g := newGrid("ROUTE", "PUBLISHED", "ACKNOWLEDGED", "FILTERED", "DISCARDED", "WRITTEN OFF", "LIVE")
		for _, b := range r.Routes {
			g.row(b.Route, b.Published, b.Acknowledged, b.Filtered, b.Discarded, b.WrittenOff, b.Live)
		}
		g.write(a.stdout)
		a.sayf("")
	}
	if len(r.Brokers) > 0 {
		g := newGrid("QUEUE", "BROKER", "IN", "OUT", "HELD", "DIFFERENCE", "STATUS")
		for _, b := range r.Brokers {
			g.row(b.Queue, orDash(b.Broker), b.In, b.Out, b.Held, b.Difference, b.Status)
		}
		g.write(a.stdout)
		a.sayf("")
	}
	for i := range r.Brokers {
		explainStatus(a, &r.Brokers[i])
	}
	for _, gap := range r.Gaps {
		sayGap(a, &gap)
	}
	if r.MoreGaps > 0 {
		a.sayf("and %s", plural(int64(r.MoreGaps), "more gap", "more gaps"))
	}
	if len(r.Unseen) > 0 {
		a.sayf("not looked at, since nobody owns them now: %s", strings.Join(r.Unseen, ", "))
	}
	if len(r.Away) > 0 {
		a.sayf("not looked at, since it is away: %s", strings.Join(r.Away, ", "))
	}
	if r.Balanced {
		a.sayf("balanced: %s of %s in %s", plural(r.Messages, "message", "messages"), plural(int64(r.Queues), "queue", "queues"), plural(int64(r.Ledgers), "ledger", "ledgers"))
	}
}

// explainStatus prints why a remote queue is not balanced, and the remedy.
func explainStatus(a *app, b *admin.BrokerBalance) {
	queue, accept := printable(b.Queue), command(a.flags.NATS, "reconcile --accept-loss")
	messages := func(n int64) string { return plural(n, "message", "messages") }
	switch {
	case b.Missing > 0:
		a.sayf("missing: %s of %s on %s\n  next: check the broker, then accept the loss with %s", messages(b.Missing), queue, b.Broker, accept)
	case b.Pending > 0:
		wait := max(time.Second, (time.Duration(b.ConfirmInMs) * time.Millisecond).Round(time.Second))
		a.sayf("inconclusive: %s of %s not found, but possibly in transit or held by another consumer\n  next: reconcile again in %s", messages(b.Pending), queue, wait)
	case b.Unverified > 0:
		a.sayf("inconclusive: %s of %s not found; an unclean failover or an external consumer can explain this\n  next: accept the difference with %s", messages(b.Unverified), queue, accept)
	case b.Status == protocol.AuditInconclusive:
		a.sayf("inconclusive: %s has a surplus of %s after an unclean failover\n  next: reconcile again when the queue has drained", queue, messages(-b.Difference))
	}
}

func sayGap(a *app, g *admin.Gap) {
	what := g.Where
	if name := g.Queue + g.Route; name != "" {
		what += ", " + name
	}
	a.sayf("gap: %s: %d is not %d\n  %s", printable(what), g.Left, g.Right, g.Equation)
	if len(g.Counters) > 0 {
		parts := make([]string, 0, len(g.Counters))
		for _, name := range slices.Sorted(maps.Keys(g.Counters)) {
			parts = append(parts, fmt.Sprintf("%s %d", name, g.Counters[name]))
		}
		a.sayf("  %s", strings.Join(parts, ", "))
	}
	a.sayf("  look at %s", g.Look)
}
