//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/redact"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
	"github.com/waybill-mq/waybill/services/router/broker/remote"
)

// Broker is the driver for a RabbitMQ server or cluster.
type Broker struct {
	driverutil.Base
	tlsConfig *tls.Config
	o         Options
	log       *slog.Logger
	names     scope.AMQP
	vhost     string

	out        *reconnector   // publishes and topology
	inspection *reconnector   // counts and browses queues
	probeLinks []*reconnector // each probes one queue at a time
	mu         sync.Mutex
	in         []*reconnector // consumers
	managers   chan *managementClient
	probes     chan *managementClient
	inspectors chan *managementClient
	newQueues  newQueues
	browsing   remote.KeyedMutex // serializes reads of a queue, since one reader would miss messages held by another
	declaring  remote.KeyedMutex // serializes declaring, counting and deleting a queue
	conflicts  conflictLog
	inTransit  *remote.InTransitRetries
	classic    sync.Map // set of the ledger names of classic queues

	cluster          string // the cluster name that the broker reports
	quorumPriorities bool   // this version's quorum queues let high-priority messages overtake others
	hasDeliveryLimit bool   // this version's quorum queues have a default delivery limit

	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup
}

var (
	_ broker.Remote = (*Broker)(nil)
)

// New validates the options and returns a broker. It does not connect until Open.
func New(o Options) (broker.Remote, error) {
	o = o.withDefaults()
	uri, err := amqp.ParseURI(o.URL)
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "amqp_url is not a valid AMQP address (example: %s): %v", DefaultURL, redact.Error(err, o.URL))
	}
	names, err := scope.NewAMQP(o.Prefix)
	if err != nil {
		return nil, err
	}
	at := uri.Scheme + "://" + uri.Host + ":" + strconv.Itoa(uri.Port) + "/" + strings.TrimPrefix(uri.Vhost, "/")
	tlsConfig, err := driverutil.LoadTLSConfig(o.CAFile)
	if err != nil {
		return nil, err
	}
	b := &Broker{
		tlsConfig: tlsConfig,
		Base:      driverutil.Base{Identity: driverutil.Identity{ID: o.Name, DisplayName: o.DisplayName, Address: at}},
		o:         o, log: o.Logger.With("broker", o.DisplayName), names: names, inTransit: remote.NewInTransitRetries(maxTransit), vhost: uri.Vhost,
	}
	b.ctx, b.cancel = context.WithCancel(context.Background())
	b.out = newReconnector(b, "publish")
	b.inspection = newReconnector(b, "inspect")
	b.inspectors = newClientPool(managementPoolSize, b.inspection)
	for range probePoolSize {
		b.probeLinks = append(b.probeLinks, newReconnector(b, "look"))
	}
	b.managers, b.probes = newClientPool(managementPoolSize, b.out), newClientPool(probePoolSize, b.probeLinks...)
	return b, nil
}

// Durability returns fsync for a quorum queue and interval for a classic queue, whose
// messages RabbitMQ may confirm before it syncs them.
func (b *Broker) Durability(queue string) string {
	if _, classic := b.classic.Load(queue); classic {
		return protocol.DurabilityInterval
	}
	return protocol.DurabilityFsync
}

// recordType records the type of the broker queue called name, unless it is one of
// n's auxiliary queues.
func (b *Broker) recordType(n names, name string, queueType any) {
	switch {
	case name != n.queue:
	case queueType == typeQuorum:
		b.classic.Delete(n.ledger)
	default:
		b.classic.Store(n.ledger, struct{}{})
	}
}

// ValidateName implements driver.Driver.
func (b *Broker) ValidateName(queue string) error {
	_, err := b.namesOf(queue)
	return err
}

// Info implements driver.Driver.
func (b *Broker) Info() driver.Info {
	info := driver.Info{ID: b.ID, Capabilities: Capabilities, Defaults: driver.Defaults{MaxRetries: b.o.MaxAttempts, Concurrency: b.o.PrefetchCount, FIFO: b.o.FIFO, PriorityField: b.o.PriorityField}}
	if b.o.MeshDelay {
		info.Capabilities = Capabilities.WithMeshDelay()
	}
	return info
}

// Health implements driver.Driver.
func (b *Broker) Health() driver.Health {
	return driver.Health{PublishErr: b.out.unavailable(), QueryErr: b.out.unreachable(), Warnings: b.Warnings()}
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
	version, _ := conn.Properties["version"].(string)
	major, minor := driverutil.ParseVersion(version)
	if major < 3 || major == 3 && minor < 10 {
		return errors.Join(conn.Close(), b.Errorf(protocol.CodeUnsupported, "runs RabbitMQ %s; 3.10 or later is required", version))
	}
	b.hasDeliveryLimit, b.quorumPriorities = major >= 4, major >= 4
	b.cluster, _ = conn.Properties["cluster_name"].(string)
	b.out.setConn(conn)
	b.running.Go(func() { b.out.run(b.ctx) })
	b.running.Go(func() { b.inspection.run(b.ctx) })
	for _, l := range b.probeLinks {
		b.running.Go(func() { l.run(b.ctx) })
	}
	return nil
}

// Close closes all connections. The broker requeues unsettled messages.
func (b *Broker) Close(ctx context.Context) error {
	b.cancel()
	return driverutil.RunWithContext(ctx, b.running.Wait)
}

// Unavailable implements broker.Remote.
func (b *Broker) Unavailable() error { return b.out.unavailable() }

// Attach creates the store of a shard.
func (b *Broker) Attach(l *ledger.Ledger, shard broker.Shard) broker.RemoteStore {
	host := remote.Host{Identity: b.Identity, Log: b.log, Context: b.ctx, Running: &b.running, Warnings: &b.ConfigWarnings, SetupConcurrency: managementPoolSize, InTransit: b.inTransit}
	return remote.NewStore(host, l, shard, func(ctx context.Context) remote.Conn { return newShardConn(b, ctx) })
}

// maxTransit is the longest time a due message takes to return to its queue. If the queue cannot
// accept it immediately, such as during startup, RabbitMQ retries after three minutes. Neither
// queue counts the message in the meantime.
const maxTransit = 200 * time.Second

// maxChannelsPerConn is below the broker's default channel limit.
const maxChannelsPerConn = 1000

// inbound returns a connection with capacity for one more consumer.
func (b *Broker) inbound() *reconnector {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, l := range b.in {
		if l.channels.Load() < maxChannelsPerConn {
			l.channels.Add(1)
			return l
		}
	}
	l := newReconnector(b, "consume")
	l.channels.Add(1)
	b.in = append(b.in, l)
	b.running.Go(func() { l.run(b.ctx) })
	return l
}
