package lease

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
)

const (
	// maxPreloadWait limits how long an instance delays its start or its stop for preloads.
	maxPreloadWait = 10 * time.Second
	// preloadTTL is how long a preload waits for the lease of its ledger.
	preloadTTL = 3 * maxPreloadWait
	// An instance that stops polls its successors at every preloadPoll, and gives up on one that needs preloadReplyTimeout to reply.
	preloadPoll         = 10 * time.Millisecond
	preloadReplyTimeout = 500 * time.Millisecond
)

// The replies to a request for preloads.
const (
	preloadsReady   = "ready"
	preloadsRunning = "running"
	preloadsRefused = "stopping"
)

// preloader replays the ledgers that this instance expects to acquire, while their owners still serve them. A preload
// only saves time: without one, a ledger is replayed when it opens. It is safe for concurrent use.
type preloader struct {
	load func(ctx context.Context, name string) *ledger.Preload // returns nil on failure

	tasks     sync.WaitGroup
	mu        sync.Mutex
	preloads  map[string]*preload // by ledger
	isStopped bool
}

type preload struct {
	cancel context.CancelFunc
	done   chan struct{}
	result *ledger.Preload // valid once done is closed
}

// start starts the missing preloads of the named ledgers, and returns the reply to a request for them.
func (p *preloader) start(names []string) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.isStopped {
		return preloadsRefused
	}
	reply := preloadsReady
	for _, name := range names {
		if p.preloads[name] == nil {
			p.startLocked(name)
		}
		select {
		case <-p.preloads[name].done:
		default:
			reply = preloadsRunning
		}
	}
	return reply
}

func (p *preloader) startLocked(name string) {
	ctx, cancel := context.WithTimeout(context.Background(), preloadTTL)
	x := &preload{cancel: cancel, done: make(chan struct{})}
	p.preloads[name] = x
	p.tasks.Go(func() {
		x.result = p.load(ctx, name)
		close(x.done)
		<-ctx.Done()
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.preloads[name] == x {
			delete(p.preloads, name)
		}
	})
}

// take removes and returns the preload of a ledger, or nil. It waits for one that is running.
func (p *preloader) take(ctx context.Context, name string) *ledger.Preload {
	p.mu.Lock()
	x := p.preloads[name]
	delete(p.preloads, name)
	p.mu.Unlock()
	if x == nil {
		return nil
	}
	defer x.cancel()
	select {
	case <-x.done:
		return x.result
	case <-ctx.Done():
		x.cancel()
		<-x.done
		return nil
	}
}

// stop drops all preloads and refuses further ones.
func (p *preloader) stop() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.isStopped = true
	for _, x := range p.preloads {
		x.cancel()
	}
}

func (p *preloader) handle(m *nats.Msg) {
	var names []string
	if json.Unmarshal(m.Data, &names) == nil {
		_ = m.Respond([]byte(p.start(names))) // without a reply, the sender stops waiting
	}
}

// awaitPreloads calls request until the preloads are no longer running or ctx ends. It reports whether they will serve the ledgers.
func awaitPreloads(ctx context.Context, request func() string) bool {
	reply := request()
	for reply == preloadsRunning && mesh.Sleep(ctx, preloadPoll) {
		reply = request()
	}
	return reply == preloadsReady || reply == preloadsRunning
}

func (m *Manager) preloadSubject(instance string) string {
	return wire.SubjectLeases + m.o.Service + ".preload." + instance
}

func (m *Manager) preload(ctx context.Context, name string) *ledger.Preload {
	if !slices.Contains(m.all, name) {
		return nil
	}
	p, err := ledger.NewPreload(ctx, m.o.Conn, m.Stream(name), name, m.o.Classifier)
	if err != nil {
		m.o.Logger.Debug("failed to preload ledger", "shard", name, "error", err)
	} else if m.o.Preloaded != nil {
		m.o.Preloaded(p)
	}
	return p
}

