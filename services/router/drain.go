package router

import (
	"context"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
)

const (
	drainPollInterval = 5 * time.Millisecond
	// drainGrace is how long Drain also waits for the handlers that would survive a restart. A worker that is stopped
	// together with the router, as in a reboot, reports its shutdown within that time.
	drainGrace = time.Second
)

// Drain is the first step of Stop. It stops deliveries, and waits up to Options.DrainTimeout for the handlers that a
// restart would repeat: those of remote brokers and of stopping workers. Publishes and requests are still served. Drain
// does nothing if other routers are running, because they take over the shards at once.
//
// Call Drain after Start has succeeded, to keep other services running meanwhile. Later calls only wait for the first.
// It always returns nil, and has the signature of a mesh.Lifecycle cleanup.
func (s *Service) Drain(ctx context.Context) error {
	s.drained.Do(func() {
		if !s.host.env.Leases.Alone() {
			return
		}
		for sh := range s.host.owned {
			sh.StopDeliveries()
		}
		ctx, cancel := context.WithTimeout(ctx, s.opts.DrainTimeout)
		defer cancel()
		for began := time.Now(); s.host.mustDrain(ctx, time.Since(began) < drainGrace); {
			if !mesh.Sleep(ctx, drainPollInterval) {
				s.log.Info("drain timed out; the next shard owner takes over the in-flight deliveries")
				return
			}
		}
	})
	return nil
}

// mustDrain reports whether a shard has a delivery that a restart would repeat or, if all is set, any unsettled delivery.
func (h *host) mustDrain(ctx context.Context, all bool) bool {
	for sh := range h.owned {
		if sh.MustDrain(ctx, all) {
			return true
		}
	}
	return false
}
