package natsserver

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/filestore"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/subjectguard"
)

// intervalSyncSubject is the subject in the system account to which a cluster node subscribes if it
// syncs at an interval. Nothing is published to it. NATS propagates subscriptions to all connected
// nodes and drops those of a lost node, so a node knows its peers' sync modes without a request.
const intervalSyncSubject = "waybill.sync.interval"

// Space returns the disk space and the sync mode of the store. A cluster node reports fsync only if
// all connected nodes sync every write. Where the operating system does not report disk space, the
// disk counts as unlimited.
func (s *Server) Space() (wire.DiskSpace, error) {
	space, err := s.ownSpace()
	if c := s.capacity.Load(); c != nil {
		space.Capacity, space.CapacityNode = c.Bytes, c.Node
	}
	return space, err
}

func (m member) Capacity() int64 {
	space, err := m.ownSpace()
	if err != nil {
		return 0
	}
	return max(1, jslog.Capacity(space))
}

// ownSpace is like Space, without the capacity of the cluster.
func (s *Server) ownSpace() (wire.DiskSpace, error) {
	free, total, err := diskSpace(s.dir)
	if errors.Is(err, errors.ErrUnsupported) {
		free, total, err = unlimitedSpace, unlimitedSpace, nil
	}
	space := wire.DiskSpace{Free: free, Total: total, Sync: protocol.DurabilityInterval}
	if info, err := s.nats.Jsz(nil); err == nil {
		space.Used = int64(info.Store) // the account's usage would include the replicas on other nodes
	}
	if c := s.nats.JetStreamConfig(); c != nil && c.SyncAlways && !s.nats.SystemAccount().SubscriptionInterest(intervalSyncSubject) {
		space.Sync = protocol.DurabilityFsync
	}
	return space, err
}

// announceSync lets the other nodes of the cluster detect that this node syncs at an interval, if it
// does.
func (s *Server) announceSync(o Options) error {
	if o.SyncInterval == 0 {
		return nil
	}
	_, err := s.system.SubscribeSync(intervalSyncSubject)
	return errors.Join(err, s.system.FlushTimeout(time.Minute))
}

// minProbeSpace is the free disk space, in bytes, below which ProbeStore fails.
const minProbeSpace = 1 << 20

// ProbeStore reports whether the server could store a message now, without writing to the disk. If the
// server syncs every write, ProbeStore syncs the unchanged lock file, which waits for the disk as a
// write would. It returns false when ctx ends.
func (s *Server) ProbeStore(ctx context.Context) bool {
	return awaitDisk(ctx, func() error {
		space, err := s.Space()
		if err == nil && space.Sync == protocol.DurabilityFsync {
			err = filestore.SyncPaths(filepath.Join(s.dir, "lock"))
		}
		if space.Free < minProbeSpace || s.health.hasFailed.Load() {
			return ErrStore
		}
		return err
	}) == nil
}

// awaitDisk returns the result of f, or ctx's error if ctx ends first. It then abandons f, because a system call on a
// hung disk cannot be interrupted.
func awaitDisk(ctx context.Context, f func() error) error {
	result := make(chan error, 1)
	go func() { result <- f() }()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// HoldBlocks calls filestore.HoldBlocks for a stream that is about to be purged.
func (s *Server) HoldBlocks(stream string) (release func()) {
	return filestore.HoldBlocks(s.dir, stream)
}

// unlimitedSpace exceeds the size of any disk.
const unlimitedSpace = 1 << 60

// serveSpace replies to wire.SubjectSpace until the server stops.
func (s *Server) serveSpace() (err error) {
	s.conn, err = s.connect(s.OwnOptions()...)
	if err != nil {
		return err
	}
	_, err = s.conn.Subscribe(wire.SubjectSpace, subjectguard.Requests(s.log.log, func(m *nats.Msg) {
		space, err := s.Space()
		reply, errMarshal := json.Marshal(space)
		if err := cmp.Or(err, errMarshal); err != nil {
			reply = protocol.MarshalErrorBody(protocol.Errorf(protocol.CodeUnsupported, "failed to read disk space: %v", err))
		}
		_ = m.Respond(reply) // the requester retries
	}))
	return errors.Join(err, s.conn.FlushTimeout(time.Minute))
}

// spaceFault returns a fault unless the disk of dir has room for publishes after extra more bytes are stored.
func spaceFault(dir string, extra int64) *wire.NodeFault {
	free, total, err := diskSpace(dir)
	headroom := jslog.Headroom(wire.DiskSpace{Free: free, Total: total}) - extra
	if err != nil || headroom > 0 {
		return nil
	}
	return &wire.NodeFault{Kind: wire.FaultSpace, Detail: fmt.Sprintf("its disk has %d MiB free and needs more than %d MiB", free>>20, (free-headroom)>>20)}
}
