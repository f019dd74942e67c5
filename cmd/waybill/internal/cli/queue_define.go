package cli

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

type queueDefineCmd struct {
	Queue   string      `arg:"" help:"NAME for a named queue, which is created if necessary; EXECUTION/ROUTE; '*/ROUTE' for a route in all executions; TOPIC::observer:ID; or TOPIC::@GROUP."`
	File    string      `name:"options" help:"Queue options as a JSON object: a file name, inline JSON, or - for stdin. Other flags take precedence." placeholder:"FILE"`
	Reset   []string    `help:"Restore the declared value or the default of this option, such as queue-concurrency. Repeatable." placeholder:"OPTION"`
	Options optionFlags `embed:"" group:"options"`
}

func (c *queueDefineCmd) Run(a *app) error {
	patch, err := c.patch(a)
	if err := cmp.Or(checkDefinable(c.Queue), err); err != nil {
		return err
	}
	reply, err := call(a, wire.OpDefine, protocol.DefineRequest{Queue: c.Queue, Options: patch})
	if err != nil {
		return err
	}
	for _, warning := range reply.Warnings {
		a.hintf("warning: %s", warning)
	}
	return a.show(reply, func() {
		if reply.Changed {
			a.printf("%s is defined", reply.Queue)
			return
		}
		a.printf("%s is unchanged", reply.Queue)
	})
}

// patch returns the options from --options, overridden by the other flags.
func (c *queueDefineCmd) patch(a *app) (wire.OptionPatch, error) {
	patch := wire.OptionPatch{}
	if c.File != "" {
		text, err := jsonArg(a, "--options", c.File, protocol.CodeInvalidArgs)
		if err != nil {
			return nil, err
		}
		if err := json.Unmarshal(text, &patch); err != nil || patch == nil {
			if syntax, isSyntax := errors.AsType[*json.SyntaxError](err); isSyntax {
				return nil, protocol.Errorf(protocol.CodeInvalidArgs, "--options is not a JSON object: %v", syntax)
			}
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "--options is not a JSON object")
		}
	}
	err := c.Options.addTo(patch)
	for _, flag := range c.Reset {
		name, null := strings.ReplaceAll(flag, "-", "_"), json.RawMessage("null")
		if isDuration := new(protocol.QueueOptions).Set(name+"_ms", null) == nil; isDuration {
			name += "_ms"
		}
		if patch[name] != nil {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "%s is given twice: either set it or reset it", flag)
		}
		patch[name] = null
	}
	return patch, err
}

type queueShowCmd struct {
	Queue string `arg:"" help:"Queue name as printed by queue ls, EXECUTION/ROUTE (a pipeline run's id and one of its queues), or the name of a job queue."`
}

func (c *queueShowCmd) Run(a *app) error {
	if err := checkDefinable(c.Queue); err != nil {
		return err
	}
	q, err := request(a, admin.ShowQueue, c.Queue)
	if err != nil {
		return err
	}
	return a.showPartial(q, q.Missing, func() {
		a.printField("queue", q.Queue)
		if q.Counts.Queue != "" { // a route in all executions has only options
			printQueueState(a, &q.Counts)
		}
		e := cmp.Or(q.Effective, &wire.EffectivePolicy{QueueOptions: q.Options})
		options := e.QueueOptions
		options.Type = cmp.Or(options.Type, protocol.TypeConcurrent)
		a.printOptions(options)
		a.printField("broker", e.Broker)
		a.printField("unsupported", e.Unsupported)
		for _, text := range e.Warnings {
			a.printField("warning", text)
		}
	})
}

func printQueueState(a *app, q *wire.QueueInfo) {
	n := counts(q)
	a.printField("messages", fmt.Sprintf("%v ready, %v in flight, %v delayed, %v dead", n.ready, n.inFlight, n.delayed, n.dead))
	a.printField("consumers", fmt.Sprint(n.consumers))
	if q.PrefetchAllowance > 0 {
		a.printField("prefetch", count(q.PrefetchAllowance).String())
	}
	a.printField("order", describeOrder(q))
	if n := q.Counters[wire.CountExpiredUnstarted]; n > 0 {
		a.printField("expired", count(n).String())
	}
	if q.Paused {
		a.printField("paused", describePause(q))
	}
	if len(q.WaitsFor) > 0 {
		a.printField("waits for", abbreviateList(q.WaitsFor)+" (backpressure)")
	}
	if q.Incompatible != nil {
		a.printField("incompatible", describeIncompatible(q.Incompatible))
		a.printField("remedy", wire.IncompatibleRemedy)
	}
	if q.Stall != nil {
		a.printField("stalled", describeStall(q.Stall))
		a.printField("remedy", q.Stall.Remedy)
	}
	a.printField(unknown, q.PartialReason)
	for _, f := range q.Unserved {
		a.printField("unserved", describeUnserved(f))
	}
}

type queueRmCmd struct {
	Queue string `arg:"" help:"Job queue to remove: NAME or /jobs/NAME. Or a stage as printed by queue stages."`
	Purge bool   `help:"Discard the queue's jobs but keep its dead letters. Without this flag, removing a non-empty queue fails with CONFLICT."`

	confirmFlag
}

func (c *queueRmCmd) Run(a *app) error {
	if key := strings.TrimPrefix(c.Queue, scope.QueuePrefix); strings.HasPrefix(key, wire.StagePrefix) && scope.ApplicationOf(key) != "" {
		return c.removeStage(a, key)
	}
	name, err := parseNamedQueue(c.Queue)
	if err != nil {
		return err
	}
	if c.Purge {
		check := func() error { return checkDefined(a, name) }
		if err := c.confirm(a, deletion{action: "Remove named queue " + name + " and discard its jobs", check: check}); err != nil {
			return err
		}
	}
	removed, err := call(a, wire.OpQueueRemove, wire.QueueRemoveRequest{Queue: name, Purge: c.Purge})
	if err != nil {
		return err
	}
	if !removed.Removed && name == protocol.DefaultQueue {
		return protocol.Errorf(protocol.CodeInvalidArgs, "cannot remove queue %q: it always exists and already has the default settings; nothing was changed", name)
	}
	if !removed.Removed {
		return notDefined(a, name)
	}
	return a.show(removed, func() {
		jobs := plural(removed.Discarded, "job", "jobs")
		if name == protocol.DefaultQueue {
			a.printf("reset the settings of queue %q, which always exists, and discarded %s", name, jobs)
			return
		}
		a.printf("removed %s with %s", name, jobs)
	})
}

// checkDefined returns NOT_FOUND if the named queue has no definition.
func checkDefined(a *app, name string) error {
	page, err := call(a, wire.OpDefinitions, wire.DefinitionsRequest{Queue: name})
	if err == nil && len(page.Queues) == 0 {
		return notDefined(a, name)
	}
	return err
}

func notDefined(a *app, name string) error {
	return protocol.Errorf(protocol.CodeNotFound, "no named queue %s is defined\n  next: %s", name, a.command("queue ls"))
}
