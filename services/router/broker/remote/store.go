package remote

import (
	"cmp"
	"context"
	"iter"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// Broker wraps a driver as a broker.Remote, which creates one message store per shard. It holds the
// state that the stores of all shards share.
type Broker struct {
	driver.Driver

	info      driver.Info
	identity  driverutil.Identity
	log       *slog.Logger
	warnings  driverutil.ConfigWarnings // queues that were found missing
	inTransit *inTransitRetries
	drops     dropLog
	pressure  backpressure

	ctx     context.Context //nolint:containedctx // the broker's lifetime
	cancel  context.CancelFunc
	running sync.WaitGroup // the goroutines of the stores
}

// New returns the broker for a driver that is not yet open.
func New(d driver.Driver, log *slog.Logger) *Broker {
	info := d.Info()
	b := &Broker{
		Driver: d, info: info, log: log.With("broker", info.Name),
		inTransit: &inTransitRetries{maxTransit: info.MaxTransit, queues: make(map[string]*queueTransit)},
		identity:  driverutil.Identity{ID: info.ID, DisplayName: info.Name, Address: info.Address},
	}
	b.ctx, b.cancel = context.WithCancel(context.Background())
	b.drops.owner = b
	b.pressure.owner, b.pressure.full = b, make(map[writeTarget]*refusal)
	return b
}

// Close stops the stores and closes the driver.
func (b *Broker) Close(ctx context.Context) error {
	b.cancel()
	err := b.Driver.Close(ctx) // also ends the requests that the stores are waiting for
	return cmp.Or(err, driverutil.RunWithContext(ctx, b.running.Wait))
}

// Health returns the driver's health together with the stores' warnings, which include each full
// destination.
func (b *Broker) Health() driver.Health {
	h := b.Driver.Health()
	h.Warnings = slices.Concat(h.Warnings, b.warnings.Warnings(), b.pressure.warnings())
	slices.Sort(h.Warnings)
	h.Warnings = slices.Compact(h.Warnings)
	return h
}

// SameBroker compares the drivers of two brokers.
func (b *Broker) SameBroker(ctx context.Context, other driver.Driver) (bool, error) {
	if o, ok := other.(*Broker); ok {
		other = o.Driver
	}
	return b.Driver.SameBroker(ctx, other)
}

// PurgeDelayed deletes the delayed messages of a queue, and stops expecting them to return to it. It replaces the
// caller's callback with its own.
func (b *Broker) PurgeDelayed(ctx context.Context, queue string, delays []int64, _ func(driver.CopyID)) (int64, error) {
	return b.Driver.PurgeDelayed(ctx, queue, delays, b.inTransit.remove)
}

// Attach creates the store of a shard.
func (b *Broker) Attach(l *ledger.Ledger, shard broker.Shard) broker.RemoteStore {
	return b.attach(l, shard)
}

func (b *Broker) attach(l shardLedger, shard broker.Shard) broker.RemoteStore {
	env := &shardEnv{owner: b, log: b.log, ledger: l, shard: shard}
	env.ctx, env.cancel = context.WithCancel(b.ctx)
	env.mailbox = &mailbox{ctx: env.ctx, shard: shard, running: &b.running}
	env.conn = b.Connect(env.ctx)
	if b.info.Capabilities.TopicsOnly {
		return newPubSubStore(env)
	}
	return newQueueStore(env)
}

// shardLedger is the part of a shard's ledger that a store uses.
type shardLedger interface {
	Count(queue string, c ledger.Counter, n uint64)
	CountWith(q *ledger.Queue, c ledger.Counter)
	AfterCommit(done func())
	Metadata(key string) []byte
	AllMetadata() iter.Seq2[string, []byte]
	PutMetadata(key string, value []byte, tag any) error
}

// shardEnv holds the dependencies of one shard's store. The store's methods run on the shard's
// goroutine. Other goroutines return their results through post.
type shardEnv struct {
	owner   *Broker
	log     *slog.Logger
	conn    driver.Conn
	ledger  shardLedger
	shard   broker.Shard
	mailbox *mailbox
	setup   *keyedExecutor  // runs the blocking methods of driver.Queue; nil in a pubSubStore
	ctx     context.Context //nolint:containedctx // the shard's lifetime
	cancel  context.CancelFunc
}

// post schedules f on the shard's goroutine.
func (s *shardEnv) post(f func()) { s.mailbox.Post(f) }

// after posts f once d has elapsed.
func (s *shardEnv) after(d time.Duration, f func()) {
	s.owner.running.Go(func() {
		if driverutil.Sleep(s.ctx, d) {
			s.post(f)
		}
	})
}

// queueStore is the broker.RemoteStore for a broker with queues. Except for Close, its methods come
// from its embedded parts.
type queueStore struct {
	*receiver
	*copier
	*publisher
	*liveSet
	*retryStates
	*topology

	stop context.CancelFunc
}

func newQueueStore(env *shardEnv) *queueStore {
	env.setup = newKeyedExecutor(max(1, env.owner.info.SetupConcurrency))
	env.owner.running.Go(func() { env.setup.Run(env.ctx) })
	queues := make(map[string]*queueState)
	s := &queueStore{retryStates: newRetryStates(env, queues), stop: env.cancel}
	s.topology = &topology{
		shardEnv: env, retryStates: s.retryStates, queues: queues, removals: make(map[string]*removal), unbinding: make(map[string]*pendingUnbind),
	}
	s.sweeper = &sweeper{shardEnv: env, byQueue: make(map[string]*deletedQueue)}
	s.liveSet = &liveSet{entryTable: newEntryTable(env), retryStates: s.retryStates, byCopyID: make(map[driver.CopyID]*liveMessage)}
	s.liveSet.settled.requeueTimeout = env.owner.info.RequeueTimeout
	s.publisher = &publisher{shardEnv: env, topology: s.topology, blocked: make(map[destination][]*pendingPublish)}
	s.copier = &copier{shardEnv: env, topology: s.topology, live: s.liveSet}
	s.receiver = &receiver{shardEnv: env, topology: s.topology, live: s.liveSet, copier: s.copier}
	s.loadQueues()
	return s
}

// Close abandons the unsettled messages.
func (s *queueStore) Close() {
	s.stop()
	for _, p := range s.queues {
		p.prefetch.Reset()
		s.SetSpillError(p.queue, nil)
		if len(p.stuck.kept) > 0 { // the shard's next owner reports these messages
			p.stuck.kept = nil
			s.topology.warnAboutKept(p)
		}
	}
}
