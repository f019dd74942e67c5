package workers

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry/internal/meshconfig"
	"github.com/waybill-mq/waybill/services/registry/internal/spec"
)

// idReservation records which worker owns the id of an observer (a durable topic subscriber). It is
// written before the worker's record, so that only one of two competing workers gets the id. It
// remains after the worker disconnects, so that the id stays reserved for that worker during a
// grace period.
type idReservation struct {
	kvdoc.Header
	Topic          string    `json:"topic"`
	ObserverID     string    `json:"observer_id"`
	Worker         string    `json:"worker"`                   // empty if the id is not in use
	WorkerName     string    `json:"worker_name"`              // of the most recent owner
	Namespace      string    `json:"namespace,omitempty"`      // of the most recent owner; empty means protocol.DefaultNamespace
	Since          time.Time `json:"since"`                    // when the id was reserved
	DisconnectedAt time.Time `json:"disconnected_at,omitzero"` // when the most recent owner left
	// Released is true if the worker removed the observer explicitly, in which case no grace period
	// applies.
	Released bool `json:"released,omitempty"`
}

// belongsTo reports whether the most recent owner has the same name and namespace as w.
func (d *idReservation) belongsTo(w *wire.Worker) bool {
	return d.WorkerName == w.Name && cmp.Or(d.Namespace, protocol.DefaultNamespace) == spec.Namespace(w)
}

const (
	// pendingReservationTTL is how long a reservation is honored while the worker's record lacks
	// the observer, because the registration may still be in progress.
	pendingReservationTTL    = 5 * time.Second
	reservationRetryInterval = 50 * time.Millisecond
	probeTimeout             = time.Second
)

// observerIDs ensures that each observer id belongs to one worker at a time.
type observerIDs struct {
	nc       *nats.Conn
	store    *store
	presence *presence
	config   *meshconfig.Manager
	log      *slog.Logger
	// evict removes a crashed worker that still owns an id. It returns kvdoc.ErrConflict if doc is stale.
	evict func(ctx context.Context, doc *workerDoc) error
}

// reserveIDs reserves the observer ids of w that its previous record, before, does not already
// have. Subscriptions whose id belongs to another worker are removed from w and returned.
func (o *observerIDs) reserveIDs(ctx context.Context, before *workerDoc, w *wire.Worker) ([]clientwire.RefusedSubscription, error) {
	return refuseConflicts(ctx, w, protocol.CodeObserverIDConflict, func(ctx context.Context, sub *wire.Subscription) error {
		if !spec.IsExclusive(sub) || before != nil && observes(before, sub.Queue) {
			return nil
		}
		return o.reserveID(ctx, w, sub)
	})
}

// refuseConflicts calls do concurrently for w's subscriptions. It removes and returns those for which do
// fails with the given code. Any other error cancels the remaining calls and is returned.
func refuseConflicts(ctx context.Context, w *wire.Worker, code protocol.Code, do func(context.Context, *wire.Subscription) error) (refused []clientwire.RefusedSubscription, err error) {
	conflicts := make(map[string]error)
	var mu sync.Mutex
	err = forEach(ctx, w.Subscriptions, func(ctx context.Context, sub *wire.Subscription) error {
		err := do(ctx, sub)
		if protocol.CodeOf(err) != code {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		conflicts[sub.Ref] = err
		return nil
	})
	w.Subscriptions = slices.DeleteFunc(w.Subscriptions, func(sub wire.Subscription) bool {
		conflict := conflicts[sub.Ref]
		if conflict != nil {
			refused = append(refused, clientwire.RefusedSubscription{Ref: sub.Ref, Error: *protocol.AsError(conflict)})
		}
		return conflict != nil
	})
	return refused, err
}

// maxConcurrentLookups limits the parallel bucket operations of one request.
const maxConcurrentLookups = 32

// forEach calls do concurrently for every item. The first error cancels the other calls.
func forEach[T any](ctx context.Context, items []T, do func(context.Context, *T) error) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxConcurrentLookups)
	for i := range items {
		group.Go(func() error { return do(ctx, &items[i]) })
	}
	return group.Wait()
}

