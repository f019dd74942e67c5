package cli

import (
	"cmp"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

type workerCmd struct {
	Ls            workerLsCmd       `cmd:"" help:"List workers with their queues and functions."`
	Subscriptions subscriptionLsCmd `cmd:"" help:"List subscriptions with their delivery options."`
}

type workerLsCmd struct{ watchFlags }

func (c *workerLsCmd) Run(a *app) error { return c.watchFlags.run(a, c.list) }

func (*workerLsCmd) list(a *app) error {
	workers, err := longRequest(a, admin.AllWorkers, wire.WorkersRequest{})
	if err != nil {
		return err
	}
	g := newGrid("NAME", "USER", "NAMESPACE", "QUEUES", "FUNCTIONS", "SDK", "SINCE", "ID")
	for i := range workers {
		w := &workers[i]
		var queues, functions []string
		for j := range w.Subscriptions {
			queues = append(queues, w.Subscriptions[j].Queue)
		}
		for _, f := range w.Functions {
			functions = append(functions, f.ID)
		}
		g.row(abbreviate(w.Name, 40), w.User, cmp.Or(w.Namespace, protocol.DefaultNamespace), orDash(abbreviateList(queues)),
			orDash(abbreviateList(functions)), orDash(abbreviate(w.SDK, 40)), ago(w.Since), w.ID)
	}
	return a.show(workers, func() {
		a.printGrid(g, "no workers; start one with "+a.command("work EXECUTION/ROUTE"))
		for i := range workers {
			if w := &workers[i]; w.Slow {
				a.printf("worker %s (%s) is slow: its round trips to NATS take over 3.5 s, so routers prefer other workers; check its network",
					abbreviate(w.Name, 40), w.ID)
			}
		}
	})
}
