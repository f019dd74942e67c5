//go:build sim

package sim

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/dlq"
	"github.com/waybill-mq/waybill/services/gateway"
	"github.com/waybill-mq/waybill/services/registry"
	"github.com/waybill-mq/waybill/services/retry"
	"github.com/waybill-mq/waybill/services/router"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/drivertest/memory"
	"github.com/waybill-mq/waybill/services/router/broker/remote"
)

const (
	// routerShards is below the default, because idle shards would take most of the CPU time.
	routerShards = 4
	drainTimeout = time.Second
	// crashDetection is the time after which the remote broker requeues the deliveries of a crashed router.
	crashDetection = 8 * time.Second
)

// services lists the services in start order.
var services = []string{"registry", "retry", "dlq", "router", "gateway"}

type service interface {
	Start(context.Context) error
	Stop(context.Context) error
	Done() <-chan struct{}
	Err() error
}

// instance supervises one named instance of a service. It is safe for concurrent use.
type instance struct {
	w             *world
	service, name string
	httpAddress   string
	current       atomic.Pointer[process] // nil while the instance is down
}

// process is one run of an instance. It has its own host and link, so that it stays cut off after a crash.
type process struct {
	host      *host
	link      *memory.Link
	terminate context.CancelFunc
	started   chan struct{} // also closed if the process exits first
	exited    chan struct{}
}

func newInstance(w *world, service, suffix string) *instance {
	return &instance{w: w, service: service, name: service + "-" + suffix, httpAddress: fmt.Sprint("127.0.0.1:", 8000+int(suffix[0]))}
}

// start starts the instance unless it is running, and waits for its startup.
func (i *instance) start() {
	ctx, terminate := context.WithCancel(context.Background())
	p := &process{host: i.w.newHost(i.name), link: i.w.broker.NewLink(), terminate: terminate, started: make(chan struct{}), exited: make(chan struct{})}
	if !i.current.CompareAndSwap(nil, p) {
		terminate()
		return
	}
	i.w.background.Go(func() {
		started := sync.OnceFunc(func() { close(p.started) })
		defer close(p.exited)
		defer started()
		for ctx.Err() == nil {
			if err := i.run(ctx, p, started); ctx.Err() == nil {
				i.w.trace.addf("%s failed and will restart: %v", i.name, err)
				sleep(ctx, time.Second)
			}
		}
	})
	select {
	case <-p.started:
	case <-time.After(5 * time.Minute):
		i.w.Errorf("%s did not start", i.name)
	}
}

// run runs the service until ctx ends. A fault may fail the startup, but must not end a running service.
func (i *instance) run(ctx context.Context, p *process, started func()) error {
	s, err := i.newService(p)
	if err != nil {
		return err
	}
	startCtx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if err := s.Start(startCtx); err != nil {
		return err
	}
	i.w.trace.addf("%s started", i.name)
	started()
	select {
	case <-ctx.Done():
	case <-s.Done():
		i.w.Errorf("%s exited: %v", i.name, s.Err())
	}
	defer startWatchdog(i.w.Name() + ": the shutdown of " + i.name).Stop()
	stopCtx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	return s.Stop(stopCtx)
}

// stop stops the instance gracefully.
func (i *instance) stop() {
	if p := i.current.Load(); p != nil {
		i.w.trace.addf("stop %s", i.name)
		p.terminate()
		<-p.exited
		p.link.Cut(forever, crashDetection)
		i.current.CompareAndSwap(p, nil)
	}
}

// crash cuts the instance off for good. To its peers this equals a kill, because services store nothing locally.
func (i *instance) crash() {
	if p := i.current.Swap(nil); p != nil {
		i.w.trace.addf("crash %s", i.name)
		p.host.cut(forever)
		p.link.Cut(forever, crashDetection)
		p.terminate()
	}
}

func (i *instance) newService(p *process) (service, error) {
	c := mesh.ConnectOptions{URL: natsURL, Options: []nats.Option{nats.SetCustomDialer(p.host)}}
	log := i.w.log.With("host", i.name)
	switch i.service {
	case "registry":
		return registry.New(registry.Options{Mesh: c, Instance: i.name, Logger: log, Config: registry.ConfigOptions{Seed: i.w.config}})
	case "retry":
		return retry.New(retry.Options{Mesh: c, Instance: i.name, Logger: log})
	case "dlq":
		return dlq.New(dlq.Options{Mesh: c, Instance: i.name, Logger: log})
	case "router":
		return router.New(router.Options{
			Mesh: c, Instance: i.name, Logger: log, Shards: routerShards, DrainTimeout: drainTimeout, NewBroker: p.newBroker,
			Limits: i.w.limits, MaxPayload: i.w.maxPayload, MemoryLimit: i.w.memoryLimit,
		})
	default:
		bind := func(_ context.Context, _, address string) (net.Listener, error) { return p.host.listen(address), nil }
		return gateway.New(gateway.Options{Mesh: c, Instance: i.name, Logger: log, Listen: i.httpAddress, Bind: bind})
	}
}

func (p *process) newBroker(b wire.PlacedBroker, log *slog.Logger) (broker.Remote, error) {
	d, err := memory.Adapter(p.link).New(driver.Config{ID: b.ID, Name: b.Name, Options: b.Adapter.Config, Logger: log})
	if err != nil {
		return nil, err
	}
	return remote.New(d, log), nil
}

// sleep reports whether the time d passed before ctx ended.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}
