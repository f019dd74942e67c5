//go:build !no_rabbitmq

package rabbitmq

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"golang.org/x/sync/singleflight"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// Broker is the driver for a RabbitMQ server or cluster.
type Broker struct {
	driverutil.Base
	o     options
	names scope.AMQP
	vhost string
	// heartbeat is the interval that amqp_url requests, or the default if that is longer.
	heartbeat time.Duration

	// During a resource alarm, RabbitMQ stops reading from a connection that publishes. All publishes
	// therefore use out, and nothing else does.
	out        *reconnector
	moves      *writer        // writes redriven and released messages on out
	control    *reconnector   // declares, binds and deletes queues
	inspection *reconnector   // counts and browses queues
	probeLinks []*reconnector // each probes one queue at a time
	in         linkPool       // the connections for consumers
	managers   chan *managementClient
	probes     chan *managementClient
	inspectors chan *managementClient
	newQueues  newQueues
	browsing   driverutil.KeyedMutex // serializes reads of a queue, since one reader would miss messages held by another
	declaring  driverutil.KeyedMutex // serializes declaring, counting and deleting a queue
	conflicts  conflictLog
	nackProbes singleflight.Group // by queue name; see probeBacklog
	classic    sync.Map           // set of the broker-independent names of classic queues
	single     sync.Map           // likewise for the queues with a single active consumer

	watchedLocks sync.Map // the *atomic.Bool of isLockAbandoned, by the name of the lock queue

	// isVersion4 reports whether the node that declares queues runs RabbitMQ 4 or later. Its quorum
	// queues have a default delivery limit, and let high-priority messages overtake others.
	isVersion4 atomic.Bool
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
	b := &Broker{o: o, names: names}
	if err := b.initLogin(c); err != nil {
		return nil, err
	}
	b.DeadLetters.Open = b.openDeadLetters
	b.out, b.control = newReconnector(b, "publish"), newReconnector(b, "control")
	b.control.OnConnect = b.onControlConnect
	b.moves = newWriter(b.out)
	b.in.newLink = b.startConsumerLink
	b.inspection = newReconnector(b, "inspect")
	b.inspectors = newClientPool(managementPoolSize, b.inspection)
	for range probePoolSize {
		b.probeLinks = append(b.probeLinks, newReconnector(b, roleProbe))
	}
	b.managers, b.probes = newClientPool(managementPoolSize, b.control), newClientPool(probePoolSize, b.probeLinks...)
	return b, nil
}

// onControlConnect records the broker's version, which an upgrade can change while the router runs.
func (b *Broker) onControlConnect(conn *connection) {
	major, _ := driverutil.ParseVersion(conn.version())
	b.isVersion4.Store(major >= 4)
	b.control.onConnect(conn)
}

// Durability returns fsync for a quorum queue and interval for a classic queue, whose
// messages RabbitMQ may confirm before it syncs them.
func (b *Broker) Durability(queue string) string {
	if _, classic := b.classic.Load(queue); classic {
		return protocol.DurabilityInterval
	}
	return protocol.DurabilityFsync
}

// recordArgs records the properties of n's main queue that the driver needs later. It does nothing if
// name is another queue.
func (b *Broker) recordArgs(n names, name string, args amqp.Table) {
	if name != n.queue {
		return
	}
	record := func(set *sync.Map, is bool) {
		if is {
			set.Store(n.ledger, struct{}{})
		} else {
			set.Delete(n.ledger)
		}
	}
	single, _ := args[argumentSingle].(bool)
	record(&b.classic, args[argumentType] != typeQuorum)
	record(&b.single, single)
}

// ValidateName returns an error if the queue's name cannot be represented on RabbitMQ.
func (b *Broker) ValidateName(queue string) error {
	_, err := b.namesOf(queue)
	return err
}

// Info returns the broker's name, address and capabilities, and the configured subscriber defaults.
func (b *Broker) Info() driver.Info {
	info := b.NewInfo(Capabilities)
	info.Defaults = driver.Defaults{MaxRetries: b.o.MaxAttempts, Concurrency: b.o.PrefetchCount, FIFO: b.o.QueueMode == protocol.TypeFIFO, PriorityField: b.o.PriorityField}
	info.SetupConcurrency, info.ImmutableQueues, info.MaxTransit = managementPoolSize, true, maxTransit
	info.RequeueTimeout = 3*b.heartbeat + time.Second
	return info
}

// Health reports whether the broker is reachable and accepts publishes, and lists the current
// warnings.
func (b *Broker) Health() driver.Health {
	return driver.Health{PublishErr: b.Unavailable(), QueryErr: b.control.unreachable(), Warnings: b.Warnings()}
}

// Open connects to the broker and keeps the connections open until Close.
func (b *Broker) Open(ctx context.Context) error {
	conn, err := b.dial(ctx, b.out.role)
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
	b.out.Set(conn)
	b.Running.Go(func() { b.out.Run(b.Ctx) })
	if conn, err = b.dial(ctx, b.control.role); err != nil {
		return b.ConnectError(err)
	}
	b.control.Set(conn)
	b.Running.Go(func() { b.control.Run(b.Ctx) })
	b.Running.Go(func() { b.moves.run(b.Ctx) })
	b.Running.Go(func() { b.inspection.Run(b.Ctx) })
	for _, l := range b.probeLinks {
		b.Running.Go(func() { l.Run(b.Ctx) })
	}
	return b.Endpoints.Verify(ctx, driverutil.Verifier{New: New, Same: b.SameBroker, Requirement: "all addresses in amqp_url must be nodes of one cluster"})
}

// Unavailable returns the reason the broker cannot accept publishes now, or nil if it can. A publish
// may have to declare its queue, so it also needs the control connection.
func (b *Broker) Unavailable() error { return cmp.Or(b.out.unavailable(), b.control.unreachable()) }

// Connect returns the connection of one shard. Its writers run until ctx ends.
func (b *Broker) Connect(ctx context.Context) driver.Conn { return newShardConn(ctx, b) }

// maxTransit is the longest time that a delayed message takes, once it is due, to move from the
// queue that delayed it back to its main queue. If the main queue cannot accept it immediately,
// such as during startup, RabbitMQ retries after three minutes. Neither queue counts the message in
// the meantime.
const maxTransit = 200 * time.Second

// startConsumerLink starts another connection for consumers.
func (b *Broker) startConsumerLink() *reconnector {
	l := newReconnector(b, "consume")
	b.Running.Go(func() { l.Run(b.Ctx) })
	return l
}
