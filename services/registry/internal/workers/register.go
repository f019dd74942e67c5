package workers

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry/internal/spec"
)

// Register stores a worker's complete set of subscriptions and functions. It returns once the
// record is stored and the routers have applied its topic subscriptions. A registration that is
// older than the stored one returns CONFLICT. One that exceeds its user's restrictions, or whose user
// does not exist, returns FORBIDDEN, and one that exceeds its user's limits returns LIMIT_EXCEEDED.
// Neither changes anything.
func (d *Directory) Register(ctx context.Context, h clientwire.RegisterRequest) (clientwire.RegisterReply, error) {
	ctx, cancel := context.WithTimeout(ctx, registerTimeout)
	defer cancel()
	received := meshtime.Now()
	user, err := d.users.Sender(ctx, wire.RoleWorker)
	if err != nil {
		return clientwire.RegisterReply{}, err
	}
	if h.WorkerID, err = access.WorkerID(user.Name, h.WorkerID); err != nil {
		return clientwire.RegisterReply{}, err
	}
	if err := spec.CheckSources(&h, func(id string) bool { return d.cache.isServed(id, user.Restrictions) }); err != nil {
		return clientwire.RegisterReply{}, err
	}
	done, err := d.limits.admit(user, &h)
	if err != nil {
		return clientwire.RegisterReply{}, err
	}
	defer done()
	var declarer *wire.Declarer
	if h.Application != nil {
		if declarer, err = d.applications.Parse(h.Application, clientwire.QualifyWorker(user.Name, cmp.Or(h.Name, "unnamed")), user); err != nil {
			return clientwire.RegisterReply{}, err
		}
		declarer.StartedAt = received.Add(-time.Duration(h.Application.UptimeMs) * time.Millisecond)
	}
	reply, err := d.register(ctx, h, user, declarer)
	if err == nil && declarer != nil {
		// A job that arrived before its subject was known would be requeued, and lower priorities would overtake it.
		reply.Functions = spec.JobSubjects(h)
	}
	return reply, err
}

// register stores and activates an admitted registration. declarer is nil unless the worker has an application.
func (d *Directory) register(ctx context.Context, h clientwire.RegisterRequest, user *wire.User, declarer *wire.Declarer) (clientwire.RegisterReply, error) {
	doc := d.cache.worker(h.WorkerID)
	for {
		if d.cache.isDeregistered(h.WorkerID, h.Revision) {
			return clientwire.RegisterReply{}, staleRegistrationError(&h)
		}
		next, refused, err := d.buildRecord(ctx, &h, user, doc)
		if err != nil {
			return clientwire.RegisterReply{}, err
		}
		if declarer != nil {
			next.Application = new(*declarer)
			next.HasApplication, next.Concurrency = true, h.Application.Concurrency
			err = d.declare(ctx, user, doc, next)
		}
		if err == nil {
			err = d.store.put(ctx, next)
		}
		if err == nil && d.cache.isDeregistered(h.WorkerID, h.Revision) {
			_, err = d.removeWorker(ctx, next, h.Revision)
			return clientwire.RegisterReply{}, errors.Join(staleRegistrationError(&h), err)
		}
		if err == nil {
			return d.activate(ctx, doc, next, refused)
		}
		if !errors.Is(err, kvdoc.ErrConflict) {
			return clientwire.RegisterReply{}, err
		}
		if doc, err = d.store.worker(ctx, h.WorkerID); err != nil {
			return clientwire.RegisterReply{}, err
		}
	}
}

// activate announces a stored record, waits for the routers and builds the reply. For a new worker,
// before is nil.
func (d *Directory) activate(ctx context.Context, before, now *workerDoc, refused []clientwire.RefusedSubscription) (clientwire.RegisterReply, error) {
	// If the user was removed during the registration, RemoveRevoked may have missed this record.
	revoked, err := d.removeRevoked(ctx, []*workerDoc{now})
	if err != nil {
		return clientwire.RegisterReply{}, err
	}
	if revoked > 0 {
		return clientwire.RegisterReply{}, protocol.Errorf(protocol.CodeForbidden, "user %s was removed during the registration: connect with the credentials of an existing user", now.User)
	}
	d.announce(now)
	d.feed.workerChanged(before, now)
	err = d.confirm(ctx, before, now)
	d.ids.releaseIDs(ctx, before, now)
	warnings := slices.Concat(d.cache.optionWarnings(&now.Worker), d.cache.overrideWarnings(&now.Worker),
		now.brokerWarnings, spec.Warnings(&now.Worker))
	if now.Application != nil {
		warnings = append(warnings, d.applications.Warnings(ctx, now.Application)...)
	}
	r := spec.RegisterReply(&now.Worker, d.presence.interval(), warnings)
	r.Refused = refused
	return r, err
}

