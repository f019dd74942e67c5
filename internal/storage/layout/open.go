package layout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"sync"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Options configures Open.
type Options struct {
	// Replicas is the replica count of a new mesh; see New. If it is not 0, an existing mesh must
	// have the same count.
	Replicas int
	// Service, if set, is a service whose streams are opened too: router, retry or dlq.
	Service string
	// Shards is the shard count that Service gets at its first start. If it is not 0, later starts must have the
	// same count.
	Shards int
	// DefaultShards replaces a Shards of 0 at the first start. The default is 16 for the router and 4 for other services.
	DefaultShards int
	// Memory selects memory storage for the streams of Service if none of them exists.
	Memory bool
	// AcceptLoss recreates a store that has been lost, as an empty one.
	AcceptLoss bool
	// DuringRestore returns the record of a mesh whose restore has not finished, instead of CONFLICT.
	// Only MeshBucket and UsersBucket exist for certain then.
	DuringRestore bool
	Logger        *slog.Logger // nil discards logs
}

// Open returns the mesh's record once the shared stores and the streams of o.Service exist, have a
// leader and match the record. It creates the record and the stores of a new mesh. Any number of
// instances may call it concurrently.
//
// Open waits until ctx ends while JetStream has no leader or quorum. It returns INVALID_ARGS for a
// count that is out of range, UNSUPPORTED for data at a format level that this build does not support,
// and CONFLICT if o or a store contradicts the record or if a store has been lost.
func Open(ctx context.Context, js jetstream.JetStream, o Options) (*Record, error) {
	if err := cmp.Or(CheckReplicas(o.Replicas), CheckShards(o.Shards)); err != nil {
		return nil, err
	}
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	op := opener{Options: o, js: js}
	return jswait.Ensure(ctx, o.Logger, func(ctx context.Context) (*Record, error) {
		for {
			if r, err := op.open(ctx); !errors.Is(err, errChanged) {
				return r, err
			}
		}
	})
}

// OpenBucket returns one of the mesh's KV buckets. It creates a new mesh, waits and fails like Open.
// log may be nil.
func OpenBucket(ctx context.Context, js jetstream.JetStream, name string, log *slog.Logger) (jetstream.KeyValue, error) {
	if _, err := Open(ctx, js, Options{DuringRestore: name == UsersBucket, Logger: log}); err != nil {
		return nil, err
	}
	kv, err := jswait.Ensure(ctx, log, func(ctx context.Context) (jetstream.KeyValue, error) { return js.KeyValue(ctx, name) })
	if err != nil {
		return nil, err
	}
	return jswait.LeaderKV{KeyValue: kv, Conn: js.Conn()}, nil
}

type opener struct {
	Options
	js jetstream.JetStream
}

// open makes one attempt. It records a setting before it creates the stores that depend on it, and
// records a store as created afterward, so any instance can complete an interrupted attempt.
func (o *opener) open(ctx context.Context) (*Record, error) {
	r, err := Read(ctx, o.js.Conn())
	if protocol.CodeOf(err) == protocol.CodeNotFound {
		r, err = o.createRecord(ctx)
	}
	if err != nil {
		return nil, err
	}
	if err := format.Current().Check("the mesh", r.Level); err != nil {
		return nil, err
	}
	if err := r.checkDeployment(o.js.Conn(), o.Replicas); err != nil {
		return nil, err
	}
	if r.Restoring && o.DuringRestore {
		return r, nil
	}
	if r.Restoring {
		return nil, protocol.Errorf(protocol.CodeConflict, "the restore of this mesh has not finished: wait for `waybill restore`, or run it again if it has failed "+
			"(`waybill up --await-restore` keeps NATS running for it)")
	}
	existing, err := r.ExistingStreams(ctx, o.js)
	if err != nil {
		return nil, err
	}
	stores := r.sharedStores()
	if o.Service != "" {
		if err := o.recordService(ctx, r, existing); err != nil {
			return nil, err
		}
		stores = append(stores, r.ledgerStores(o.Service)...)
	}
	if o.Service == routerService {
		stores = append(stores, r.historyStores()...)
	}
	if err := o.openStores(ctx, r, stores, existing); err != nil {
		return nil, err
	}
	known := len(r.Created)
	for i := range stores {
		if !slices.Contains(r.Created, stores[i].Name) {
			r.Created = append(r.Created, stores[i].Name)
		}
	}
	if len(r.Created) == known {
		return r, nil
	}
	return r, Write(ctx, o.js, r)
}

