package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// RestoreOptions configures File.Restore.
type RestoreOptions struct {
	// Replicas is the replica count of the restored mesh. The default is 3 on a cluster, and otherwise 1.
	Replicas int
	// Insecure allows restoring a secured mesh into a NATS server that requires no authentication.
	Insecure bool
	// Resume lets the restored mesh act as soon as it starts. By default it is paused; see package pause.
	Resume   bool
	Progress Progress     // required
	Logger   *slog.Logger // required
}

// Restore restores the backup into the JetStream account of nc, which needs full access, and returns
// the new mesh record. It waits until ctx ends while JetStream has no leader.
//
// It returns CONFLICT if the account holds a mesh, FORBIDDEN if the backup is of a secured mesh but
// NATS requires no authentication, and UNSUPPORTED if NATS is too old or its max_payload too small.
// After any other failure, services refuse to start until a restore has succeeded.
func (f *File) Restore(ctx context.Context, nc *nats.Conn, o RestoreOptions) (*layout.Record, error) {
	secured := natsauth.Required(nc)
	if f.Manifest.Secured && !secured && !o.Insecure {
		return nil, protocol.Errorf(protocol.CodeForbidden, "the backup is of a mesh that requires authentication, but this NATS server accepts anyone: "+
			"start it with the mesh's --config, or accept the risk with --insecure")
	}
	if err := f.Manifest.checkServer(nc.ConnectedServerVersion(), nc.MaxPayload()); err != nil {
		return nil, err
	}
	js, err := jetstream.New(nc)
	if err != nil {
		return nil, err
	}
	r := &restorer{RestoreOptions: o, js: js, secured: secured, manifest: &f.Manifest, users: map[string][]byte{}}
	if err := r.claimTarget(ctx); err != nil {
		return nil, err
	}
	if err := r.run(ctx, f); err != nil {
		return nil, fmt.Errorf("%w\n  the restore is incomplete, and no service will start on its data: run it again", err)
	}
	return r.record, nil
}

// checkServer returns UNSUPPORTED if a NATS server is too old, or if the restored mesh could not move its
// largest messages between shards there. Before 2.15, a server cannot read the uploaded snapshots. Before 2.15.4, a
// stream that is deleted twice in quick succession can keep its messages, as in a repeated restore.
func (m *Manifest) checkServer(version string, maxPayload int64) error {
	var major, minor, patch int
	if _, err := fmt.Sscanf(version, "%d.%d.%d", &major, &minor, &patch); err == nil && slices.Compare([]int{major, minor, patch}, []int{2, 15, 4}) < 0 {
		return protocol.Errorf(protocol.CodeUnsupported, "a restore requires NATS 2.15.4 or later, but the server runs %s, and nothing was changed: upgrade NATS, or restore into `waybill nats` or `waybill up`", version)
	}
	if jslog.MaxFrameSize(maxPayload) < jslog.MaxFrameSize(m.MaxPayload) {
		return protocol.Errorf(protocol.CodeUnsupported, "the NATS server's max_payload is %d bytes, which may be too small for the messages in the backup, and nothing was changed: raise it to %d, as in the original mesh", maxPayload, m.MaxPayload)
	}
	return nil
}

// restorer holds the state of one restore.
type restorer struct {
	RestoreOptions

	js       jetstream.JetStream
	secured  bool // the target requires authentication
	manifest *Manifest
	record   *layout.Record
	users    map[string][]byte // the entries of the users bucket, by key

	stream   string  // the stream whose batches are being read
	upload   *upload // nil unless that stream is being uploaded
	uploaded []string
}

// claimTarget marks the target as being restored, provided that it holds no mesh.
func (r *restorer) claimTarget(ctx context.Context) (err error) {
	r.record, err = layout.Open(ctx, r.js, layout.Options{Replicas: r.Replicas, DuringRestore: true, Logger: r.Logger})
	if err != nil {
		return err
	}
	if !r.record.Restoring {
		// A secured NATS server creates the shared stores at its start, to hold its initial users.
		registry, err := jswait.LeaderInfo(ctx, r.js.Conn(), "KV_"+layout.RegistryBucket)
		if err != nil {
			return err
		}
		if r.record.IsPopulated() || registry.State.Msgs > 0 {
			return protocol.Errorf(protocol.CodeConflict, "the target already holds a mesh, and nothing was changed: "+
				"restore into an empty data directory, or into NATS servers on which no Waybill service has run")
		}
	}
	r.record.Restoring = true
	return layout.Write(ctx, r.js, r.record)
}

// catchupDelay is the time after an upload until the stream's leader reports its replicas' lag reliably.
// nats-server 2.15 tells the replicas to copy the stream before the leader subscribes to their requests. A
// replica repeats a lost request after 5 s. Until then it is reported as current, although it has no
// messages and cannot replace the leader.
const catchupDelay = 7 * time.Second

