package workers

import (
	"context"
	"encoding/base64"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/registry/internal/kv"
)

const (
	workerKey      = "worker."       // followed by the worker's id
	policyKey      = "policy."       // followed by <execution>.<route>
	routePolicyKey = "policy-route." // followed by a route; holds its options for all executions
	announcedKey   = "announced."    // followed by the worker's id

	// These prefixes are followed by a topic queue's name in base64, because the name contains
	// characters that are invalid in keys.
	topicPolicyKey = "policy-topic."
	reservationKey = "observer."
)

// workerDoc is the stored form of a worker. A record that is marked as removed exists only to
// notify the other registries and is then purged.
type workerDoc struct {
	kvdoc.Header
	wire.Worker
	// LastRegistration is the last registration revision of a worker that deregistered.
	LastRegistration uint64 `json:"deregistered_revision,omitempty"`
	// UserCreated is the creation time of the worker's user. It distinguishes that user from a later
	// one with the same name.
	UserCreated time.Time `json:"user_created,omitzero"`
	// Application is the worker's declaration, if it has one. Declaring reports that it may not be in effect yet.
	Application *wire.Declarer `json:"application,omitempty"`
	Declaring   bool           `json:"declaring,omitempty"`

	brokerWarnings []string // from validateWorker; not stored
}

type policyDoc struct {
	kvdoc.Header
	Options wire.StoredOptions `json:"options"`
	// Reservations are the ordering options, such as FIFO, that recent registrations requested.
	// They block conflicting registrations until those workers' records are stored.
	Reservations []orderingReservation `json:"reservations"`
	// Definition holds the options that definitions have set. It only serves to report their source.
	Definition *protocol.QueueOptions `json:"definition,omitempty"`
}

// defined returns the options that definitions have set.
func (d *policyDoc) defined() protocol.QueueOptions {
	if !d.Options.Defined || d.Definition == nil {
		return protocol.QueueOptions{}
	}
	return *d.Definition
}

// update replaces the options and reports whether they have changed.
func (d *policyDoc) update(o protocol.QueueOptions, defined bool) bool {
	if o == d.Options.QueueOptions && defined == d.Options.Defined {
		return false
	}
	now := meshtime.Now()
	if earliest := d.Options.UpdatedAt.Add(time.Nanosecond); now.Before(earliest) {
		now = earliest // another registry's clock is ahead
	}
	d.Options = wire.StoredOptions{QueueOptions: o, Defined: defined, UpdatedAt: now}
	return true
}

func readWorker(entry jetstream.KeyValueEntry) (*workerDoc, error) {
	d := &workerDoc{}
	if err := kvdoc.Unmarshal(entry.Value(), d); err != nil {
		return nil, err
	}
	d.KVRevision = entry.Revision()
	return d, nil
}

func keyOfPolicy(queue string) (string, error) {
	if scope.SubscribedTopic(queue) != "" {
		return topicPolicyKey + encodeQueue(queue), nil
	}
	if route, ok := scope.RouteOfAllExecutions(queue); ok {
		return routePolicyKey + route, nil
	}
	execution, route, err := scope.ParseScoped(queue)
	return policyKey + execution + "." + route, err
}

func encodeQueue(queue string) string { return base64.RawURLEncoding.EncodeToString([]byte(queue)) }

// idOf returns the worker id in a bucket key.
func idOf(key string) string { return strings.TrimPrefix(key, workerKey) }

// store reads and writes worker records, queue options, and the reservations that assign the id of
// an observer (a durable topic subscriber) to one worker. Writes return kvdoc.ErrConflict if the
// record changed since it was read.
type store struct{ bucket *kv.Bucket }

// remove purges a removed worker's record without leaving a delete marker. Newer revisions are
// kept.
func (s *store) remove(ctx context.Context, d *workerDoc) error {
	return s.bucket.PurgeThrough(ctx, workerKey+d.ID, d.KVRevision)
}

