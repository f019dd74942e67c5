package registry

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/kvdoc"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Bucket is the KV bucket that stores workers, queue options, observer id reservations, closed
// executions and the configuration.
const Bucket = "WAYBILL_REGISTRY"

const (
	workerKey = "worker." // followed by the worker's id
	policyKey = "policy." // followed by <execution>.<route>

	// These prefixes are followed by a topic queue's name in base64, because the name contains
	// characters that are invalid in keys.
	topicPolicyKey = "policy-topic."
	reservationKey = "observer."

	// maxRevisions is the number of revisions that the bucket retains per key. NATS does not
	// persist the removal of revisions beyond this limit, so a crash can bring one back after its
	// record was deleted. Purges are persisted, so old revisions are purged before the limit is
	// reached.
	maxRevisions = 64
)

// errRevisionConflict reports that another registry or request changed a record first.
var errRevisionConflict = errors.New("the record was modified concurrently")

// workerDoc is the stored form of a worker. A record that is marked as removed exists only to
// notify the other registries and is then purged.
type workerDoc struct {
	kvdoc.Header
	protocol.Worker
	// Suspended lists the worker's subscriptions to deleted executions.
	Suspended []protocol.Subscription `json:"suspended,omitempty"`
	// LastRegistration is the last registration revision of a worker that deregistered.
	LastRegistration uint64 `json:"deregistered_revision,omitempty"`

	brokerWarnings []string // from validateWorker; not stored
}

type policyDoc struct {
	kvdoc.Header
	Options protocol.QueueOptions `json:"options"`
	// Reservations are the orderings requested by recent registrations.
	Reservations []orderingReservation `json:"reservations"`
}

// store provides access to the registry's bucket.
type store struct {
	js     jetstream.JetStream
	kv     jetstream.KeyValue
	stream jetstream.Stream // backs kv
}

// openStore opens the bucket, creating it if necessary.
func openStore(ctx context.Context, nc *nats.Conn, replicas int) (*store, error) {
	js, err := jetstream.New(nc)
	if err != nil {
		return nil, err
	}
	kv, err := mesh.EnsureBucket(ctx, js, jetstream.KeyValueConfig{
		Bucket: Bucket, Description: "Waybill: workers and policies", History: maxRevisions, Replicas: replicas,
	})
	if err != nil {
		return nil, err
	}
	stream, err := mesh.Ensure(ctx, func(ctx context.Context) (jetstream.Stream, error) { return js.Stream(ctx, "KV_"+Bucket) })
	if err != nil {
		return nil, fmt.Errorf("opening the bucket %s: %w", Bucket, err)
	}
	return &store{js: js, kv: kv, stream: stream}, nil
}

// write stores a record if its current revision is expected, which is 0 for a new record, and
// purges the earlier revisions.
func (s *store) write(ctx context.Context, key string, data []byte, expected uint64) (revision uint64, err error) {
	if expected == 0 {
		return s.kv.Create(ctx, key, data)
	}
	revision, err = s.kv.Update(ctx, key, data, expected)
	if err == nil {
		_ = s.purge(ctx, key, revision) // the next write purges again
	}
	return revision, err
}

// purge removes a key's revisions that are older than before.
func (s *store) purge(ctx context.Context, key string, before uint64) error {
	return s.stream.Purge(ctx, jetstream.WithPurgeSubject("$KV."+Bucket+"."+key), jetstream.WithPurgeSequence(before))
}

// worker reads a worker's record. It returns nil if there is none.
func (s *store) worker(ctx context.Context, id string) (*workerDoc, error) {
	entry, err := s.kv.Get(ctx, workerKey+id)
	if errors.Is(err, jetstream.ErrKeyNotFound) {
		return nil, nil //nolint:nilnil // a missing record is not an error
	}
	if err != nil {
		return nil, unavailable(err)
	}
	return readWorker(entry)
}

func readWorker(entry jetstream.KeyValueEntry) (*workerDoc, error) {
	d := &workerDoc{}
	if err := kvdoc.Unmarshal(entry.Value(), d); err != nil {
		return nil, err
	}
	d.KVRevision = entry.Revision()
	return d, nil
}

