//go:build sim

package sim

import (
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker/drivertest/memory"
	"github.com/waybill-mq/waybill/test/sim/model"
)

// longestFault exceeds the lease, keepalive and request timeouts.
const longestFault = 20 * time.Second

// fault disrupts a host for the time d. It returns immediately, except for the faults of NATS.
type fault struct {
	name   string
	inject func(l *workload, victim *host, d time.Duration)
}

var (
	crashFault     = fault{"crash", processFault((*instance).crash, (*worker).kill)}
	restartFault   = fault{"restart", processFault((*instance).stop, (*worker).stop)}
	meshCrashFault = fault{"crash mesh", outage((*world).crash)}
	hostFaults     = []fault{
		crashFault,
		restartFault,
		{"isolate", networkFault(func(h *host, d time.Duration) { h.stall(both, d) })},
		{"stall inbound", networkFault(func(h *host, d time.Duration) { h.stall(inbound, d) })},
		{"stall outbound", networkFault(func(h *host, d time.Duration) { h.stall(outbound, d) })},
		{"slow", networkFault((*host).slow)},
		{"cut", networkFault((*host).cut)},
	}
	// meshFaults and brokerFaults ignore their victim.
	meshFaults = []fault{
		{"restart NATS", outage(func(w *world) { w.nats.stop() })},
		meshCrashFault,
		{"cut workers", func(l *workload, _ *host, d time.Duration) {
			for _, k := range l.activeWorkers() {
				networkFault((*host).cut)(l, k.host, d)
			}
		}},
		{"crash registries", registryOutage},
	}
	brokerFaults = []fault{
		{"stall broker", linkFault((*memory.Link).Stall)},
		{"cut broker", linkFault(func(link *memory.Link, d time.Duration) { link.Cut(d, latency) })},
		{"requeue late", linkFault(func(link *memory.Link, d time.Duration) { link.Cut(0, d) })},
		{"lose messages", func(l *workload, _ *host, d time.Duration) {
			for at := time.Duration(0); at < d; at += d / 8 {
				l.after(at, func() {
					l.broker.Lose(func(name string) bool { return strings.HasPrefix(scope.ExecutionOf(name), pipelinePrefix) })
				})
			}
		}},
		{"lag counts", func(l *workload, _ *host, d time.Duration) {
			l.broker.SetCountLag(min(d, 5*time.Second))
			l.after(longestFault, func() { l.broker.SetCountLag(0) })
		}},
	}
)

// recordFault records a fault if the guarantees permit it to cause duplicates.
func (l *workload) recordFault(victim *host, d time.Duration) {
	switch kind, _, _ := strings.Cut(victim.name, "-"); kind {
	case "worker":
		l.record(model.WorkerFault, victim.name, time.Now(), d+clientwire.KeepaliveTimeout)
	case "router", "nats":
		l.record(model.MeshFault, "", time.Now(), d+aftermath)
	}
}

func networkFault(disrupt func(*host, time.Duration)) func(*workload, *host, time.Duration) {
	return func(l *workload, victim *host, d time.Duration) {
		l.recordFault(victim, d)
		disrupt(victim, d)
	}
}

// processFault returns a fault that ends a process and replaces it. A host without a replaceable process
// loses its connections instead.
func processFault(endInstance func(*instance), endWorker func(*worker)) func(*workload, *host, time.Duration) {
	return func(l *workload, victim *host, d time.Duration) {
		if n := slices.IndexFunc(l.workers, func(k *worker) bool { return k.host == victim && !k.retired }); n >= 0 {
			endWorker(l.workers[n])
			l.deploy()
			return
		}
		l.recordFault(victim, d)
		i := l.instance(victim.name)
		if i == nil {
			victim.cut(0)
			return
		}
		l.pending.Go(func() {
			endInstance(i)
			l.after(d, i.start)
		})
	}
}

func outage(stop func(*world)) func(*workload, *host, time.Duration) {
	return func(l *workload, _ *host, d time.Duration) {
		l.recordFault(l.nats.host, d)
		stop(l.world)
		time.Sleep(d)
		l.nats.start()
		l.pending.Go(func() { l.each("", (*instance).start) })
	}
}

// registryOutage crashes every registry for longer than d, so that the following faults occur during the outage.
// The guarantees permit it to cause no duplicates.
func registryOutage(l *workload, _ *host, d time.Duration) {
	l.each("registry", (*instance).crash)
	l.after(d+longestFault, func() { l.each("registry", (*instance).start) })
}

func linkFault(disrupt func(*memory.Link, time.Duration)) func(*workload, *host, time.Duration) {
	return func(l *workload, _ *host, d time.Duration) {
		l.each("router", func(i *instance) {
			if p := i.current.Load(); p != nil {
				l.recordFault(p.host, d)
				disrupt(p.link, d)
			}
		})
	}
}

// inject applies a fault and keeps it pending until it has ended.
func (l *workload) inject(f fault, victim *host, d time.Duration) {
	l.trace.addf("FAULT %s at %s for %v", f.name, victim.name, d)
	l.after(d, func() {})
	f.inject(l, victim, d)
}

// interrupt starts an operation, waits for a random one of its first network writes, and injects a fault at
// the host that sends or receives it. It reports whether the operation had that many writes.
func (l *workload) interrupt(op operation, f fault, d time.Duration) bool {
	l.trace.addf("begin %s", op.name)
	victim := l.net.awaitWrite(op.subjects, l.random.IntN(pick(l.random, 2, 6, 16)), 2*time.Second, func() { op.start(l) })
	if victim == nil {
		return false
	}
	time.Sleep(upTo(l.random, 2*latency)) // the write is lost, delivered or already answered
	l.inject(f, victim, d)
	return true
}
