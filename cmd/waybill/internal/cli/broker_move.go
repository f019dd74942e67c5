package cli

import (
	"cmp"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
)

type brokerMoveCmd struct {
	Pattern string   `arg:"" help:"Queues to move, in the syntax of a route, such as '/queue/orders-*/**'."`
	To      string   `required:"" help:"Target broker. The routes must already send the queues to it." placeholder:"BROKER"`
	DryRun  bool     `help:"Count the messages and change nothing."`
	Rate    *float64 `help:"Maximum number of messages per second. Default unlimited." placeholder:"N"`
	Detach  bool     `short:"d" help:"Print the task's id and return without waiting for the task."`
}

// keptReason explains wire.Task.Kept.
const keptReason = "which preserves their order, due times, edits or joins"

func (c *brokerMoveCmd) Run(a *app) error {
	rate, err := taskRate(c.Rate)
	if err != nil {
		return err
	}
	t, err := longRequest(a, mesh.Sender(wire.OpTaskMove), wire.BrokerMoveRequest{Pattern: c.Pattern, To: c.To, Rate: rate, DryRun: c.DryRun, Actor: actorName()})
	total := plural(t.Total, "message", "messages")
	switch {
	case err != nil:
		return err
	case c.DryRun:
		return a.show(t, func() { a.printf("would move %s to %s; nothing was changed", total, t.To) })
	case c.Detach:
		return showDetached(a, &t, "move "+total)
	}
	if err := followTask(a, &t); err != nil {
		return err
	}
	return cmp.Or(a.show(t, func() { printMoved(a, &t) }), checkCompleted(a, &t))
}

func printMoved(a *app, t *wire.Task) {
	a.printf("moved %s", plural(t.Done, "message", "messages"))
	if t.Unconfirmed > 0 {
		a.hintf("and up to %v more, in batches that a crash or timeout interrupted", count(t.Unconfirmed))
	}
	if t.Kept > 0 {
		a.printf("kept %s in the mesh, %s", plural(t.Kept, "message", "messages"), keptReason)
	}
}
