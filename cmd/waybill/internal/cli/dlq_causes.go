package cli

import (
	"cmp"
	"strings"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/wire"
)

type dlqCausesCmd struct {
	dlqSelector

	Limit int `default:"50" help:"Maximum number of causes to list, at most 200. Default 50."`

	watchFlags
}

func (c *dlqCausesCmd) Run(a *app) error { return c.watchFlags.run(a, c.list) }

func (c *dlqCausesCmd) list(a *app) error {
	selector, err := c.resolve(a)
	if err != nil {
		return err
	}
	q := wire.DLQCausesRequest{Selector: selector, Limit: cmp.Or(c.Limit, triage.MaxCauses)} // other listings take 0 to mean all
	return requestAndShow(a, longTimeout, admin.DeadLetterCauses, q, c.report)
}

func (c *dlqCausesCmd) report(a *app, reply *wire.DLQCausesReply) {
	defer printUnavailableBrokers(a, reply.UnavailableBrokers)
	if reply.Total == 0 {
		if len(reply.UnavailableBrokers) == 0 {
			a.printf("%s", c.emptyResult(a))
		}
		return
	}
	g := newGrid("CAUSE", "COUNT", "REASON", "FIRST SEEN", "LAST SEEN", "QUEUES", "SAMPLE", "ERROR")
	var listed int64
	for _, cause := range reply.Causes {
		g.row(cause.ID, cause.Count, string(cause.Reason), ago(cause.FirstSeen), ago(cause.LastSeen), causeQueues(cause.Queues), cause.Sample.MessageID, causeText(&cause))
		listed += cause.Count
	}
	g.write(a.stdout)
	summary := plural(reply.Total, "dead letter", "dead letters")
	if listed < reply.Total {
		summary += ", of which " + count(reply.Total-listed).String() + " have causes that are not listed (raise --limit or narrow the selection)"
	}
	a.hintf("%s; inspect: %s; redrive: %s", summary, a.command("dlq show SAMPLE"), a.command("dlq redrive --cause CAUSE"))
}

// causeText returns the pattern of a cause, after its function if it has one.
func causeText(c *wire.DLQCause) string {
	if c.Function == "" {
		return c.Pattern
	}
	return "[" + c.Function + "] " + c.Pattern
}

// causeQueues returns the table cell for the queues of a cause, of which a reply names only a few.
func causeQueues(queues []string) string {
	const shown = 2
	if len(queues) > shown {
		return strings.Join(queues[:shown], ",") + ",…"
	}
	return strings.Join(queues, ",")
}