// worker reads a worker's record. It returns nil if there is none.
func (s *store) worker(ctx context.Context, id string) (*workerDoc, error) {
	d := &workerDoc{}
	revision, err := s.bucket.Get(ctx, workerKey+id, d)
	if err != nil || revision == 0 {
		return nil, err
	}
	d.KVRevision = revision
	return d, nil
}

// put stores d and updates d.KVRevision.
func (s *store) put(ctx context.Context, d *workerDoc) error {
	revision, err := s.bucket.Put(ctx, workerKey+d.ID, d, d.KVRevision)
	if protocol.CodeOf(err) == protocol.CodeLimitExceeded {
		return protocol.Errorf(protocol.CodeLimitExceeded, "the worker's registration is too large: %s; use several workers", protocol.AsError(err).Message)
	}
	if err == nil {
		d.KVRevision = revision
	}
	return err
}

// announced reads the state of a worker that the change feeds have announced. The revision is 0 if there is none.
func (s *store) announced(ctx context.Context, id string) (state feedState, revision uint64, err error) {
	revision, err = s.bucket.Get(ctx, announcedKey+id, &state)
	return state, revision, err
}

// putAnnounced replaces a worker's announced state if the record is still at the given revision. A worker
// that has left has no record.
func (s *store) putAnnounced(ctx context.Context, id string, state *feedState, revision uint64) (err error) {
	if state.isRegistered() {
		_, err = s.bucket.Put(ctx, announcedKey+id, state, revision)
	} else if revision > 0 {
		err = s.bucket.PurgeThrough(ctx, announcedKey+id, revision)
	}
	return err
}

// policy reads a queue's stored options. The revision is 0 if there is no record.
func (s *store) policy(ctx context.Context, queue string) (d policyDoc, revision uint64, err error) {
	key, err := keyOfPolicy(queue)
	if err == nil {
		revision, err = s.bucket.Get(ctx, key, &d)
	}
	return d, revision, err
}

// putPolicy stores a queue's options if the record is still at the given revision. Queues with
// default options have no record, because there may be very many.
func (s *store) putPolicy(ctx context.Context, queue string, d policyDoc, revision uint64) error {
	key, err := keyOfPolicy(queue)
	if err == nil {
		_, err = s.bucket.Put(ctx, key, &d, revision)
	}
	return err
}

// dropPoliciesBefore removes the options of an execution's queues that were last changed before t.
func (s *store) dropPoliciesBefore(ctx context.Context, execution string, t time.Time) error {
	keys, err := s.bucket.Keys(ctx, policyKey+execution+".>")
	if err != nil {
		return err
	}
	for _, key := range keys {
		var d policyDoc
		revision, err := s.bucket.Get(ctx, key, &d)
		if err == nil && revision > 0 && d.Options.UpdatedAt.Before(t) {
			err = s.bucket.PurgeThrough(ctx, key, revision)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// reservation reads the id reservation of an observer's queue. The revision is 0 if there is none.
func (s *store) reservation(ctx context.Context, queue string) (d idReservation, revision uint64, err error) {
	revision, err = s.bucket.Get(ctx, reservationKey+encodeQueue(queue), &d)
	return d, revision, err
}

// putReservation stores an id reservation if the record is still at the given revision.
func (s *store) putReservation(ctx context.Context, queue string, d *idReservation, revision uint64) error {
	_, err := s.bucket.Put(ctx, reservationKey+encodeQueue(queue), d, revision)
	return err
}

// dropObserver deletes the id reservation and the stored queue options of an observer or consumer
// group, unless a worker has reserved the id again. It reports whether a reservation existed.
func (s *store) dropObserver(ctx context.Context, queue string) (reserved bool, err error) {
	doc, revision, err := s.reservation(ctx, queue)
	if err != nil {
		return false, err
	}
	if doc.Worker != "" {
		return true, nil
	}
	if err := s.bucket.PurgeThrough(ctx, reservationKey+encodeQueue(queue), revision); err != nil {
		return false, err
	}
	return revision > 0, s.bucket.Purge(ctx, topicPolicyKey+encodeQueue(queue))
}
