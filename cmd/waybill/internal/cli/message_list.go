package cli

import (
	"cmp"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

type messageLsCmd struct {
	Queue     string `arg:"" optional:"" help:"Queues to list: a name printed by queue ls, an execution id (all queues of that pipeline run), EXECUTION/ROUTE (one of them), a job queue's name, or a topic (the queues of all its subscribers). Default all."`
	State     string `default:"running" enum:"ready,running,delayed,dead" help:"State of the messages: ready, running, delayed or dead. Ready messages are listed for one queue at a time. Default running." placeholder:"STATE"`
	Function  string `help:"List only the jobs that call this function." placeholder:"ID"`
	Execution string `help:"Limit the listing to this execution (one run of a pipeline, with its own queues)." placeholder:"ID"`
	Limit     int    `default:"50" help:"Maximum number of messages to list; 0 lists all. Default 50."`
	After     string `help:"Continue an earlier listing at the cursor that it printed." placeholder:"CURSOR"`

	watchFlags
}

func (c *messageLsCmd) Run(a *app) error { return c.watchFlags.run(a, c.list) }

func (c *messageLsCmd) list(a *app) error {
	if err := checkLimit(c.Limit); err != nil {
		return err
	}
	sources, err := resolveSources(a, c.Queue, c.Execution)
	if err != nil {
		return err
	}
	q := wire.MessagesRequest{State: c.State, Function: c.Function, After: c.After, Limit: c.Limit}
	switch {
	case len(sources) > 1:
		return protocol.Errorf(protocol.CodeInvalidArgs, "%q is ambiguous: use %s", c.Queue, explicitForms(sources))
	case len(sources) == 1:
		q.Queue, q.Topic, q.Execution = sources[0].Queue, sources[0].Topic, sources[0].Execution
	}
	return requestAndShow(a, longTimeout, admin.Messages, q, c.report)
}

func (c *messageLsCmd) report(a *app, page *wire.MessagesPage) {
	if len(page.Messages) > 0 {
		c.printTable(a, page.Messages)
	} else if len(page.Incomplete) == 0 {
		a.printf("no %s messages", c.State)
	}
	for _, reason := range page.Incomplete {
		a.printf("incomplete: %s", printable(reason))
	}
	switch {
	case page.Next != "":
		a.hintf("next page: --after '%s'", page.Next)
	case c.State != wire.StateRunning:
	case len(page.Messages) > 0:
		a.hintf("cancel: %s", a.command("message cancel ID"))
	default:
		a.hintf("list other messages with --state ready, delayed or dead")
	}
}

func (c *messageLsCmd) printTable(a *app, messages []wire.ListedMessage) {
	details := map[string][2]string{
		wire.StateReady: {"PUBLISHED", "SIZE"}, wire.StateRunning: {"RUNNING FOR", "WORKER"},
		wire.StateDelayed: {"DUE", "ERROR"}, wire.StateDead: {"LAST FAILURE", "ERROR"},
	}[c.State]
	g := newGrid("ID", "QUEUE", "FUNCTION", "ATTEMPT", details[0], details[1])
	for i := range messages {
		m := &messages[i]
		when, detail := describeListed(m)
		g.row(m.MessageID, m.Queue, cmp.Or(m.Function, "-"), m.Attempt, when, detail)
	}
	g.write(a.stdout)
}

// describeListed returns the two table cells that depend on the message's state.
func describeListed(m *wire.ListedMessage) (when, detail string) {
	switch m.State {
	case wire.StateReady:
		return ago(m.PublishedAt), byteSize(int64(m.SizeBytes))
	case wire.StateDelayed:
		return until(m.Due), abbreviate(cmp.Or(m.Error, "-"), 60)
	case wire.StateDead:
		return ago(m.LastFailure), abbreviate(cmp.Or(m.Error, string(m.Reason)), 60)
	}
	when = approximateDuration(time.Duration(m.RunningMs) * time.Millisecond)
	if m.Recovered {
		when = "over " + when
	}
	if m.Overdue {
		when += " (timed out)"
	}
	return when, m.Worker + " (" + m.WorkerID + ")"
}
