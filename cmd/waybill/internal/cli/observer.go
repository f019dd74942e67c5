package cli

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

type observerCmd struct {
	Ls     observerLsCmd     `cmd:"" help:"List observers (durable subscribers) and consumer groups."`
	Show   observerShowCmd   `cmd:"" help:"Show a durable topic subscriber or consumer group."`
	Expire observerExpireCmd `cmd:"" help:"Stop storing messages for an offline subscriber."`
	Rm     observerRmCmd     `cmd:"" help:"Remove offline observers and consumer groups."`
	Match  filterTestCmd     `cmd:"" help:"Check whether a message filter matches a JSON document."`
}

type observerLsCmd struct {
	Topic   string `arg:"" optional:"" help:"Limit the listing to this topic, or to one queue: TOPIC::observer:ID or TOPIC::@GROUP."`
	Orphans bool   `help:"List only observers (durable topic subscribers) without a connected worker."`

	watchFlags
}

func (c *observerLsCmd) Run(a *app) error { return c.watchFlags.run(a, c.list) }

func (c *observerLsCmd) list(a *app) error {
	q := wire.ObserversRequest{Topic: c.Topic, Orphans: c.Orphans}
	if strings.Contains(c.Topic, "::") {
		q.Topic, q.Queue = "", c.Topic
	}
	observers, err := longRequest(a, admin.AllObservers, q)
	if err != nil {
		return err
	}
	missing := missingServices(observers)
	return a.showPartial(observers, missing, func() {
		g := newGrid("QUEUE", "STATE", "READY", "IN FLIGHT", "DELAYED", "DEAD", "MISSED", "RETENTION", "MEMBERS", "OFFLINE SINCE", "LAST WORKER")
		for i := range observers {
			o := &observers[i]
			n := counts(&o.QueueInfo)
			g.row(o.Queue, o.State, n.ready, n.inFlight, n.delayed, n.dead, o.Counters[wire.CountMissed], cmp.Or(o.Retention, "-"),
				len(o.Members), ago(offlineSince(o)), lastWorker(o))
		}
		a.printGrid(g, "no observers; create one with "+a.command("observe TOPIC --id ID"))
		printPartialReasons(a, observers, func(o *wire.ObserverInfo) string { return o.PartialReason }, missing...)
		for i := range observers {
			printUnsupported(a, observers[i].Members)
		}
	})
}

// missingServices returns the distinct reasons of the observers whose counts depend on an unavailable service.
func missingServices(observers []wire.ObserverInfo) (missing []string) {
	for i := range observers {
		if o := &observers[i]; len(o.Unknown) > 0 && !slices.Contains(missing, o.PartialReason) {
			missing = append(missing, o.PartialReason)
		}
	}
	return missing
}

// offlineSince returns when a subscriber lost its last worker, or when the first of its offline members left.
func offlineSince(o *wire.ObserverInfo) time.Time {
	if n := len(o.OfflineFilters); n > 0 {
		return o.OfflineFilters[n-1].OfflineSince
	}
	return o.DetachedAt
}

func lastWorker(o *wire.ObserverInfo) string {
	switch {
	case o.Owner != nil:
		return printable(o.Owner.WorkerName) + " (" + o.Owner.Namespace + ")"
	case len(o.Members) > 0:
		return printable(o.Members[0].WorkerName) + " (" + o.Members[0].Namespace + ")"
	default:
		return "-"
	}
}

type observerShowCmd struct {
	Queue string `arg:"" help:"Queue to show: TOPIC::observer:ID (a durable topic subscriber) or TOPIC::@GROUP (a consumer group)."`
}

func (c *observerShowCmd) Run(a *app) error {
	found, err := longRequest(a, admin.AllObservers, wire.ObserversRequest{Queue: c.Queue})
	if err != nil {
		return err
	}
	if len(found) == 0 {
		return protocol.Errorf(protocol.CodeNotFound, "no observer or consumer group has the queue %s\n  next: list observers with %s", c.Queue, a.command("observer ls"))
	}
	o := &found[0]
	return a.showPartial(o, missingServices(found), func() { reportObserver(a, o) })
}

