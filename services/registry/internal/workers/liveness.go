package workers

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/liveness"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// SubscribeKeepalives adds the endpoints that receive the workers' keepalives to service.
func (d *Directory) SubscribeKeepalives(service *mesh.Service) error {
	return d.relay.Subscribe(service, "registries")
}

// handleKeepalive records that a worker is alive. If the worker is not cached or reports a newer revision, the registry
// that has received its message reads the record from the bucket.
func (d *Directory) handleKeepalive(k liveness.Keepalive) {
	if doc := d.cache.worker(k.Worker); doc != nil {
		d.presence.touch(doc.ID)
		if k.Slow {
			d.presence.markSlow(doc.ID)
		}
		if k.Revision <= doc.Revision {
			return
		}
	}
	if k.Request != nil && d.presence.beginLookup(k.Worker) {
		d.wg.Go(func() {
			defer d.presence.endLookup(k.Worker)
			d.lookUp(k.Worker, k.Revision, k.Request)
		})
	}
}

// lookUp reads a worker's record and replies to the keepalive if the worker must register again. A
// failed read is repeated at the next keepalive.
func (d *Directory) lookUp(id string, revision uint64, m *nats.Msg) {
	ctx, cancel := context.WithTimeout(d.ctx, d.presence.interval())
	defer cancel()
	doc, err := d.store.worker(ctx, id)
	if err != nil {
		d.log.Debug("failed to read worker record", "worker", id, "error", err)
		return
	}
	if doc != nil && !doc.Removed && doc.Revision >= revision {
		d.cache.apply(doc)
		d.presence.touch(id)
		return
	}
	if m.Reply == "" {
		return
	}
	body, err := json.Marshal(clientwire.KeepaliveReply{Known: false})
	if err == nil {
		err = m.Respond(body)
	}
	if err != nil {
		d.log.Debug("failed to reply to keepalive", "worker", id, "error", err)
	}
}

// expire periodically removes workers that have exceeded the keepalive timeout.
func (d *Directory) expire(ctx context.Context) {
	tick := time.NewTicker(d.presence.timeout / 15)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		d.checkWorkers(ctx)
	}
}

// checkWorkers removes the workers whose silence the mesh cannot have caused.
func (d *Directory) checkWorkers(ctx context.Context) {
	now := time.Now()
	overdue := d.cache.filter(func(doc *workerDoc) bool {
		return liveness.IsOverdue(d.presence.silence(doc.ID, now), d.timeoutOf(doc))
	})
	if len(overdue) > 0 {
		d.checkStorage(ctx, overdue[0])
		d.presence.CatchUp(ctx, d.nc)
	}
	d.presence.checkConnection(ctx, d.nc)
	expired := slices.DeleteFunc(overdue, func(doc *workerDoc) bool { return !d.isExpired(doc, now) })
	d.probeOverdue(ctx, expired)
	for _, doc := range expired {
		if d.isExpired(doc, now) {
			d.expireOne(ctx, doc)
			d.presence.checkConnection(ctx, d.nc) // or the removal of a large fleet would look like a stall
		}
	}
}

// checkStorage restarts all timeouts if a record cannot be read in time. A node that is cut off from the majority
// misses keepalives and disconnects its workers, although this registry stays connected.
func (d *Directory) checkStorage(ctx context.Context, doc *workerDoc) {
	ctx, cancel := context.WithTimeout(ctx, d.presence.interval())
	defer cancel()
	began := time.Now()
	if _, err := d.store.worker(ctx, doc.ID); err != nil {
		d.presence.Restart()
	} else if time.Since(began) > liveness.MaxLag {
		d.presence.Extend()
	}
}

func (d *Directory) timeoutOf(doc *workerDoc) time.Duration {
	return max(d.presence.timeout, doc.LivenessTimeout())
}

func (d *Directory) isExpired(doc *workerDoc, now time.Time) bool {
	return d.presence.isExpired(doc.ID, d.timeoutOf(doc), d.recoveryGrace(doc), now)
}

// checkLivenessTimeout validates the liveness timeout of a registration. For a new worker, before is nil. A registered
// worker keeps its timeout if the limit is lowered, because it must register again to drain.
func (d *Directory) checkLivenessTimeout(ctx context.Context, ms int64, before *wire.Worker) error {
	if ms == 0 || before != nil && before.LivenessTimeoutMs == ms {
		return nil
	}
	if least := clientwire.KeepaliveTimeout.Milliseconds(); ms < least {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid liveness timeout of %d ms: must be at least %d ms", ms, least)
	}
	state, err := d.config.Load(ctx) // the cache may lack a change that another registry has just confirmed
	if err != nil {
		return err
	}
	if limit := state.Config().MaxLivenessTimeoutMs; ms > limit {
		return protocol.Errorf(protocol.CodeInvalidArgs, "the liveness timeout of %d ms exceeds the mesh's limit of %d ms: lower it, or raise max_liveness_timeout_ms in the mesh configuration", ms, limit)
	}
	return nil
}

// probeOverdue counts a reply to a probe as a keepalive, because the instances that relay a worker's keepalives may hang.
func (d *Directory) probeOverdue(ctx context.Context, overdue []*workerDoc) {
	var probes sync.WaitGroup
	defer probes.Wait()
	for _, doc := range overdue {
		probes.Go(func() {
			if probeWorker(ctx, d.nc, doc.ID) == nil {
				d.presence.touch(doc.ID)
			}
		})
	}
}

// recoveryGrace returns the minimum time that a worker is protected from expiry after a registry or
// NATS outage. For a worker with durable topic subscriptions (observers), this is the configured
// observer grace period. For other workers it is 0, so only the keepalive timeout applies.
func (d *Directory) recoveryGrace(doc *workerDoc) time.Duration {
	if !slices.ContainsFunc(doc.Subscriptions, func(sub wire.Subscription) bool { return sub.Kind == protocol.KindObserve }) {
		return 0
	}
	settings := d.config.Settings()
	return settings.ObserverGrace()
}

// expireOne removes a worker unless its record has changed, which means that another registry
// updated or removed it.
func (d *Directory) expireOne(ctx context.Context, doc *workerDoc) {
	ctx, cancel := context.WithTimeout(ctx, d.presence.interval())
	defer cancel()
	switch _, err := d.removeWorker(ctx, doc, 0); {
	case err == nil:
		d.log.Info("worker expired after keepalive timeout", "worker", doc.ID, "name", doc.Name, "timeout", d.timeoutOf(doc))
	case errors.Is(err, kvdoc.ErrConflict):
	default:
		d.presence.Restart() // the same outage may have cut this registry off from the workers
		d.log.Warn("failed to remove expired worker; retrying", "worker", doc.ID, "error", err)
	}
}
