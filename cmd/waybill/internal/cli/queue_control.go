package cli

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// queueTarget selects the queues of a command that changes them.
type queueTarget struct {
	Queue     *string `arg:"" optional:"" help:"Queues to select: a name printed by queue ls, an execution id (all queues of that pipeline run), EXECUTION/ROUTE (one of them), a job queue's name, or a topic (the queues of all its subscribers)."`
	Execution string  `help:"Select the queues of this execution (one run of a pipeline, with its own queues)." placeholder:"ID"`
}

func (t *queueTarget) resolve(a *app) (admin.Source, error) {
	var name string
	if t.Queue != nil {
		if name = *t.Queue; name == "" {
			return admin.Source{}, protocol.Errorf(protocol.CodeInvalidArgs, "the queue argument is empty: name a queue or omit the argument")
		}
	}
	sources, err := resolveSources(a, name, t.Execution)
	switch {
	case err != nil:
		return admin.Source{}, err
	case len(sources) == 0:
		return admin.Source{}, protocol.Errorf(protocol.CodeInvalidArgs, "no queue selected: specify EXECUTION/ROUTE, a named queue, a topic, or --execution")
	case len(sources) > 1:
		return admin.Source{}, protocol.Errorf(protocol.CodeInvalidArgs, "%q is ambiguous and nothing was changed: use %s", name, explicitForms(sources))
	}
	return sources[0], nil
}

// setPaused pauses or resumes the selected queues. done is the past tense of op, and state describes a
// queue that needed no change.
func (t *queueTarget) setPaused(a *app, op func(context.Context, *nats.Conn, wire.QueuePauseRequest) (wire.QueuePauseReply, error), done, state string) error {
	s, err := t.resolve(a)
	if err != nil {
		return err
	}
	q := wire.QueuePauseRequest{Queue: s.Queue, Topic: s.Topic, Execution: s.Execution, Actor: actorName()}
	return requestAndShow(a, requestTimeout, op, q, func(a *app, reply *wire.QueuePauseReply) {
		text := done + " " + plural(int64(reply.Changed), "queue", "queues")
		if n := int64(reply.Queues - reply.Changed); n > 0 {
			text += "; " + plural(n, "queue was ", "queues were ") + state
		}
		a.printf("%s", text)
		if s.Execution != "" {
			a.printf("the future routes of %s are also %s", s.Execution, done)
		}
	})
}

type queuePauseCmd struct{ queueTarget }

func (c *queuePauseCmd) Run(a *app) error {
	return c.setPaused(a, admin.PauseQueues, "paused", "already paused")
}

type queueResumeCmd struct{ queueTarget }

func (c *queueResumeCmd) Run(a *app) error {
	return c.setPaused(a, admin.ResumeQueues, "resumed", "not paused")
}

// describePause returns when and by whom a paused queue was paused.
func describePause(q *wire.QueueInfo) string {
	return "since " + q.PausedAt.Local().Format(typed.TimeLayout) + printable(byActor(q.PausedBy))
}

type queuePurgeCmd struct {
	queueTarget
	Delayed bool `help:"Also delete the delayed messages: those that wait for a retry or a scheduled time."`
	confirmFlag
}

func (c *queuePurgeCmd) Run(a *app) error {
	s, err := c.resolve(a)
	if err != nil {
		return err
	}
	action := "Delete the ready messages"
	if c.Delayed {
		action = "Delete the ready and delayed messages"
	}
	if id := cmp.Or(s.Execution, scope.ExecutionOf(s.Queue)); id != "" {
		a.hintf("warning: purged messages become failed items, which can fail execution %s until you run %s", id, a.command("execution skip "+id+" --all"))
	}
	q := wire.QueuePurgeRequest{Queue: s.Queue, Topic: s.Topic, Execution: s.Execution, Delayed: c.Delayed, Actor: actorName()}
	var counted wire.QueuePurgeReply
	pin := func() (_ int64, err error) {
		dryRun := q
		dryRun.DryRun = true
		counted, err = longRequest(a, admin.PurgeQueues, dryRun)
		return counted.Ready + counted.Delayed, pinTo(&q.Snapshot, counted.Snapshot, err)
	}
	of := selection{Sources: []admin.Source{s}}
	if err := c.confirm(a, of.deletion(a, action, pin, func(context.Context) (int64, error) { return c.count(a, s) })); err != nil {
		return err
	}
	return requestAndShow(a, longTimeout, admin.PurgeQueues, q, func(a *app, reply *wire.QueuePurgeReply) {
		purged := reply.Ready + reply.Delayed
		a.printf("purged %s from %s", plural(purged, "message", "messages"), plural(int64(reply.Queues), "queue", "queues"))
		if n := counted.Ready + counted.Delayed - purged; n > 0 {
			a.hintf("%s had changed state since the count; check the queue again", plural(n, "message", "messages"))
		}
	})
}

