//go:build !no_rabbitmq

package rabbitmq

import (
	"cmp"
	"context"
	"errors"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// Broker is the driver for a RabbitMQ server or cluster.
type Broker struct {
	driverutil.Base
	vhost string
	// heartbeat is the interval that amqp_url requests, or the default if that is longer.
	heartbeat time.Duration

	// Each component calls only those above it.
	layout   *layout
	links    *links
	prober   *prober
	topology *topology
	locks    *deadLetterLocks
	browser  *browser
	access   *accessChecker
}

var _ driver.Driver = (*Broker)(nil)

// options holds the configuration keys that are specific to this driver.
type options struct {
	// Prefix starts the names of the topic subscribers' queues and of the dead-letter exchange.
	Prefix string `json:"prefix"`
	// MaxAttempts, PrefetchCount and QueueMode apply to subscribers that do not set max_retries,
	// concurrency or a queue type.
	MaxAttempts   int                `json:"max_attempts"`
	PrefetchCount int                `json:"prefetch_count"`
	QueueMode     protocol.QueueType `json:"queue_mode"`
	// PriorityField names the payload field that supplies a message's priority, if any.
	PriorityField string `json:"priority_field"`
	// DeliveryLimitPolicy declares that a policy disables the default delivery limit.
	DeliveryLimitPolicy bool `json:"delivery_limit_policy"`
	// AllowSimilarNames disables the refusal of queues whose names endanger others; see nameTable.
	AllowSimilarNames bool `json:"allow_similar_names"`
}

// New validates the options and returns a broker. It does not connect until Open.
func New(c driver.Config) (driver.Driver, error) {
	o := options{Prefix: scope.DefaultAMQPPrefix, MaxAttempts: protocol.DefaultMaxRetries, PrefetchCount: protocol.DefaultConcurrency}
	if err := c.Decode(&o); err != nil {
		return nil, err
	}
	names, err := scope.NewAMQP(o.Prefix)
	if err != nil {
		return nil, err
	}
	b := &Broker{layout: &layout{o: o, names: names}}
	if err := b.initLogin(c); err != nil {
		return nil, err
	}
	b.links = newLinks(&b.Base)
	b.links.control.OnConnect = b.onControlConnect
	b.prober = &prober{Base: &b.Base, links: b.links}
	b.topology = &topology{Base: &b.Base, layout: b.layout, links: b.links, prober: b.prober}
	b.topology.nameTable.prefix, b.topology.nameTable.names = raftPrefix(b.vhost), make(map[string]nameEntry)
	b.topology.newQueues.epoch = &b.links.control.Epoch
	b.prober.newQueues, b.prober.declaring = &b.topology.newQueues, &b.topology.declaring
	b.prober.onUnresponsive = b.topology.onUnresponsive
	b.locks = &deadLetterLocks{Base: &b.Base, layout: b.layout, links: b.links, prober: b.prober}
	b.browser = &browser{Base: &b.Base, layout: b.layout, links: b.links, prober: b.prober, topology: b.topology, locks: b.locks}
	b.browser.moves = newWriter(b.links.out, b.prober)
	b.access = &accessChecker{Base: &b.Base, layout: b.layout, links: b.links}
	b.DeadLetters.Open = b.browser.openDeadLetters
	return b, nil
}

// tested includes 4.3 and 4.4, whose differences from 4.2 the tests imitate with a proxy.
var tested = driverutil.Tested{Oldest: "3.10", Newest: "4.4"}

// onControlConnect records the broker's version and frame size, which a restart can change while the router runs.
func (b *Broker) onControlConnect(conn *connection) {
	major, _ := driverutil.ParseVersion(conn.version())
	b.layout.isVersion4.Store(major >= 4)
	b.layout.frameSize.Store(int64(conn.Config.FrameSize))
	b.SetVersion(conn.version(), tested)
	b.links.control.onConnect(conn)
}

// Durability returns fsync for a quorum queue and interval for a classic queue, whose
// messages RabbitMQ may confirm before it syncs them.
func (b *Broker) Durability(queue string) string {
	if b.topology.traits.Get(queue).classic {
		return protocol.DurabilityInterval
	}
	return protocol.DurabilityFsync
}

// ValidateName returns an error if the queue's name cannot be represented on RabbitMQ.
func (b *Broker) ValidateName(queue string) error {
	_, err := b.layout.namesOf(queue)
	return err
}

// Info returns the broker's name, address and capabilities, and the configured subscriber defaults.
func (b *Broker) Info() driver.Info {
	info := b.NewInfo(Capabilities)
	o := &b.layout.o
	info.Defaults = driver.Defaults{
		MaxRetries: o.MaxAttempts, Concurrency: o.PrefetchCount, FIFO: o.QueueMode == protocol.TypeFIFO, PriorityField: o.PriorityField,
		KeepsGeneratedObservers: true,
	}
	info.SetupConcurrency, info.ImmutableQueues, info.MaxTransit = managementPoolSize, true, maxTransit
	info.LosesQueueLeaders, info.HasHoldingQueues = true, true
	info.HasConsumerTimeout = true
	info.RequeueTimeout = 3*b.heartbeat + time.Second
	return info
}

// Health reports whether the broker is reachable and accepts publishes, and lists the current
// warnings.
func (b *Broker) Health() driver.Health {
	h := b.NewHealth(b.links.control.unreachable())
	h.PublishErr = b.Unavailable()
	return h
}

// Open connects to the broker and keeps the connections open until Close. It returns FORBIDDEN if the user lacks a
// permission that every queue needs.
func (b *Broker) Open(ctx context.Context) error {
	conn, err := b.links.dial(ctx, b.links.out.role)
	if e, is := errors.AsType[*amqp.Error](err); is && e.Code == amqp.AccessRefused {
		return b.AuthError(e)
	} else if is && e.Code == amqp.NotAllowed { // authentication succeeded
		return b.Errorf(protocol.CodeForbidden, "denied access to virtual host %s (%v); create it, grant the user permissions on it, or correct amqp_url", b.vhost, e)
	}
	if err != nil {
		return b.ConnectError(err)
	}
	major, minor := driverutil.ParseVersion(conn.version())
	if major < 3 || major == 3 && minor < 10 {
		return errors.Join(conn.Close(), b.Errorf(protocol.CodeUnsupported, "runs RabbitMQ %s; 3.10 or later is required", conn.version()))
	}
	b.links.out.Set(conn)
	b.Running.Go(func() { b.links.out.Run(b.Ctx) })
	if conn, err = b.links.dial(ctx, b.links.control.role); err != nil {
		return b.ConnectError(err)
	}
	b.links.control.Set(conn)
	b.Running.Go(func() { b.links.control.Run(b.Ctx) })
	b.Running.Go(func() { b.browser.moves.run(b.Ctx) })
	b.Running.Go(func() { b.links.inspection.Run(b.Ctx) })
	for _, l := range b.links.probeLinks {
		b.Running.Go(func() { l.Run(b.Ctx) })
	}
	if err := b.access.start(ctx); err != nil {
		return err
	}
	return b.Endpoints.Verify(ctx, driverutil.Verifier{New: New, Same: b.SameBroker, Requirement: "all addresses in amqp_url must be nodes of one cluster"})
}

// Unavailable returns the reason the broker cannot accept publishes now, or nil if it can. A publish
// may have to declare its queue, so it also needs the control connection.
func (b *Broker) Unavailable() error {
	return cmp.Or(b.links.out.unavailable(), b.links.control.unreachable())
}

// Connect returns the connection of one shard. Its writers run until ctx ends.
func (b *Broker) Connect(ctx context.Context) driver.Conn { return newShardConn(ctx, b) }

// maxTransit is the longest time that a delayed message takes, once it is due, to move from the
// queue that delayed it back to its main queue. If the main queue cannot accept it immediately,
// such as during startup, RabbitMQ retries after three minutes. Neither queue counts the message in
// the meantime.
const maxTransit = 200 * time.Second
