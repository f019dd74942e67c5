package cli

import (
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

type executionPruneCmd struct {
	Application []string      `help:"Delete only the executions of this application, and the results in its queues. Repeatable. Default: all that the user may change." placeholder:"NAME"`
	OlderThan   time.Duration `required:"" help:"Delete only what has ended at least this long ago, such as 12h." placeholder:"TIME"`
	confirmFlag
}

func (c *executionPruneCmd) Run(a *app) error {
	if c.OlderThan < 0 || c.OlderThan.Milliseconds() > protocol.MaxDurationMs {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid --older-than %v: must be from 0s to one year", c.OlderThan)
	}
	of := "all applications"
	if len(c.Application) > 0 {
		of = strings.Join(c.Application, ", ")
	}
	if err := c.confirm(a, deletion{action: "Delete the finished executions and kept results of " + of + " that are older than " + c.OlderThan.String()}); err != nil {
		return err
	}
	q := wire.PruneRequest{Applications: c.Application, OlderThanMs: max(1, c.OlderThan.Milliseconds()), Actor: actorName()}
	return requestAndShow(a, longTimeout, admin.Prune, q, func(a *app, reply *wire.PruneReply) {
		a.printf("pruned %s and %s", plural(reply.Executions, "execution", "executions"), plural(reply.Results, "result", "results"))
	})
}