func staleRegistrationError(h *clientwire.RegisterRequest) error {
	return protocol.Errorf(protocol.CodeConflict, "registration %d of worker %s arrived after its deregistration: register with a higher revision", h.Revision, h.WorkerID)
}

// buildRecord returns the new record for a registration, and the refused subscriptions. For a new
// worker, before is nil. It also merges the subscriptions' options into the stored options of their
// queues. That must happen before the worker's record is stored, because the options in a stored
// record are assumed to be merged already.
func (d *Directory) buildRecord(ctx context.Context, h *clientwire.RegisterRequest, user *wire.User, before *workerDoc) (*workerDoc, []clientwire.RefusedSubscription, error) {
	next := &workerDoc{UserCreated: user.Created}
	var worker *wire.Worker
	var revision uint64
	if before != nil {
		next.Header, revision = before.Header, before.KVRevision
		if !before.Removed {
			worker = &before.Worker
		}
	}
	if worker != nil && worker.Revision > h.Revision {
		return nil, nil, protocol.Errorf(protocol.CodeConflict, "registration %d of worker %s is older than the stored revision %d: send the latest registration", h.Revision, h.WorkerID, worker.Revision)
	}
	now := meshtime.Now()
	var err error
	if next.Worker, err = spec.BuildWorker(h, worker, now); err != nil {
		return nil, nil, err
	}
	if err := spec.Restrict(&next.Worker, user); err != nil { // before any other record is read or written
		return nil, nil, err
	}
	if err := d.checkLivenessTimeout(ctx, h.LivenessTimeoutMs, worker); err != nil {
		return nil, nil, err
	}
	next.LivenessTimeoutMs = h.LivenessTimeoutMs
	next.KVRevision, next.InFlightMiB = revision, access.LimitOf(user, wire.LimitInFlightMiB)
	if next.brokerWarnings, err = d.validateWorker(ctx, &next.Worker, now); err != nil {
		return nil, nil, err
	}
	if err := d.claims.claim(ctx, user, worker, &next.Worker); err != nil {
		return nil, nil, err
	}
	if err := d.routes.claim(ctx, user, &next.Worker, now); err != nil {
		return nil, nil, err
	}
	refused, err := d.ids.reserveIDs(ctx, before, &next.Worker)
	if err != nil {
		return nil, nil, err
	}
	conflicts, err := optionMerger{store: d.store, cache: d.cache, worker: &next.Worker}.mergeAll(ctx, now)
	return next, append(refused, conflicts...), err
}

// Deregister removes a worker of the requesting user. An unknown worker is not an error. Routers that
// do not confirm the removal in time detect it later.
func (d *Directory) Deregister(ctx context.Context, b clientwire.DeregisterRequest) (protocol.Empty, error) {
	var err error
	if b.WorkerID, err = access.WorkerID(mesh.UserOf(ctx), b.WorkerID); err != nil {
		return protocol.Empty{}, err
	}
	cached := d.cache.worker(b.WorkerID)
	d.cache.recordDeregistration(b.WorkerID, b.Revision)
	for {
		doc, err := d.store.worker(ctx, b.WorkerID)
		if err != nil {
			return protocol.Empty{}, err
		}
		if doc == nil && b.Revision == 0 {
			if cached != nil { // another registry has removed the record
				d.drop(b.WorkerID, cached.KVRevision)
			}
			return protocol.Empty{}, nil
		}
		if doc == nil {
			doc = &workerDoc{ID: b.WorkerID}
		}
		if doc.Removed {
			// A concurrent removal has stored its marker but may not have applied it yet. The reply
			// must still imply that the worker is no longer listed and receives no deliveries.
			d.announce(doc)
			d.confirmRemoval(ctx, cached, doc)
			return protocol.Empty{}, nil
		}
		end, err := d.removeWorker(ctx, doc, b.Revision)
		switch {
		case errors.Is(err, kvdoc.ErrConflict):
			continue
		case err != nil:
			return protocol.Empty{}, err
		}
		if doc.KVRevision == 0 { // a concurrent removal has purged the record
			doc = cached
		}
		d.confirmRemoval(ctx, doc, end)
		return protocol.Empty{}, nil
	}
}