// reserveID reserves the subscription's observer id for w, or returns OBSERVER_ID_CONFLICT.
func (o *observerIDs) reserveID(ctx context.Context, w *wire.Worker, sub *wire.Subscription) error {
	for {
		doc, revision, err := o.store.reservation(ctx, sub.Queue)
		if err != nil || doc.Worker == w.ID {
			return err
		}
		free, err := o.isIDAvailable(ctx, w, sub, &doc)
		if err != nil {
			return err
		}
		if !free {
			if !mesh.Sleep(ctx, reservationRetryInterval) {
				return o.idConflictError(sub, &doc)
			}
			continue
		}
		doc.Topic, doc.ObserverID, doc.Worker, doc.WorkerName, doc.Namespace = sub.Topic, sub.ObserverID, w.ID, w.Name, spec.Namespace(w)
		doc.Since, doc.DisconnectedAt, doc.Released = meshtime.Now(), time.Time{}, false
		if err := o.store.putReservation(ctx, sub.Queue, &doc, revision); !errors.Is(err, kvdoc.ErrConflict) {
			return err
		}
	}
}

// isIDAvailable reports whether w can take over an observer id now. If it returns false without an
// error, the caller should retry. A worker that restarts after a crash under the same name need not
// wait for the keepalive timeout.
func (o *observerIDs) isIDAvailable(ctx context.Context, w *wire.Worker, sub *wire.Subscription, doc *idReservation) (bool, error) {
	if doc.Worker == "" {
		if !doc.belongsTo(w) && meshtime.Now().Before(o.reservedUntil(doc)) {
			return false, o.idConflictError(sub, doc)
		}
		return true, nil
	}
	holder, err := o.store.worker(ctx, doc.Worker)
	switch {
	case err != nil:
		return false, err
	case holder == nil || !observes(holder, sub.Queue):
		if meshtime.Since(doc.Since) <= pendingReservationTTL {
			return false, nil
		}
		return false, o.releaseID(ctx, doc.Worker, sub.Queue, false) // the owner left without releasing the id
	case !doc.belongsTo(w) || holder.LivenessTimeoutMs > 0 || o.isConnected(ctx, holder.ID): // NATS disconnects a blocked holder
		return false, o.idConflictError(sub, doc)
	}
	if err := o.evict(ctx, holder); err != nil && !errors.Is(err, kvdoc.ErrConflict) {
		return false, err
	}
	o.log.Info("replaced unresponsive worker with a new worker of the same name", "worker", holder.ID, "name", holder.Name, "replacement", w.ID)
	return false, nil // the caller retries
}

// reservedUntil returns the end of the grace period in which an id is reserved for its previous
// owner. The period restarts after a registry or NATS outage, during which the owner could not
// reconnect.
func (o *observerIDs) reservedUntil(doc *idReservation) time.Time {
	if doc.Released || doc.DisconnectedAt.IsZero() {
		return time.Time{}
	}
	left := doc.DisconnectedAt
	if back := meshtime.At(o.presence.RestartedAt()); back.After(left) {
		left = back
	}
	settings := o.config.Settings()
	return left.Add(settings.ObserverGrace())
}

func observes(doc *workerDoc, queue string) bool {
	return !doc.Removed && slices.ContainsFunc(doc.Subscriptions, func(sub wire.Subscription) bool { return sub.Queue == queue })
}

// isConnected reports whether a worker may be connected to NATS. A timeout may mean that it is busy.
func (o *observerIDs) isConnected(ctx context.Context, worker string) bool {
	return !errors.Is(probeWorker(ctx, o.nc, worker), nats.ErrNoResponders)
}

