package cli

import (
	"encoding/json"
	"io"
	"os"
	"strings"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

type dlqEditCmd struct {
	ID      string  `arg:"" help:"Message id."`
	Payload string  `help:"Replace the payload with the contents of this file; - reads it from stdin." placeholder:"FILE"`
	Patch   string  `help:"Apply a JSON Patch (RFC 6902) to the payload: a file name, inline JSON, or - for stdin." placeholder:"PATCH"`
	Queue   string  `help:"Edit the dead letter in this queue, named as dlq ls prints it. Required if the message is dead-lettered in several queues." placeholder:"QUEUE"`
	IfEdits *uint32 `help:"Fail unless the dead letter was edited exactly this many times before." placeholder:"N"`
	DryRun  bool    `help:"Show the edited dead letter without storing it."`
	Redrive bool    `help:"Redrive the dead letter after the edit."`
}

func (c *dlqEditCmd) Run(a *app) error {
	q, err := c.request(a)
	if err != nil {
		return err
	}
	return callAndShow(a, wire.OpDLQEdit, q, func(a *app, edited *protocol.DeadLetter) {
		switch {
		case c.DryRun:
			printDeadLetter(a, edited)
			a.hintf("dry run: nothing was changed")
		case c.Redrive:
			a.printf("edited and redrove %s in %s", edited.MessageID, printable(edited.Queue))
		case edited.Skipped:
			a.printf("edited %s in %s", edited.MessageID, printable(edited.Queue))
			a.hintf("warning: its execution has skipped it or has expired, so it cannot be redriven; use the payload in a new execution")
		default:
			a.printf("edited %s in %s", edited.MessageID, printable(edited.Queue))
			a.hintf("it is still a dead letter; redrive it with %s", a.command("dlq redrive "+edited.MessageID+" "+shellQuote(printable(edited.Queue))))
		}
	})
}

func (c *dlqEditCmd) request(a *app) (q wire.DLQEditRequest, err error) {
	q = wire.DLQEditRequest{MessageID: c.ID, IfEdits: c.IfEdits, DryRun: c.DryRun, Redrive: c.Redrive, Actor: actorName()}
	if (c.Payload == "") == (c.Patch == "") {
		return q, protocol.Errorf(protocol.CodeInvalidArgs, "specify either --payload FILE or --patch PATCH")
	}
	if c.Queue != "" {
		if q.Queue, err = admin.QueueName(c.Queue); err != nil {
			return q, err
		}
	}
	switch {
	case c.Payload != "":
		q.Payload, err = readInput(a, c.Payload)
		return q, err
	case strings.HasPrefix(strings.TrimSpace(c.Patch), "["):
		q.Patch = []byte(c.Patch)
	default:
		q.Patch, err = jsonArg(a, "--patch", c.Patch, protocol.CodeInvalidArgs)
	}
	if err == nil && !json.Valid(q.Patch) {
		err = protocol.Errorf(protocol.CodeInvalidArgs, `--patch is not valid JSON: use a list of operations, such as [{"op":"replace","path":"/amount","value":5}]`)
	}
	return q, err
}

// readInput returns the contents of a file, or of stdin if name is "-". They are never nil.
func readInput(a *app, name string) (contents []byte, err error) {
	if name == "-" {
		contents, err = io.ReadAll(a.stdin)
	} else {
		contents, err = os.ReadFile(name)
	}
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "failed to read the input: %v; specify a file, or - for stdin", err)
	}
	return contents, nil
}