func (r *restorer) run(ctx context.Context, f *File) error {
	if err := r.replaceRecord(ctx); err != nil {
		return err
	}
	err := f.eachBatch(ctx, r.Progress, func(stream string, batch []jslog.Message) error { return r.addBatch(ctx, stream, batch) })
	if err == nil {
		err = r.finishUpload()
	}
	if err != nil {
		if r.upload != nil {
			r.upload.abort()
		}
		return err
	}
	if r.record.Replicas > 1 && !mesh.Sleep(ctx, catchupDelay) {
		return ctx.Err()
	}
	for _, store := range r.record.Stores() {
		if err := r.completeStore(ctx, &store); err != nil {
			return fmt.Errorf("failed to restore stream %s: %w", store.Name, err)
		}
		for _, shard := range store.Shards {
			_, err := jswait.Ensure(ctx, r.Logger, func(ctx context.Context) (none struct{}, err error) {
				return none, ledger.RenewSecret(ctx, r.js.Conn(), store.Name, shard)
			})
			if err != nil {
				return fmt.Errorf("failed to renew the secret of shard %s: %w", shard, err)
			}
		}
		r.record.Created = append(r.record.Created, store.Name)
	}
	// Any client could have added users to a mesh without authentication.
	if r.manifest.Secured || !r.secured {
		if err := users.Restore(ctx, r.js, r.users); err != nil {
			return err
		}
	}
	r.record.Restoring = false
	return layout.Write(ctx, r.js, r.record)
}

// isReplaced reports whether a restore deletes and recreates a store. The users bucket stays, because
// it authenticates the connection of the restore.
func isReplaced(s *layout.Store) bool { return isCopied(s) && s.Name != usersStream }

const usersStream = "KV_" + layout.UsersBucket

// replaceRecord deletes the streams of the target's record, which are empty or left over from an
// interrupted restore, and then records the backup's format level and shard counts, and the pause.
func (r *restorer) replaceRecord(ctx context.Context) error {
	for _, store := range r.record.Stores() {
		if !isReplaced(&store) {
			continue
		}
		if err := r.js.DeleteStream(ctx, store.Name); err != nil && !errors.Is(err, jetstream.ErrStreamNotFound) {
			return fmt.Errorf("failed to delete stream %s: %w", store.Name, err)
		}
	}
	r.record.ID, r.record.Services, r.record.Created = r.manifest.Mesh.ID, map[string]layout.Service{}, nil
	r.record.Level, r.record.Finalizing = r.manifest.Mesh.Level, 0
	r.record.SetPaused(!r.Resume)
	for name, s := range r.manifest.Mesh.Services {
		r.record.Services[name] = layout.Service{Shards: s.Shards, History: s.History} // on disk, even if the original was in memory
	}
	return layout.Write(ctx, r.js, r.record)
}

// describe returns the target's store with the given name, and its last sequence in the backup.
func (r *restorer) describe(name string) (store layout.Store, last uint64) {
	for _, s := range r.record.Stores() {
		if s.Name == name {
			store = s
		}
	}
	for _, s := range r.manifest.Streams {
		if s.Name == name {
			store.Config.MaxAge, last = layout.AuditMaxAge(layout.AuditRetention(s.MaxAge)), s.Last
		}
	}
	return store, last
}

func (r *restorer) addBatch(ctx context.Context, stream string, batch []jslog.Message) error {
	if stream == usersStream {
		for _, m := range batch {
			r.users[strings.TrimPrefix(m.Subject, "$KV."+layout.UsersBucket+".")] = m.Data
		}
		return nil
	}
	if stream != r.stream && len(batch) > 0 {
		if err := r.finishUpload(); err != nil {
			return err
		}
		r.stream = stream
		store, last := r.describe(stream)
		if last < batch[0].Seq {
			return nil
		}
		err := store.CreateWith(ctx, r.js, func(config jetstream.StreamConfig) (err error) {
			r.upload, err = startUpload(ctx, r.js.Conn(), config, batch[0].Seq, last)
			return err
		})
		if err != nil {
			return r.uploadError(err)
		}
	}
	if r.upload == nil {
		return nil
	}
	return r.uploadError(r.upload.add(batch))
}

func (r *restorer) finishUpload() error {
	if r.upload == nil {
		return nil
	}
	if err := r.upload.finish(); err != nil {
		return r.uploadError(err)
	}
	r.upload, r.uploaded = nil, append(r.uploaded, r.stream)
	return nil
}

func (r *restorer) uploadError(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("failed to restore stream %s: %w", r.stream, err)
}

// completeStore creates a store for which the backup has no messages, and waits until every replica
// of the store is up to date.
func (r *restorer) completeStore(ctx context.Context, s *layout.Store) error {
	store, _ := r.describe(s.Name)
	_, err := jswait.Ensure(ctx, r.Logger, func(ctx context.Context) (*jetstream.StreamInfo, error) {
		if isReplaced(s) && !slices.Contains(r.uploaded, s.Name) {
			if _, err := store.Create(ctx, r.js); err != nil {
				return nil, err
			}
		}
		info, err := jswait.LeaderInfo(ctx, r.js.Conn(), s.Name)
		if err != nil {
			return nil, err
		}
		replicas := cmp.Or(info.Cluster, &jetstream.ClusterInfo{}).Replicas
		if len(replicas)+1 < r.record.Replicas || slices.ContainsFunc(replicas, func(p *jetstream.PeerInfo) bool { return !p.Current || p.Lag > 0 }) {
			return nil, fmt.Errorf("a replica of stream %s is not up to date yet: %w", s.Name, nats.ErrTimeout)
		}
		return info, nil
	})
	return err
}

// awaitInterval is the time between the checks of Await.
const awaitInterval = 250 * time.Millisecond

// Await returns once a restore into the JetStream account has finished, or with ctx's error.
func Await(ctx context.Context, js jetstream.JetStream) error {
	for mesh.Sleep(ctx, awaitInterval) {
		if r, err := layout.Read(ctx, js.Conn()); err == nil && r.IsPopulated() {
			return nil
		}
	}
	return fmt.Errorf("waiting for waybill restore: %w", ctx.Err())
}