// count returns the number of messages that the purge would delete.
func (c *queuePurgeCmd) count(a *app, s admin.Source) (n int64, err error) {
	page, err := request(a, admin.Queues, wire.QueuesRequest{Queue: s.Queue, Topic: s.Topic, Execution: s.Execution})
	if page.More || len(page.Missing) > 0 {
		return 0, err // a partial count would understate the deletion
	}
	for i := range page.Queues {
		if n += page.Queues[i].Ready; c.Delayed {
			n += page.Queues[i].Delayed
		}
	}
	return n, err
}

type queuePeekCmd struct {
	Queue string `arg:"" help:"Queue name as printed by queue ls, EXECUTION/ROUTE (a pipeline run's id and one of its queues), or the name of a job queue."`
	Limit int    `default:"10" help:"Maximum number of messages to show, at most 1000. Default 10."`
}

func (c *queuePeekCmd) Run(a *app) error {
	name, err := parseQueue(c.Queue, queueForms)
	if err != nil {
		return err
	}
	if c.Limit < 1 || c.Limit > wire.MaxPeekLimit {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid --limit %d: must be between 1 and %d", c.Limit, wire.MaxPeekLimit)
	}
	return requestAndShow(a, requestTimeout, admin.Peek, wire.PeekRequest{Queue: name.full, Limit: c.Limit}, c.report)
}

func (c *queuePeekCmd) report(a *app, page *wire.PeekPage) {
	for i := range page.Messages {
		if i > 0 {
			a.printf("")
		}
		printReadyMessage(a, &page.Messages[i])
	}
	switch {
	case page.PartialReason != "":
		a.hintf("%s", printable(page.PartialReason))
	case len(page.Messages) == 0:
		a.printf("no ready messages")
	case len(page.Messages) == c.Limit && page.More:
		a.hintf("more messages are ready; raise --limit to see them")
	case page.More:
		a.hintf("more messages are ready, but do not fit into one reply")
	}
}

func printReadyMessage(a *app, m *wire.ReadyMessage) {
	a.printField("id", m.MessageID)
	a.printField("attempt", count(m.Attempt).String())
	if m.ReadError != "" {
		a.printField("unreadable", m.ReadError)
		return
	}
	a.printField("published", m.PublishedAt.Format(time.RFC3339Nano))
	a.printField("group", m.Group)
	if m.Priority > 0 {
		a.printField("priority", count(m.Priority).String())
	}
	a.printField("unique key", m.UniqueKey)
	headers := maps.Clone(m.Headers)
	if !m.ExpiresAt.IsZero() {
		a.printField("must start by", m.ExpiresAt.Format(time.RFC3339Nano))
		delete(headers, protocol.HeaderExpiresAt)
	}
	printHeaders(a, headers)
	size := byteSize(int64(m.SizeBytes))
	if m.Truncated {
		size = fmt.Sprintf("first %s of %s", byteSize(int64(len(m.Payload))), size)
	}
	a.printf("payload (%s)\n%s", size, indented(payloadText(m.Payload)))
}

type cancelCmd struct {
	ID    string `arg:"" help:"Message id, or the handle from a publish, which needs only the role producer."`
	Queue string `help:"Cancel the message only in this queue, such as that of one topic subscriber. Default all queues." placeholder:"QUEUE"`
}

func (c *cancelCmd) Run(a *app) error {
	if strings.Contains(c.ID, ".") {
		return c.cancelByHandle(a)
	}
	queue, err := parseQueueFlag(c.Queue)
	if err != nil {
		return err
	}
	q := wire.CancelRequest{MessageID: c.ID, Queue: queue, Actor: actorName()}
	return callAndShow(a, wire.OpCancel, q, func(a *app, reply *wire.CancelReply) {
		a.printf("cancelled %s (%d ready, %d delayed, %d running)", c.ID, reply.Ready, reply.Delayed, reply.Running)
		for _, reason := range reply.Unchecked {
			a.hintf("a copy for another topic subscriber may remain: %s", printable(reason))
		}
	})
}
