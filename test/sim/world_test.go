//go:build sim

package sim

import (
	"context"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/nats/natsserver"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/services/router"
	"github.com/waybill-mq/waybill/services/router/broker/drivertest/memory"
	"github.com/waybill-mq/waybill/services/router/invariant"
)

var printLogs = flag.Bool("logs", false, "add the logs of the services and clients to the trace, and print it even if the test passes")

const (
	natsAddress = "127.0.0.1:4222"
	natsURL     = "nats://" + natsAddress
)

// backend names the broker that stores a world's queues.
type backend string

const (
	builtinBroker backend = "builtin"
	remoteBroker  backend = "remote"
	mixedBrokers  backend = "mixed" // mapRoute is on the remote broker, and all other queues are on builtin
)

var backends = []backend{builtinBroker, remoteBroker}

// routes returns the value of the configuration key that places all queues on b.
func (b backend) routes() []any {
	if b == mixedBrokers {
		return []any{map[string]any{"pattern": "/queue/*/" + mapRoute, "broker": string(remoteBroker)}}
	}
	return []any{map[string]any{"pattern": "/**", "broker": string(b)}}
}

// world is a simulated deployment: one NATS server, two instances of each service, and a remote broker.
type world struct {
	*testing.T

	random    *rand.Rand // for the test's own goroutine
	net       *network
	broker    *memory.Broker
	config    config.Document
	limits    router.Limits
	nats      *natsNode
	instances []*instance // in start order
	admin     *nats.Conn  // on a host that has no faults
	trace     trace
	log       *slog.Logger
	// maxPayload applies to the routers that start later. Zero selects the default.
	maxPayload int
	// memoryLimit applies to the routers that start later. Zero selects that of the process.
	memoryLimit int64
	// background owns the goroutines that end when the mesh stops.
	background sync.WaitGroup
}

// simulate runs scenario on a new world under fake time.
func simulate(t *testing.T, seed uint64, b backend, scenario func(*world)) {
	inBubble(t, func(t *testing.T) {
		w := &world{
			T: t, random: rand.New(rand.NewPCG(seed, 0)), broker: memory.NewBroker(latency / 2), log: slog.New(slog.DiscardHandler),
			net: &network{random: rand.New(rand.NewPCG(seed, 1)), listeners: map[string]*listener{}},
		}
		var firstViolation sync.Once // the same one usually follows at every tick
		invariant.EnableWith(func(err error) { firstViolation.Do(func() { t.Error(err) }) })
		if *printLogs {
			w.log = slog.New(slog.NewTextHandler(&w.trace, &slog.HandlerOptions{Level: slog.LevelInfo}))
		}
		if b != builtinBroker {
			adapter := map[string]any{"name": "custom", "config": map[string]any{"driver": "memory", "url": "memory://broker"}}
			w.config = config.Document{"brokers": map[string]any{string(remoteBroker): adapter}, "routes": b.routes()}
		}
		w.nats = &natsNode{w: w, host: w.newHost("nats"), dir: dataDir(t)}
		for _, service := range services {
			w.instances = append(w.instances, newInstance(w, service, "a"), newInstance(w, service, "b"))
		}
		t.Cleanup(func() {
			if t.Failed() || *printLogs {
				t.Logf("trace of seed %d:\n%s", seed, &w.trace)
			}
			w.crash()
			w.background.Wait()
			w.broker.Close()
		})
		w.nats.start()
		w.admin = w.connectAdmin(w.newHost("inspector"))
		w.start()
		scenario(w)
	})
}

