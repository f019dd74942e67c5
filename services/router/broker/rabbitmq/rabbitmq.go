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
	"github.com/waybill-mq/waybill/services/router/broker/remote"
)

// Broker is one RabbitMQ, or a cluster of it.
type Broker struct {
	remote.Identity
	remote.SetUp
	trust *tls.Config
	o     Options
	log   *slog.Logger
	names scope.AMQP
	vhost string

	out        *link   // publishes and topology
	inspection *link   // counts and browses queues
	inside     []*link // looks into queues, each into one at a time
	mu         sync.Mutex
	in         []*link // consumers
	desks      chan *desk
	looks      chan *desk
	inspectors chan *desk
	newQueues  newQueues
	shelves    remote.Turns // to look at dead letters: what one has taken another would miss
	declaring  remote.Turns // serializes declaring, counting and deleting a queue
	conflicts  conflicts
	away       *remote.Away
	classic    sync.Map // set of the ledger names of classic queues

	cluster   string // what it calls itself
	ranks     bool   // quorum queues of this version have messages of high priority pass others
	unbounded bool   // quorum queues of this version have a delivery limit to be lifted

	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup
}

var (
	_ broker.Remote = (*Broker)(nil)
	_ broker.Naming = (*Broker)(nil)

	_ broker.Warning   = (*Broker)(nil)
	_ broker.Comparing = (*Broker)(nil)
)

// New checks the options; nothing is connected before Open.
func New(o Options) (broker.Remote, error) {
	o = o.withDefaults()
	uri, err := amqp.ParseURI(o.URL)
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "amqp_url is no AMQP address, such as %s: %v", DefaultURL, redact.Error(err, o.URL))
	}
	names, err := scope.NewAMQP(o.Prefix)
	if err != nil {
		return nil, err
	}
	at := uri.Scheme + "://" + uri.Host + ":" + strconv.Itoa(uri.Port) + "/" + strings.TrimPrefix(uri.Vhost, "/")
	trust, err := remote.Trust(o.CAFile)
	if err != nil {
		return nil, err
	}
	b := &Broker{
		trust:    trust,
		Identity: remote.Identity{ID: o.Name, Shown: o.Shown, At: at},
		o:        o, log: o.Logger.With("broker", o.Shown), names: names, away: remote.NewAway(longestWay), vhost: uri.Vhost,
	}
	b.ctx, b.cancel = context.WithCancel(context.Background())
	b.out = newLink(b, "publish")
	b.inspection = newLink(b, "inspect")
	b.inspectors = newDesks(desks, b.inspection)
	for range looks {
		b.inside = append(b.inside, newLink(b, "look"))
	}
	b.desks, b.looks = newDesks(desks, b.out), newDesks(looks, b.inside...)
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

// CheckName implements broker.Naming.
func (b *Broker) CheckName(queue string) error {
	_, err := b.namesOf(queue)
	return err
}

// Capabilities of RabbitMQ.
func (b *Broker) Capabilities() broker.Capabilities {
	if b.o.MeshDelay {
		return Capabilities.WithMeshDelay()
	}
	return Capabilities
}

// Defaults are those of the options.
func (b *Broker) Defaults() broker.Defaults {
	return broker.Defaults{MaxRetries: b.o.MaxAttempts, Concurrency: b.o.PrefetchCount, FIFO: b.o.FIFO, PriorityField: b.o.PriorityField}
}

// Open connects, and follows the connection from then on.
func (b *Broker) Open(ctx context.Context) error {
	conn, err := b.dial(ctx, b.out.role)
	if e, is := errors.AsType[*amqp.Error](err); is && e.Code == amqp.AccessRefused {
		return b.Refuses(e)
	} else if is && e.Code == amqp.NotAllowed { // it knows the user
		return b.Faultf(protocol.CodeForbidden, "does not let the mesh into its virtual host %s (%v): make it, give the user permissions there, or correct amqp_url", b.vhost, e)
	}
	if err != nil {
		return b.Unreachable(err)
	}
	version, _ := conn.Properties["version"].(string)
	major, minor := remote.Version(version)
	if major < 3 || major == 3 && minor < 10 {
		return errors.Join(conn.Close(), b.Faultf(protocol.CodeUnsupported, "is RabbitMQ %s: 3.10 or later is needed", version))
	}
	b.unbounded, b.ranks = major >= 4, major >= 4
	b.cluster, _ = conn.Properties["cluster_name"].(string)
	b.out.use(conn)
	b.running.Go(func() { b.out.keep(b.ctx) })
	b.running.Go(func() { b.inspection.keep(b.ctx) })
	for _, l := range b.inside {
		b.running.Go(func() { l.keep(b.ctx) })
	}
	return nil
}

// Close ends all connections. What was not settled goes back to its queue.
func (b *Broker) Close(ctx context.Context) error {
	b.cancel()
	return remote.Within(ctx, b.running.Wait)
}

// Away says why the broker cannot be used now.
func (b *Broker) Away() error { return b.out.away() }

// Unheard implements broker.Hearing: one that has no room answers.
func (b *Broker) Unheard() error { return b.out.unheard() }

// Attach makes the store of a lane.
func (b *Broker) Attach(l *ledger.Ledger, shard broker.Shard) broker.Store {
	host := remote.Host{Identity: b.Identity, Log: b.log, Context: b.ctx, Running: &b.running, Warnings: &b.SetUp, Setups: desks, Away: b.away}
	return remote.NewStore(host, l, shard, func(ctx context.Context) remote.Side { return newSide(b, ctx) })
}

// longestWay is how long a message whose delay has passed is on its way to its
// queue: RabbitMQ tries it again after three minutes if it could not take it at
// once, as while it starts. The message is in neither queue's count meanwhile.
const longestWay = 200 * time.Second

// channelsOfLink is fewer than the channels a connection has by default.
const channelsOfLink = 1000

// inbound is a connection with room for one more consumer.
func (b *Broker) inbound() *link {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, l := range b.in {
		if l.channels.Load() < channelsOfLink {
			l.channels.Add(1)
			return l
		}
	}
	l := newLink(b, "consume")
	l.channels.Add(1)
	b.in = append(b.in, l)
	b.running.Go(func() { l.keep(b.ctx) })
	return l
}
