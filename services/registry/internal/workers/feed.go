package workers

import (
	"context"
	"log/slog"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/services/registry/internal/spec"
)

const (
	// maxPendingChanges limits the changes that wait to be published. The next audit finds further ones.
	maxPendingChanges = 1024
	// A change is retried every feedRetryInterval, for up to feedTimeout, while no router is available.
	feedTimeout       = 30 * time.Second
	feedRetryInterval = 250 * time.Millisecond
	// turnTimeout is how long a change waits for another registry to publish the worker's previous change.
	turnTimeout      = 5 * time.Second
	turnPollInterval = 50 * time.Millisecond
)

// feed publishes to the two change feeds: built-in topics that announce when workers join or leave,
// and when their functions change.
//
// After it has published a change, it stores the worker's announced state. An audit compares these
// states with the workers' records, and publishes what a registry has failed to publish.
type feed struct {
	nc          *nats.Conn
	store       *store
	cache       *workerCache
	gate        *format.Gate
	log         *slog.Logger
	turnTimeout time.Duration

	changes  chan change   // waiting to be published
	auditDue chan struct{} // holds a token if an audit has been requested
}

// feedState is what the change feeds report about a worker. The zero value describes a worker that
// is not registered, and is never stored.
type feedState struct {
	kvdoc.Header
	Worker    wire.WorkerName           `json:"worker"`
	Functions []clientwire.FunctionSpec `json:"functions,omitempty"`
	// Revision is the KV revision of the worker's record.
	Revision uint64 `json:"revision"`
}

// feedStateOf returns the state of a record, which may be nil.
func feedStateOf(doc *workerDoc) feedState {
	if doc == nil || doc.Removed {
		return feedState{}
	}
	s := feedState{Worker: wire.WorkerName{Name: doc.Name, Namespace: spec.Namespace(&doc.Worker)}, Revision: doc.KVRevision}
	for _, f := range doc.Functions {
		s.Functions = append(s.Functions, f.FunctionSpec)
	}
	return s
}

func (s *feedState) isRegistered() bool { return s.Revision > 0 }

// change is a change of a worker's state.
type change struct {
	worker      string
	before, now feedState
	revision    uint64 // of the record that made the change
	queuedAt    time.Time
}

// event is a message for the subscribers of a change feed.
type event struct {
	topic string
	body  any
}

// eventsBetween returns the events that report the difference between two states of a worker.
func eventsBetween(before, now *feedState) (events []event) {
	name, verb := now.Worker, wire.WorkerJoined
	if !now.isRegistered() {
		name, verb = before.Worker, wire.WorkerLeft
	}
	if before.isRegistered() != now.isRegistered() {
		events = append(events, event{wire.TopicWorkersChanged, wire.WorkersEvent{Change: verb, Worker: name}})
	}
	e := wire.FunctionsEvent{Worker: name, Added: functionDiff(now.Functions, before.Functions), Removed: functionDiff(before.Functions, now.Functions)}
	if len(e.Added)+len(e.Removed) > 0 {
		events = append(events, event{wire.TopicFunctionsChanged, e})
	}
	return events
}

func differ(a, b *feedState) bool { return len(eventsBetween(a, b)) > 0 }

// functionDiff returns the functions that are in all but not in others.
func functionDiff(all, others []clientwire.FunctionSpec) (found []clientwire.FunctionSpec) {
	has := make(map[clientwire.FunctionSpec]bool, len(others))
	for _, f := range others {
		has[f] = true
	}
	for _, f := range all {
		if !has[f] {
			found = append(found, f)
		}
	}
	return found
}

// storesStates reports whether every registry stores the states that it has announced.
func (f *feed) storesStates() bool { return f.gate.Require(format.StoredAnnouncements) == nil }

// workerChanged queues a change of a worker's record. For a new worker, before is nil.
func (f *feed) workerChanged(before, now *workerDoc) {
	c := change{worker: now.ID, before: feedStateOf(before), now: feedStateOf(now), revision: now.KVRevision, queuedAt: time.Now()}
	if !differ(&c.before, &c.now) {
		return
	}
	select {
	case f.changes <- c:
	default:
		f.log.Warn("failed to queue change event because the event queue is full", "worker", c.worker)
	}
}