// dataDir returns a temporary directory. It is in memory if possible, which makes fsync cheap.
func dataDir(t *testing.T) string {
	dir, err := os.MkdirTemp("/dev/shm", "waybill-sim-") //nolint:usetesting // TempDir cannot select a file system
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

func (w *world) must(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

func (w *world) newHost(name string) *host { return &host{net: w.net, name: name} }

func (w *world) connectAdmin(h *host) *nats.Conn {
	nc, err := mesh.Connect(w.Context(), mesh.ConnectOptions{URL: natsURL, NoBuffer: true, Options: []nats.Option{nats.SetCustomDialer(h)}})
	w.must(err)
	w.Cleanup(nc.Close)
	return nc
}

// dial connects an SDK client, which the caller must close.
func (w *world) dial(h *host, opts ...client.Option) (*client.Client, error) {
	return client.Connect(w.Context(), natsURL, append(opts, client.NATS(nats.SetCustomDialer(h)), client.Logger(w.log.With("host", h.name)))...)
}

// connect returns an SDK client that is closed when the test ends.
func (w *world) connect(h *host, opts ...client.Option) *client.Client {
	c, err := w.dial(h, opts...)
	w.must(err)
	w.Cleanup(func() { c.Close(meshtest.Context(w)) })
	return c
}

// instance returns the instance with the given name, or nil.
func (w *world) instance(name string) *instance {
	if n := slices.IndexFunc(w.instances, func(i *instance) bool { return i.name == name }); n >= 0 {
		return w.instances[n]
	}
	return nil
}

// each applies f concurrently to the instances whose names have the prefix.
func (w *world) each(prefix string, f func(*instance)) {
	var all sync.WaitGroup
	for _, i := range w.instances {
		if strings.HasPrefix(i.name, prefix) {
			all.Go(func() { f(i) })
		}
	}
	all.Wait()
}

// start starts NATS and the instances that are not running, and waits until the mesh is ready.
func (w *world) start() {
	w.nats.start()
	for _, service := range services {
		w.each(service, (*instance).start)
	}
	w.awaitReady()
}

// stop stops the mesh gracefully.
func (w *world) stop() {
	for _, service := range slices.Backward(services) {
		w.each(service, (*instance).stop)
	}
	w.nats.stop()
}

// crash kills all services and NATS at the same instant.
func (w *world) crash() {
	w.each("", (*instance).crash)
	w.nats.stop()
}

// awaitReady waits until all instances are ready and the two of each service own equal numbers of shards.
func (w *world) awaitReady() {
	w.Helper()
	w.await("the mesh to be ready", func() error {
		all, _, err := admin.Ready(meshtest.Context(w), w.admin)
		if err != nil {
			return err
		}
		ready, shards := 0, map[string]int{}
		for _, r := range all {
			if n, seen := shards[r.Service]; r.Ready && (!seen || n == len(r.Shards)) {
				ready++
			}
			shards[r.Service] = len(r.Shards)
		}
		if ready < len(w.instances) {
			return fmt.Errorf("got %+v", all)
		}
		return nil
	})
}

// await fails the test unless check returns nil within five simulated minutes.
func (w *world) await(what string, check func() error) {
	w.Helper()
	if err := poll(check); err != nil {
		w.Fatalf("timed out waiting for %s: %v", what, err)
	}
}

// poll calls check until it returns nil or five simulated minutes have passed, and returns its last result.
func poll(check func() error) error {
	for began := time.Now(); ; time.Sleep(10*time.Millisecond + time.Since(began)/4) {
		if err := check(); err == nil || time.Since(began) > 5*time.Minute {
			return err
		}
	}
}

// queues returns all queues, or an error if their counts are incomplete.
func (w *world) queues() ([]wire.QueueInfo, error) {
	page, err := admin.AllQueues(meshtest.Context(w), w.admin, nil)
	if err != nil {
		return nil, err
	}
	return page.Queues, page.Missing.Err()
}

// natsNode is the real embedded NATS server, attached to the simulated network.
type natsNode struct {
	w        *world
	host     *host
	dir      string
	server   *natsserver.Server // nil while stopped
	listener net.Listener
}

func (n *natsNode) start() {
	if n.server != nil {
		return
	}
	w := n.w
	server, err := natsserver.Start(meshtest.Context(w), natsserver.Options{DataDir: n.dir, InProcessOnly: true})
	w.must(err)
	l := n.host.listen(natsAddress)
	n.server, n.listener = server, l
	relay := func(to, from net.Conn) {
		io.Copy(to, from)
		io.Copy(io.Discard, from) // after a failed write, the opposite direction may still have bytes in transit
		to.Close()
	}
	w.background.Go(func() {
		for outer, err := l.Accept(); err == nil; outer, err = l.Accept() {
			if inner, err := server.InProcess().InProcessConn(); err == nil {
				w.background.Go(func() { relay(outer, inner) })
				w.background.Go(func() { relay(inner, outer) })
			}
		}
	})
}

// stop drops all traffic in transit, as a crash does, but closes the store cleanly.
func (n *natsNode) stop() {
	if n.server == nil {
		return
	}
	n.w.trace.addf("stop NATS")
	n.listener.Close()
	n.host.cut(0)
	n.w.must(n.server.Stop(context.Background()))
	n.server = nil
}

// trace records a run's operations and faults. It is safe for concurrent use.
type trace struct {
	mu   sync.Mutex
	text strings.Builder
}

func (t *trace) addf(format string, args ...any) {
	fmt.Fprintf(t, "%s %s\n", time.Now().UTC().Format("04:05.000"), fmt.Sprintf(format, args...))
}

func (t *trace) Write(b []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.text.Write(b)
}

func (t *trace) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.text.String()
}