func reportObserver(a *app, o *wire.ObserverInfo) {
	a.printField("queue", o.Queue)
	a.printField("topic", o.Topic)
	a.printField("state", string(o.State))
	printQueueState(a, &o.QueueInfo)
	a.printField("missed", count(o.Counters[wire.CountMissed]).String())
	options := cmp.Or(o.Effective, &wire.EffectivePolicy{}).QueueOptions
	options.Retention = o.Retention
	a.printOptions(options)
	if !o.DetachedAt.IsZero() {
		receives := "no longer receives the topic; stored messages are kept"
		if o.Receiving {
			receives = "receives the topic until it is removed"
		}
		if !o.RetainedUntil.IsZero() {
			receives = "receives the topic until " + o.RetainedUntil.Format(time.RFC3339)
		}
		a.printField("offline since", ago(o.DetachedAt))
		a.printField("status", receives)
	}
	if owner := o.Owner; owner != nil {
		ownerText := lastWorker(o)
		if !owner.ReservedUntil.IsZero() {
			ownerText += ", reserved until " + owner.ReservedUntil.Format(time.RFC3339)
		}
		a.printField("id owner", ownerText)
	}
	for i := range o.Members {
		m := &o.Members[i]
		text := fmt.Sprintf("%s of %s (%s), concurrency %d", m.ID, printable(m.WorkerName), m.Namespace, m.Concurrency)
		if m.Target != nil {
			text += ", calls function " + m.Target.ID + " in namespace " + m.Target.Namespace
		}
		if m.Inactive {
			text += ": " + string(protocol.CodeObserverNotActive)
		}
		a.printField("member", text)
		if m.Effective != nil && m.Effective.Unsupported != "" {
			a.printField("unsupported", m.Effective.Unsupported)
		}
	}
	for _, f := range o.OfflineFilters {
		a.printField("offline member", fmt.Sprintf("%s, left %s, filter %s", cmp.Or(f.Member, "without an id"), ago(f.OfflineSince), printable(cmp.Or(f.Filter, "{}"))))
	}
}

type observerExpireCmd struct {
	Queue string `arg:"" help:"Queue to expire: TOPIC::observer:ID (a durable topic subscriber) or TOPIC::@GROUP (a consumer group)."`

	confirmFlag
}

func (c *observerExpireCmd) Run(a *app) error {
	err := c.confirm(a, deletion{
		action: "Stop storing messages for the offline workers of " + c.Queue,
		check:  func() error { return checkExists(a, []admin.Source{{Queue: c.Queue}}) },
	})
	if err != nil {
		return err
	}
	r, err := call(a, wire.OpObserverExpire, wire.ObserverExpireRequest{Queue: c.Queue})
	if err != nil {
		return err
	}
	return a.show(r, func() {
		if r.Receiving {
			a.printf("%s has workers and still receives its topic; removed %s of offline members", r.Queue, plural(int64(r.Filters), "filter", "filters"))
		} else {
			a.printf("%s no longer receives its topic; stored messages are kept", r.Queue)
		}
	})
}

type observerRmCmd struct {
	Queues  []string `arg:"" optional:"" name:"queue" help:"Queues to remove, each TOPIC::observer:ID (a durable topic subscriber) or TOPIC::@GROUP (a consumer group)."`
	Orphans bool     `help:"Remove all observers (durable topic subscribers) in the state orphan, such as those whose retention has expired."`
	Topic   string   `help:"With --orphans, remove only the subscribers of this topic." placeholder:"TOPIC"`

	confirmFlag
}

func (c *observerRmCmd) Run(a *app) error {
	queues, err := c.selectQueues(a)
	if err == nil && len(queues) > 0 {
		err = c.confirm(a, deletion{
			action: "Remove " + joinAbbreviated(queues, ", ") + " with all messages and dead letters",
			check:  func() error { return c.checkQueuesExist(a) },
		})
	}
	if err != nil {
		return err
	}
	all := []wire.ObserverRemoveReply{}
	for _, queue := range queues {
		removed, err := call(a, wire.OpObserverRemove, wire.ObserverRemoveRequest{Queue: queue})
		if err != nil && len(all) > 0 { // the earlier removals have happened
			return errors.Join(err, showRemovedObservers(a, all))
		}
		if err != nil {
			return err
		}
		all = append(all, removed)
	}
	return showRemovedObservers(a, all)
}

func showRemovedObservers(a *app, all []wire.ObserverRemoveReply) error {
	return a.show(all, func() {
		if len(all) == 0 {
			a.printf("nothing to remove")
		}
		for _, r := range all {
			a.printf("removed %s with %s and %s", r.Queue, plural(r.Discarded, "message", "messages"), plural(r.DeadLetters, "dead letter", "dead letters"))
		}
	})
}

// checkQueuesExist returns NOT_FOUND if a queue on the command line does not exist.
func (c *observerRmCmd) checkQueuesExist(a *app) error {
	for _, queue := range c.Queues {
		if err := checkExists(a, []admin.Source{{Queue: queue}}); err != nil {
			return err
		}
	}
	return nil
}

// selectQueues returns the queues to remove: those on the command line, or with --orphans those
// that have no worker and no longer receive their topic.
func (c *observerRmCmd) selectQueues(a *app) ([]string, error) {
	if c.Orphans == (len(c.Queues) > 0) || c.Topic != "" && !c.Orphans {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "specify either the queues to remove or --orphans [--topic TOPIC]")
	}
	for _, queue := range c.Queues {
		if name, _ := scope.ParseSubscriber(queue); name.Kind != scope.KindObserver && name.Kind != scope.KindGroup {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid observer queue %.300q: must be %s", queue, subscriberForms)
		}
	}
	if !c.Orphans {
		return c.Queues, nil
	}
	found, err := longRequest(a, admin.AllObservers, wire.ObserversRequest{Topic: c.Topic, Orphans: true})
	if err != nil {
		return nil, err
	}
	var queues []string
	for i := range found {
		if found[i].State == wire.ObserverOrphan {
			queues = append(queues, found[i].Queue)
		}
	}
	return queues, nil
}