// TakePreload returns the ledger.Options.Preload of a ledger, which may be nil. Call it in Options.Open.
func (m *Manager) TakePreload(ctx context.Context, name string) *ledger.Preload {
	return m.preloader.take(ctx, name)
}

// preloadShare preloads the ledgers that the other instances will release once this one has joined t.
func (m *Manager) preloadShare(ctx context.Context, t *table) {
	ctx, cancel := preloadContext(ctx)
	defer cancel()
	share := t.shareOfNewcomer(m.o.Instance, m.all)
	awaitPreloads(ctx, func() string { return m.preloader.start(share) })
}

// preloadContext leaves most of ctx's time to the start or stop itself.
func preloadContext(ctx context.Context) (context.Context, context.CancelFunc) {
	wait := maxPreloadWait
	if deadline, ok := ctx.Deadline(); ok {
		wait = min(wait, time.Until(deadline)/3)
	}
	return context.WithTimeout(ctx, wait)
}

// PrepareSuccessors lets the other instances preload this one's ledgers, which Stop then assigns to them. Call it before the
// service refuses requests. It returns nil, because Stop also works without successors.
func (m *Manager) PrepareSuccessors(ctx context.Context) error {
	m.preloader.stop()
	if m.Disrupted() {
		return nil
	}
	ctx, cancel := preloadContext(ctx)
	defer cancel()
	var requests sync.WaitGroup
	for instance, names := range m.planSuccessors(ctx) {
		requests.Go(func() {
			if awaitPreloads(ctx, func() string { return m.requestPreloads(ctx, instance, names) }) {
				m.mu.Lock()
				defer m.mu.Unlock()
				m.successors[instance] = names
			}
		})
	}
	requests.Wait()
	return nil
}

// planSuccessors reads the lease table, because ledgers may have moved since the last renewal. A plan from that renewal
// could give an instance more than its share, and the surplus would then move again, without a preload.
func (m *Manager) planSuccessors(ctx context.Context) map[string][]string {
	var t table
	if _, err := m.read(ctx, &t); err != nil {
		return nil
	}
	return t.successors(m.o.Instance, m.all)
}

func (m *Manager) requestPreloads(ctx context.Context, instance string, names []string) string {
	ctx, cancel := context.WithTimeout(ctx, preloadReplyTimeout)
	defer cancel()
	data, _ := json.Marshal(names) //nolint:errchkjson // strings always encode
	reply, err := m.o.Conn.RequestWithContext(ctx, m.preloadSubject(instance), data)
	if err != nil {
		return preloadsRefused
	}
	return string(reply.Data)
}

// successors returns the ledgers of self by the instance that should acquire them when self leaves.
func (t *table) successors(self string, ledgers []string) map[string][]string {
	next, plan := t.clone(), map[string][]string{}
	next.leave(self)
	for _, instance := range slices.Sorted(maps.Keys(next.Instances)) {
		next.rebalance(instance, ledgers)
		for _, name := range ledgers {
			if t.Holders[name] == self && next.Holders[name] == instance {
				plan[instance] = append(plan[instance], name)
			}
		}
	}
	return plan
}

// shareOfNewcomer returns the ledgers that the instances will release when self joins them. It returns none if a ledger
// waits for self, which must then not delay its start.
func (t *table) shareOfNewcomer(self string, ledgers []string) (share []string) {
	if _, isListed := t.Instances[self]; isListed || len(t.Holders) < len(ledgers) {
		return nil
	}
	next := t.clone()
	next.Instances[self] = holder{}
	for instance := range t.Instances {
		share = append(share, next.rebalance(instance, ledgers)...)
	}
	return share
}

// handOver is like leave, but assigns ledgers of self to those of its successors that are still listed.
func (t *table) handOver(self string, successors map[string][]string) {
	for instance, names := range successors {
		for _, name := range names {
			if _, isListed := t.Instances[instance]; isListed && t.Holders[name] == self {
				t.Holders[name] = instance
			}
		}
	}
	t.leave(self)
}
