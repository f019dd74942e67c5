package cli

import (
	"context"
	"strings"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

type pubTopicCmd struct {
	Topic string `arg:"" help:"Topic, such as orders.created."`
	publishFlags
}

func (c *pubTopicCmd) Run(a *app) error {
	receipt, err := c.publish(a, client.Topic(c.Topic))
	if err != nil {
		return err
	}
	return a.show(receipt, func() { c.report(a, receipt) })
}

func (c *pubTopicCmd) report(a *app, r *client.Receipt) {
	topic, _ := scope.Topic(c.Topic)
	switch {
	case r.Duplicate:
		a.printf("%s was already published to %s; nothing was stored", r.MessageID, scope.TopicPrefix+topic)
	case r.Listeners == 0 && r.Broker != protocol.BrokerBuiltin:
		a.printf("%s has no subscribers in the mesh; nothing was stored on broker %s", scope.TopicPrefix+topic, r.Broker)
	case r.Listeners == 0:
		a.printf("%s has no subscribers; nothing was stored", scope.TopicPrefix+topic)
		a.hintf("subscribe with %s or %s", a.workerCommand("observe "+topic+" --id ID"), a.workerCommand("observe --ephemeral "+topic))
	case r.Durability == protocol.DurabilityNone:
		a.printf("%s published to %s for %s (none: not stored)", r.MessageID, scope.TopicPrefix+topic, plural(int64(r.Listeners), "subscriber", "subscribers"))
	default:
		a.printf("%s published to %s for %s (%s)", r.MessageID, scope.TopicPrefix+topic, plural(int64(r.Listeners), "subscriber", "subscribers"), r.Durability)
		c.reportDelay(a, "message delayed ls")
	}
}

type observeCmd struct {
	Topic     string `arg:"" help:"Topic name, or a queue as printed by queue ls: TOPIC::observer:ID or TOPIC::@GROUP."`
	ID        string `name:"id" help:"Id of this subscriber; reuse it to resume the same durable queue. Default: a new UUID, whose queue is left without a consumer on exit. With --consumer-group, the id only identifies the group member." placeholder:"ID"`
	Group     string `name:"consumer-group" help:"Share one durable queue with the other members of this consumer group." placeholder:"GROUP"`
	Execution string `help:"Label the subscription with this execution (one run of a pipeline), so that worker subscriptions --execution shows it. The label does not affect which messages it receives." placeholder:"ID"`
	Filter    string `help:"Deliver only matching messages and acknowledge the rest. A file name, inline JSON, or - for stdin. Default all messages." placeholder:"F"`
	Ephemeral bool   `help:"Subscribe as a listener, which has no durable queue and no retries."`
	handlerFlags
}

// expandQueue converts a queue name in the topic argument to the topic and --id or --consumer-group. user is
// the Waybill user that the command acts as, or "".
func (c *observeCmd) expandQueue(user string) error {
	if !strings.Contains(c.Topic, "::") {
		return nil
	}
	q, err := parseQueue(c.Topic, subscriberForms)
	switch {
	case err != nil:
		return err
	case q.Kind == scope.KindObserver && user != "" && !strings.HasPrefix(q.Member, user+":"):
		return protocol.Errorf(protocol.CodeForbidden, "cannot observe %q: user %s can use only observer queues whose id starts with %q", c.Topic, user, user+":")
	case q.Kind == scope.KindObserver && c.ID == "" && c.Group == "":
		c.Topic, c.ID = q.Topic, q.Member
	case q.Kind == scope.KindGroup && c.Group == "":
		c.Topic, c.Group = q.Topic, q.Member
	default:
		return protocol.Errorf(protocol.CodeInvalidArgs, "cannot observe %q: use either TOPIC::observer:ID or TOPIC::@GROUP, or a topic with --id or --consumer-group", c.Topic)
	}
	return nil
}

func (c *observeCmd) Run(a *app) error {
	user, err := a.flags.Login.user()
	if err != nil {
		return err
	}
	if err := c.expandQueue(user); err != nil {
		return err
	}
	opts, err := c.subscriberOptions(a)
	if err != nil {
		return err
	}
	if c.Ephemeral {
		return c.run(a, "listening to "+c.Topic, func(ctx context.Context, cl *client.Client, h client.Handler) (*client.Worker, error) {
			return cl.Listen(ctx, c.Topic, h, opts...)
		})
	}
	return c.run(a, "observing "+c.Topic, func(ctx context.Context, cl *client.Client, h client.Handler) (*client.Worker, error) {
		w, err := cl.Observe(ctx, c.Topic, h, opts...)
		if err == nil && c.ID == "" && c.Group == "" {
			a.hintf("observer id is %s; pass --id %s to resume its queue", w.ObserverID(), w.ObserverID())
		}
		return w, err
	})
}

func (c *observeCmd) subscriberOptions(a *app) ([]client.WorkOption, error) {
	opts, err := c.workOptions()
	if c.Execution != "" {
		opts = append(opts, client.InExecution(c.Execution))
	}
	if c.ID != "" {
		opts = append(opts, client.ObserverID(c.ID))
	}
	if c.Group != "" {
		opts = append(opts, client.ConsumerGroup(c.Group))
	}
	if c.Filter == "" || err != nil {
		return opts, err
	}
	filter, err := jsonArg(a, "--filter", c.Filter, protocol.CodeInvalidFilter)
	return append(opts, client.Filter(string(filter))), err
}