// put stores d and updates d.KVRevision. It returns errRevisionConflict if the record changed since
// it was read.
func (s *store) put(ctx context.Context, d *workerDoc) error {
	data, err := kvdoc.Marshal(d)
	if err != nil {
		return err
	}
	revision, err := s.write(ctx, workerKey+d.ID, data, d.KVRevision)
	switch {
	case errors.Is(err, jetstream.ErrKeyExists), errors.Is(err, jetstream.ErrKeyRevisionMismatch):
		return errRevisionConflict
	case errors.Is(err, nats.ErrMaxPayload):
		return protocol.Errorf(protocol.CodeLimitExceeded, "the worker's registration is too large: %d bytes exceeds the NATS max_payload; use several workers", len(data))
	case err != nil:
		return unavailable(err)
	}
	d.KVRevision = revision
	return nil
}

// remove purges a removed worker's record without leaving a delete marker. Newer revisions are
// kept.
func (s *store) remove(ctx context.Context, d *workerDoc) error {
	return s.purge(ctx, workerKey+d.ID, d.KVRevision+1)
}

// policy reads a queue's stored options. The revision is 0 if there is no record.
func (s *store) policy(ctx context.Context, queue string) (d policyDoc, revision uint64, err error) {
	key, err := keyOfPolicy(queue)
	if err != nil {
		return d, 0, err
	}
	entry, err := s.kv.Get(ctx, key)
	if errors.Is(err, jetstream.ErrKeyNotFound) {
		return d, 0, nil
	}
	if err != nil {
		return d, 0, unavailable(err)
	}
	err = kvdoc.Unmarshal(entry.Value(), &d)
	return d, entry.Revision(), err
}

// putPolicy stores a queue's options if the record is still at the given revision. Queues with
// default options have no record, because there may be very many.
func (s *store) putPolicy(ctx context.Context, queue string, d policyDoc, revision uint64) error {
	key, err := keyOfPolicy(queue)
	if err != nil {
		return err
	}
	data, err := kvdoc.Marshal(&d)
	if err != nil {
		return err
	}
	_, err = s.write(ctx, key, data, revision)
	if errors.Is(err, jetstream.ErrKeyExists) || errors.Is(err, jetstream.ErrKeyRevisionMismatch) {
		return errRevisionConflict
	}
	return unavailable(err)
}

func keyOfPolicy(queue string) (string, error) {
	if scope.SubscribedTopic(queue) != "" {
		return topicPolicyKey + encodeQueue(queue), nil
	}
	execution, route, err := scope.ParseScoped(queue)
	return policyKey + execution + "." + route, err
}

func encodeQueue(queue string) string { return base64.RawURLEncoding.EncodeToString([]byte(queue)) }

// reservation reads the id reservation of an observer's queue. The revision is 0 if there is none.
func (s *store) reservation(ctx context.Context, queue string) (d idReservation, revision uint64, err error) {
	entry, err := s.kv.Get(ctx, reservationKey+encodeQueue(queue))
	if errors.Is(err, jetstream.ErrKeyNotFound) {
		return d, 0, nil
	}
	if err != nil {
		return d, 0, unavailable(err)
	}
	err = kvdoc.Unmarshal(entry.Value(), &d)
	return d, entry.Revision(), err
}

// putReservation stores an id reservation. It returns errRevisionConflict if the record is no
// longer at the given revision.
func (s *store) putReservation(ctx context.Context, queue string, d *idReservation, revision uint64) error {
	data, err := kvdoc.Marshal(d)
	if err != nil {
		return err
	}
	_, err = s.write(ctx, reservationKey+encodeQueue(queue), data, revision)
	if errors.Is(err, jetstream.ErrKeyExists) || errors.Is(err, jetstream.ErrKeyRevisionMismatch) {
		return errRevisionConflict
	}
	return unavailable(err)
}

// unavailable converts a bucket error to UNAVAILABLE. It returns nil if err is nil.
func unavailable(err error) error {
	if err == nil {
		return nil
	}
	return protocol.Errorf(protocol.CodeUnavailable, "the registry's bucket is not responding (%v): check that NATS is running with JetStream, and try again", err)
}

// idOf returns the worker id in a bucket key.
func idOf(key string) string { return strings.TrimPrefix(key, workerKey) }
