package cli

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

type reconcileCmd struct {
	MaxWait    time.Duration `default:"60s" help:"Maximum time for comparing the counters with the stored messages. Default 60s." placeholder:"TIME"`
	AcceptLoss bool          `help:"Write off the messages that reconcile cannot find on a remote broker (missing or unverified), so that the broker can be retired."`
	Queue      string        `help:"Limit --accept-loss to one queue, named as in the report or as EXECUTION/ROUTE (a pipeline run's id and one of its queues). Default all queues." placeholder:"NAME"`
}

func (c *reconcileCmd) Run(a *app) error {
	if c.Queue != "" && !c.AcceptLoss {
		return protocol.Errorf(protocol.CodeInvalidArgs, "--queue requires --accept-loss; omit it to reconcile all queues")
	}
	queue, err := parseQueueFlag(c.Queue)
	if err != nil {
		return err
	}
	if c.AcceptLoss {
		q := wire.AcceptLossRequest{Queue: queue, Actor: actorName()}
		return requestAndShow(a, c.MaxWait, admin.AcceptLoss, q, func(a *app, accepted *wire.AcceptLossReply) {
			a.printf("accepted %v missing and %v unverified messages", count(accepted.Missing), count(accepted.Unverified))
		})
	}
	r, err := withAdmin(a, c.MaxWait, admin.Reconcile)
	if err != nil {
		return err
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
		a.printf("")
	}
	if len(r.Brokers) > 0 {
		g := newGrid("QUEUE", "BROKER", "IN", "OUT", "STORED", "DIFFERENCE", "STATUS")
		for _, b := range r.Brokers {
			g.row(balanceName(b.Queue), orDash(b.Broker), b.In, b.Out, b.Stored, b.Difference, b.Status)
		}
		g.write(a.stdout)
		a.printf("")
	}
	for i := range r.Brokers {
		explainStatus(a, &r.Brokers[i])
	}
	for _, gap := range r.Gaps {
		printGap(a, &gap)
	}
	if r.MoreGaps > 0 {
		a.printf("and %s", plural(int64(r.MoreGaps), "more gap", "more gaps"))
	}
	if len(r.Unchecked) > 0 {
		a.printf("not checked, no shard owner: %s", strings.Join(r.Unchecked, ", "))
	}
	if len(r.UnavailableBrokers) > 0 {
		a.printf("not checked, broker unavailable: %s", strings.Join(r.UnavailableBrokers, ", "))
	}
	if r.Balanced {
		a.printf("balanced: %s, with %s stored in %s", plural(int64(r.Queues), "queue", "queues"), plural(r.Messages, "message", "messages"), plural(int64(r.Ledgers), "shard", "shards"))
	}
}

// balanceName returns the name to print for a queue, or for the summed counters of a route's deleted queues.
func balanceName(queue string) string {
	if queue == scope.AggregateName(queue) {
		return scope.Template(queue) + " (deleted queues)"
	}
	return queue
}

// explainStatus prints why the counters of a queue on a remote broker do not match its stored
// messages, and the remedy.
func explainStatus(a *app, b *admin.BrokerBalance) {
	queue, accept := printable(balanceName(b.Queue)), a.command("mesh reconcile --accept-loss")
	messages := func(n int64) string { return plural(n, "message", "messages") }
	switch {
	case b.Missing > 0 && scope.ExecutionOf(b.Queue) != "":
		a.printf("missing: %s of %s on %s\n  next: let a worker drain the queue, so that the mesh writes its copies again; then accept any remaining loss with %s", messages(b.Missing), queue, b.Broker, accept)
	case b.Missing > 0:
		a.printf("missing: %s of %s on %s\n  next: check the broker, then accept the loss with %s", messages(b.Missing), queue, b.Broker, accept)
	case b.Pending > 0:
		wait := max(time.Second, (time.Duration(b.ConfirmInMs) * time.Millisecond).Round(time.Second))
		a.printf("inconclusive: %s of %s not found, but possibly in transit or held by another consumer\n  next: reconcile again in %s", messages(b.Pending), queue, wait)
	case b.Unverified > 0:
		a.printf("inconclusive: %s of %s not found; an unclean failover or an external consumer can explain this\n  next: accept the difference with %s", messages(b.Unverified), queue, accept)
	case b.Status == wire.AuditInconclusive:
		a.printf("inconclusive: %s has a surplus of %s after an unclean failover\n  next: reconcile again when the queue has drained", queue, messages(-b.Difference))
	}
}

func printGap(a *app, g *admin.Gap) {
	what := g.Location
	if name := g.Queue + g.Route; name != "" {
		what += ", " + name
	}
	a.printf("gap: %s: %v != %v\n  %s", printable(what), count(g.Left), count(g.Right), g.Equation)
	if len(g.Counters) > 0 {
		parts := make([]string, 0, len(g.Counters))
		for _, name := range slices.Sorted(maps.Keys(g.Counters)) {
			parts = append(parts, fmt.Sprintf("%s %v", name, count(g.Counters[name])))
		}
		a.printf("  %s", strings.Join(parts, ", "))
	}
	a.printf("  check %s", g.Hint)
}