// createRecord stores the record of a new mesh, or replaces a lost record if the loss is accepted.
func (o *opener) createRecord(ctx context.Context) (*Record, error) {
	existing, err := StreamNames(ctx, o.js)
	if err != nil {
		return nil, err
	}
	// Stores are created after the record. If it is still missing now, the listed ones have lost it.
	if r, err := Read(ctx, o.js.Conn()); protocol.CodeOf(err) != protocol.CodeNotFound {
		return r, err
	}
	r, err := New(o.js.Conn(), o.Replicas)
	if err != nil {
		return nil, err
	}
	if r.Cluster != "" && len(existing) == 0 {
		if err := checkNoOrphans(ctx, o.js); err != nil {
			return nil, err
		}
	}
	if err := o.adoptStreams(ctx, r, existing); err != nil {
		return nil, err
	}
	store := r.recordStore()
	info, err := o.openStore(ctx, &store, slices.Contains(existing, store.Name))
	if err != nil {
		return nil, err
	}
	r.Replicas = info.Config.Replicas // the instance that created the bucket has decided
	return r, Write(ctx, o.js, r)
}

// checkNoOrphans returns CONFLICT if the account uses storage although the cluster knows none of its
// streams. That happens when a single server is restarted as a cluster node. New streams of the same
// names would then start with the old data on that server only.
func checkNoOrphans(ctx context.Context, js jetstream.JetStream) error {
	account, err := js.AccountInfo(ctx)
	if err != nil {
		return fmt.Errorf("failed to read the account's storage: %w", err)
	}
	if account.Streams > 0 || account.Store == 0 {
		return nil
	}
	return protocol.Errorf(protocol.CodeConflict, "the NATS cluster has no streams but stores %d bytes, probably because a single server was turned into a cluster node, and NATS deletes such data after 30 s: "+
		"restart that server on its own now, run `waybill backup`, then `waybill restore` into an empty cluster", account.Store)
}

// adoptStreams handles streams that exist without a record. It refuses them unless the loss of the
// record is accepted, in which case it copies their settings into r.
func (o *opener) adoptStreams(ctx context.Context, r *Record, existing []string) error {
	for _, service := range ShardedServices() {
		i := slices.IndexFunc(shardmap.Streams(service, MaxShards), func(name string) bool { return slices.Contains(existing, name) })
		if i < 0 {
			continue
		}
		name := shardmap.StreamName(service, i)
		stream, err := o.js.Stream(ctx, name)
		if err != nil {
			return err
		}
		config := stream.CachedInfo().Config
		shards, err := strconv.Atoi(config.Metadata[metaShards])
		if err != nil || shards < 1 || shards > MaxShards {
			return protocol.Errorf(protocol.CodeConflict, "stream %s was not created by Waybill: its metadata %s is %q, want a number of shards", name, metaShards, config.Metadata[metaShards])
		}
		if !o.AcceptLoss {
			return protocol.Errorf(protocol.CodeConflict, "stream %s exists, but the mesh record in the bucket %s is missing: "+
				"restore a backup, or start with --accept-loss to rebuild the record from the streams", name, MeshBucket)
		}
		o.Logger.Warn("rebuilding the lost mesh record because the loss was accepted", "stream", name, "shards", shards, "replicas", config.Replicas)
		r.Level = format.Oldest // the lost level is unknown, and a rebuild must not finalize an upgrade
		r.Replicas, r.Services[service] = config.Replicas, Service{
			Shards: shards, Memory: config.Storage == jetstream.MemoryStorage, History: service == routerService && slices.Contains(existing, HistoryStream),
		}
	}
	return nil
}