func (d *Directory) confirmRemoval(ctx context.Context, doc, end *workerDoc) {
	ctx, cancel := context.WithTimeout(ctx, deregisterTimeout)
	defer cancel()
	err := d.confirm(ctx, doc, end)
	if err == nil && doc != nil && doc.Application != nil {
		err = d.applications.Apply(ctx, doc.Application.Application)
	}
	if err != nil {
		d.log.Debug("failed to confirm worker removal", "worker", end.ID, "error", err)
	}
}

// removeWorker marks a worker's record as removed and then purges it. Storing the marked record
// first gives the removal a KV revision, which orders it among the worker's other changes. If the
// worker deregistered, left is its last registration revision. It returns kvdoc.ErrConflict if doc is
// stale.
func (d *Directory) removeWorker(ctx context.Context, doc *workerDoc, left uint64) (*workerDoc, error) {
	end := &workerDoc{Header: doc.Header, Worker: doc.Worker, LastRegistration: left}
	end.Removed, end.Subscriptions, end.Functions = true, nil, nil
	if err := d.store.put(ctx, end); err != nil {
		return nil, err
	}
	d.announce(end)
	d.feed.workerChanged(doc, end)
	d.purgeRecord(ctx, end)
	d.ids.releaseIDs(ctx, doc, end)
	return end, nil
}

// purgeRecord purges a record that is marked as removed. If that fails, the next full read of the
// bucket purges it.
func (d *Directory) purgeRecord(ctx context.Context, end *workerDoc) {
	if err := d.store.remove(ctx, end); err != nil {
		d.log.Debug("failed to purge record of removed worker", "worker", end.ID, "error", err)
	}
}

// updatePresence treats a record as a keepalive, or stops tracking the worker if it was removed.
func (d *Directory) updatePresence(doc *workerDoc) {
	if doc.Removed {
		d.presence.remove(doc.ID)
		d.confirmed.remove(doc.ID)
		return
	}
	d.presence.touch(doc.ID)
}

// announce caches a stored record and publishes the change.
func (d *Directory) announce(doc *workerDoc) {
	d.cache.apply(doc)
	d.updatePresence(doc)
	body, err := json.Marshal(d.changeEvent(doc))
	if err == nil {
		err = d.nc.Publish(wire.SubjectWorkerChanged, body)
	}
	if err != nil { // routers also reread the records themselves
		d.log.Warn("failed to announce worker change", "worker", doc.ID, "error", err)
	}
}

// HandleWorkerChanged applies a removal that another registry announced. The record may be purged
// before this registry's watch sees it.
func (d *Directory) HandleWorkerChanged(m *nats.Msg) {
	var changed wire.WorkerChanged
	if err := json.Unmarshal(m.Data, &changed); err != nil || !changed.Worker.Removed {
		return
	}
	if doc := (&workerDoc{Worker: changed.Worker}); d.cache.apply(doc) {
		d.updatePresence(doc)
	}
}

// changeEvent returns the event that notifies routers of a record. It includes the settings,
// because the handling of the worker's queues depends on the settings at the time of the change.
func (d *Directory) changeEvent(doc *workerDoc) wire.WorkerChanged {
	settings := d.config.Settings()
	return wire.WorkerChanged{Worker: doc.Worker, Settings: &settings}
}

// validateWorker checks with the router shards that the brokers and executions accept the subscriptions that
// changed at the given time, and returns any warnings.
func (d *Directory) validateWorker(ctx context.Context, w *wire.Worker, changed time.Time) ([]string, error) {
	subs := slices.DeleteFunc(slices.Clone(w.Subscriptions), func(sub wire.Subscription) bool {
		return sub.Kind == protocol.KindListen || !sub.Since.Equal(changed)
	})
	if !d.config.Current().HasRemoteBrokers() {
		return nil, d.shards.CheckRoutes(ctx, subs, w.Restrictions)
	}
	return d.shards.Validate(ctx, subs)
}
