package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// These errors make message wait exit with ExitFailed and ExitCancelled.
var (
	errMessageDead      = errors.New("the message was dead-lettered")
	errMessageCancelled = errors.New("the message was cancelled")
)

type handleArg struct {
	Handle string `arg:"" help:"Handle that the publish has returned: job.QUEUE.ID or queue.EXECUTION.ROUTE.ID."`
}

type messageStatusCmd struct {
	handleArg
	watchFlags
}

func (c *messageStatusCmd) Run(a *app) error {
	return c.run(a, func(a *app) error {
		s, err := call(a, wire.OpMessageStatus, clientwire.MessageStatusRequest{Handle: c.Handle})
		if err != nil {
			return err
		}
		return a.show(admin.ReportOf(&s), func() { printMessageStatus(a, &s) })
	})
}

func printMessageStatus(a *app, s *protocol.MessageStatus) {
	a.printField("message", s.MessageID)
	a.printField("queue", s.Queue)
	a.printField("state", string(s.State))
	if s.Attempt > 0 {
		a.printField("attempt", strconv.Itoa(int(s.Attempt)))
	}
	a.printTime("due", s.Due)
	a.printTime("started", s.StartedAt)
	a.printField("progress", string(s.Progress))
	a.printTime("finished", s.FinishedAt)
	a.printTime("kept until", s.KeptUntil)
	a.printField("reason", string(s.Reason))
	a.printField("error", abbreviate(s.Error, 200))
	a.printField("result error", s.ResultError)
	if len(s.Result) > 0 {
		a.printf("result (%d bytes)\n%s", len(s.Result), indented(payloadText(s.Result)))
	}
}

// printTime prints a labeled time, unless it is zero.
func (a *app) printTime(label string, t time.Time) {
	if !t.IsZero() {
		a.printField(label, t.Local().Format(typed.TimeLayout))
	}
}

type messageWaitCmd struct {
	handleArg

	waitFlags
}

func (c *messageWaitCmd) Run(a *app) error {
	conn, err := a.client()
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(a.ctx)) //nolint:errcheck // the client has published nothing
	ctx, cancel := c.withMaxWait(a.ctx)
	defer cancel()
	s, err := conn.WaitMessage(ctx, c.Handle)
	switch {
	case errors.Is(err, context.Canceled):
		return errors.New("stopped waiting before the message finished")
	case err != nil:
		return err
	case s.State == protocol.MessageDead:
		err = fmt.Errorf("%w (%s): %s\n  next: show it with %s", errMessageDead, s.Reason, abbreviate(s.Error, 200), a.command("dlq show "+s.MessageID))
	case s.State == protocol.MessageCancelled:
		err = fmt.Errorf("%w (%s)", errMessageCancelled, cmp.Or(s.Reason, "deleted"))
	default:
		err = s.Err()
	}
	return cmp.Or(a.show(admin.ReportOf(&s), func() { _, _ = a.stdout.Write(s.Result) }), err)
}

// cancelByHandle cancels a message with the permissions of its producer.
func (c *cancelCmd) cancelByHandle(a *app) error {
	if c.Queue != "" {
		return protocol.Errorf(protocol.CodeInvalidArgs, "--queue applies only to a message id, because a handle names its queue: omit it")
	}
	s, err := call(a, wire.OpMessageCancel, clientwire.MessageCancelRequest{Handle: c.ID, Actor: actorName()})
	if err != nil {
		return err
	}
	return a.show(s, func() { a.printf("cancelled %s in %s", s.MessageID, s.Queue) })
}