// recordService adds the service to r at its first start, and otherwise compares the options with r.
func (o *opener) recordService(ctx context.Context, r *Record, existing []string) error {
	s, known := r.Services[o.Service]
	streams := shardmap.Streams(o.Service, s.Shards)
	if s.History {
		streams = append(streams, HistoryStream)
	}
	switch {
	case !known && o.Service == routerService:
		s = Service{Shards: cmp.Or(o.Shards, o.DefaultShards, routerShards), Memory: o.Memory}
	case !known:
		s = Service{Shards: cmp.Or(o.Shards, o.DefaultShards, otherShards), Memory: o.Memory}
	case o.Shards != 0 && o.Shards != s.Shards:
		return protocol.Errorf(protocol.CodeConflict, "the shard count is %d, but the %s service of this mesh was created with %d: omit --shards; to change the number of router shards, run `waybill backup`, then `waybill restore --shards N`",
			o.Shards, o.Service, s.Shards)
	case o.Memory == s.Memory:
		return nil
	case s.Memory && !slices.ContainsFunc(streams, func(name string) bool { return slices.Contains(existing, name) }):
		s.Memory, s.History = false, false // the memory streams ended with NATS, so their storage can be chosen again
		r.Created = slices.DeleteFunc(r.Created, func(name string) bool { return slices.Contains(streams, name) })
	default:
		o.Logger.Warn("ignoring configured storage type; it was fixed when the streams were created", "in_memory", s.Memory, "configured", o.Memory)
		return nil
	}
	r.Services[o.Service] = s
	return Write(ctx, o.js, r)
}

// openStores creates the missing stores and checks all of them, concurrently. It creates nothing if
// a store has been lost and the loss is not accepted.
func (o *opener) openStores(ctx context.Context, r *Record, stores []Store, existing []string) error {
	for i := range stores {
		s := &stores[i]
		durable := s.Kind != KindLeases && s.Config.Storage == jetstream.FileStorage
		if !durable || slices.Contains(existing, s.Name) || !slices.Contains(r.Created, s.Name) {
			continue
		}
		if !o.AcceptLoss {
			return protocol.Errorf(protocol.CodeConflict, "stream %s of this mesh is missing, so its data is lost: restore a backup, or start with --accept-loss to continue without it", s.Name)
		}
		o.Logger.Warn("recreating a lost stream because the loss was accepted", "stream", s.Name)
	}
	errs := make([]error, len(stores))
	var tasks sync.WaitGroup
	for i := range stores {
		tasks.Go(func() {
			info, err := o.openStore(ctx, &stores[i], slices.Contains(existing, stores[i].Name))
			if err == nil {
				err = stores[i].check(&info.Config)
			}
			errs[i] = err
		})
	}
	tasks.Wait()
	return cmp.Or(errs...)
}

// openStore returns the state of a store according to its leader, after creating it unless it exists.
func (o *opener) openStore(ctx context.Context, s *Store, exists bool) (*jetstream.StreamInfo, error) {
	if !exists {
		if _, err := s.Create(ctx, o.js); err != nil && !errors.Is(err, jetstream.ErrStreamNameAlreadyInUse) {
			return nil, fmt.Errorf("failed to create stream %s with %d replicas: %w", s.Name, s.Config.Replicas, err)
		}
	}
	return jswait.LeaderInfo(ctx, o.js.Conn(), s.Name)
}

// ExistingStreams returns the names of the account's streams. A stream that is in r.Created but not in
// the result is lost.
//
// The JetStream leader's list can omit a stream that another server has just created, so ExistingStreams
// requests each unlisted stream of r.Created by name.
func (r *Record) ExistingStreams(ctx context.Context, js jetstream.JetStream) ([]string, error) {
	names, err := StreamNames(ctx, js)
	if err != nil {
		return nil, err
	}
	for _, name := range r.Created {
		if slices.Contains(names, name) {
			continue
		}
		if _, err := jswait.LeaderInfo(ctx, js.Conn(), name); err == nil {
			names = append(names, name)
		} else if !errors.Is(err, jetstream.ErrStreamNotFound) {
			return nil, err
		}
	}
	return names, nil
}

// StreamNames lists the account's streams. Unlike a request for one stream, which a replica that is
// still recovering may answer with "not found", the list comes from the JetStream leader.
func StreamNames(ctx context.Context, js jetstream.JetStream) ([]string, error) {
	var names []string
	list := js.StreamNames(ctx)
	for name := range list.Name() {
		names = append(names, name)
	}
	if err := list.Err(); err != nil {
		return nil, fmt.Errorf("failed to list the streams: %w", err)
	}
	return names, nil
}