// probeWorker returns nil if a worker replies to a probe, and nats.ErrNoResponders if it is disconnected.
func probeWorker(ctx context.Context, nc *nats.Conn, worker string) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	replies, err := nc.SubscribeSync(wire.WorkerReplySubject(worker, nats.NewInbox()))
	if err != nil {
		return err
	}
	defer replies.Unsubscribe() //nolint:errcheck // fails only if the connection is closed
	if err = nc.PublishRequest(clientwire.WorkerSubject(worker, clientwire.VerbProbe), replies.Subject, nil); err == nil {
		_, err = replies.NextMsgWithContext(ctx)
	}
	return err
}

// idConflictError returns an OBSERVER_ID_CONFLICT error that names the id's owner and the end of
// its reservation.
func (o *observerIDs) idConflictError(sub *wire.Subscription, doc *idReservation) error {
	settings := o.config.Settings()
	detail := fmt.Sprintf("it has owned the id since %s and keeps it while registered and for %v afterwards",
		doc.Since.Format(time.RFC3339), settings.ObserverGrace())
	if doc.Worker == "" {
		detail = fmt.Sprintf("it disconnected at %s, and the id is reserved until %s",
			doc.DisconnectedAt.Format(time.RFC3339), o.reservedUntil(doc).UTC().Format(time.RFC3339Nano))
	}
	return protocol.Errorf(protocol.CodeObserverIDConflict, "observer id %q on topic %s belongs to worker %s in namespace %s: %s; choose another id, use a group, or wait",
		sub.ObserverID, sub.Topic, doc.WorkerName, cmp.Or(doc.Namespace, protocol.DefaultNamespace), detail)
}

// releaseIDs releases the observer ids that the worker's old record (before) has and its new record
// (now) lacks, because the worker removed those observers or left. Failures are only logged,
// because isIDAvailable releases stale reservations later.
func (o *observerIDs) releaseIDs(ctx context.Context, before, now *workerDoc) {
	if before == nil {
		return
	}
	_ = forEach(ctx, before.Subscriptions, func(ctx context.Context, sub *wire.Subscription) error {
		if !spec.IsExclusive(sub) || observes(now, sub.Queue) {
			return nil
		}
		if err := o.releaseID(ctx, before.ID, sub.Queue, !now.Removed); err != nil {
			o.log.Debug("failed to release observer id", "topic", sub.Topic, "observer", sub.ObserverID, "error", err)
		}
		return nil
	})
}

func (o *observerIDs) releaseID(ctx context.Context, worker, queue string, released bool) error {
	for {
		doc, revision, err := o.store.reservation(ctx, queue)
		if err != nil || doc.Worker != worker {
			return err
		}
		doc.Worker, doc.DisconnectedAt, doc.Released = "", meshtime.Now(), released
		if err := o.store.putReservation(ctx, queue, &doc, revision); !errors.Is(err, kvdoc.ErrConflict) {
			return err
		}
	}
}

// addOwners sets the owner of each observer's id.
func (o *observerIDs) addOwners(ctx context.Context, observers []wire.ObserverInfo) error {
	return forEach(ctx, observers, func(ctx context.Context, info *wire.ObserverInfo) error {
		if info.Group != "" {
			return nil
		}
		doc, revision, err := o.store.reservation(ctx, info.Queue)
		if err == nil && revision > 0 {
			info.Owner = o.ownerOf(&doc)
		}
		return err
	})
}

func (o *observerIDs) ownerOf(doc *idReservation) *wire.ObserverOwner {
	owner := &wire.ObserverOwner{
		WorkerName: doc.WorkerName, Namespace: cmp.Or(doc.Namespace, protocol.DefaultNamespace), Since: doc.Since,
	}
	if doc.Worker == "" {
		owner.DisconnectedAt = doc.DisconnectedAt
		if until := o.reservedUntil(doc); until.After(meshtime.Now()) {
			owner.ReservedUntil = until.UTC()
		}
	}
	return owner
}