// run publishes the queued changes in order until ctx ends.
func (f *feed) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case c := <-f.changes:
			if err := f.announce(ctx, &c); err != nil && ctx.Err() == nil {
				f.log.Warn("failed to publish change event", "worker", c.worker, "error", err)
			}
		}
	}
}

// announce publishes the events of a change, and then stores the announced state.
func (f *feed) announce(ctx context.Context, c *change) error {
	ctx, cancel := context.WithTimeout(ctx, feedTimeout)
	defer cancel()
	if !f.storesStates() {
		return f.publish(ctx, eventsBetween(&c.before, &c.now))
	}
	announced, revision, err := f.awaitTurn(ctx, c)
	if err != nil || announced.Revision >= c.revision { // the announcement of a later change has included this one
		return err
	}
	if err := f.publish(ctx, eventsBetween(&announced, &c.now)); err != nil {
		return err
	}
	return f.store.putAnnounced(ctx, c.worker, &c.now, revision)
}

// awaitTurn returns a worker's announced state and its KV revision, once it is the state before c or a later one.
// After the turn timeout, it returns any state.
func (f *feed) awaitTurn(ctx context.Context, c *change) (announced feedState, revision uint64, err error) {
	for {
		announced, revision, err = f.store.announced(ctx, c.worker)
		if err != nil || announced.Revision >= c.revision || !differ(&announced, &c.before) ||
			time.Since(c.queuedAt) >= f.turnTimeout || !mesh.Sleep(ctx, turnPollInterval) {
			return announced, revision, err
		}
	}
}

// publish publishes events, each of which is stored only if its topic has subscribers. The
// publishes are not traced, because they do not belong to a user request.
func (f *feed) publish(ctx context.Context, events []event) error {
	ctx = tracing.MarkUnsampled(ctx)
	for len(events) > 0 {
		_, err := mesh.Request[protocol.PublishAck](ctx, f.nc, clientwire.PublishTopicSubject(events[0].topic), events[0].body)
		if err == nil {
			events = events[1:]
		} else if protocol.CodeOf(err) != protocol.CodeUnavailable || !mesh.Sleep(ctx, feedRetryInterval) {
			return err
		}
	}
	return nil
}

// runAudits performs the requested audits until ctx ends.
func (f *feed) runAudits(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-f.auditDue:
		}
		if !f.storesStates() {
			continue
		}
		if err := f.audit(ctx); err != nil && ctx.Err() == nil {
			f.log.Warn("failed to check for unpublished change events", "error", err)
		}
	}
}

// audit queues a change for each worker whose announced state differs from its record.
func (f *feed) audit(ctx context.Context) error {
	suspects, err := f.findSuspects(ctx)
	if err != nil || len(suspects) == 0 || !mesh.Sleep(ctx, f.turnTimeout) { // the registries publish recent changes themselves
		return err
	}
	for id, revision := range suspects {
		announced, _, err := f.store.announced(ctx, id)
		if err != nil {
			return err
		}
		doc, err := f.store.worker(ctx, id)
		if err != nil {
			return err
		}
		now := feedStateOf(doc)
		if now.Revision != revision || !differ(&announced, &now) {
			continue
		}
		select {
		case f.changes <- change{worker: id, before: announced, now: now, revision: max(now.Revision, announced.Revision+1)}:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// findSuspects returns the workers whose announced state differs from the cache, each with the revision of its
// record, or 0 if it has left.
func (f *feed) findSuspects(ctx context.Context) (map[string]uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, feedTimeout)
	defer cancel()
	suspects := f.cache.revisions()
	_, err := kvdoc.List(ctx, f.store.bucket.Bucket, announcedKey+">", func(entry jetstream.KeyValueEntry) (struct{}, error) {
		var announced feedState
		err := kvdoc.Unmarshal(entry.Value(), &announced)
		id := strings.TrimPrefix(entry.Key(), announcedKey)
		if now := feedStateOf(f.cache.worker(id)); differ(&announced, &now) {
			suspects[id] = now.Revision
		} else {
			delete(suspects, id)
		}
		return struct{}{}, err
	})
	return suspects, err
}
