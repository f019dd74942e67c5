package natsserver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/nats/cluster"
	"github.com/waybill-mq/waybill/internal/nats/filestore"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
)

const (
	// DefaultScrubRate is the default of Options.ScrubRate in bytes per second, which is about 340 GiB a day.
	DefaultScrubRate = 4 << 20
	// checkInterval is the time between two checks of the files, and between two polls of the other nodes.
	checkInterval = time.Second
	// verifyGrace is the time that a verification has to report damage before the node restarts.
	verifyGrace = 3 * time.Second
)

// StoreError reports that the store of a single node is damaged. No file was modified.
type StoreError struct{ filestore.DamageError }

func (e *StoreError) Error() string {
	return fmt.Sprintf("the store is damaged: %s: %s; nothing was changed (restore the data directory from a backup, or start with --accept-loss to drop the unreadable data)", e.File, e.Reason)
}

// openStore verifies the files before the server starts. It returns a *StoreError if they are damaged, unless
// acceptLoss is set.
func (s *Server) openStore(ctx context.Context, acceptLoss bool) error {
	err := s.files.Open(ctx)
	damage, isDamaged := errors.AsType[*filestore.DamageError](err)
	switch {
	case !isDamaged:
		return err
	case !acceptLoss:
		return &StoreError{*damage}
	}
	s.hasAcceptedLoss = true
	s.log.log.Warn("store is damaged; dropping unreadable data because of --accept-loss", "error", err, "backup_dir", s.files.DamagedDir())
	return s.files.AcceptLoss(ctx)
}

// monitorStore checks and scrubs the files until ctx ends.
func (s *Server) monitorStore(ctx context.Context, o Options) {
	for wasFailing := false; ; {
		s.files.Scrub(max(cmp.Or(o.ScrubRate, DefaultScrubRate), 0))
		err := s.checkStore(ctx)
		if err != nil && !wasFailing && ctx.Err() == nil {
			o.Logger.Error("store check failed", "error", err)
		}
		wasFailing = err != nil
		if meta := s.meta(); meta != nil {
			s.names.update(s.dir, meta.Replicas)
		}
		if fault := s.fault.Load(); fault != nil && o.Cluster != nil && !s.hasAcceptedLoss {
			if meshtime.Since(time.Unix(0, s.digestedAt.Load())) < verifyGrace {
				mesh.Sleep(ctx, verifyGrace)
			}
			s.supervisor.reportFailure(fault)
			return
		}
		if !mesh.Sleep(ctx, checkInterval) {
			return
		}
	}
}

// compareAfterCrash compares the node's replicas with the others if it may have lost confirmed writes.
func (s *Server) compareAfterCrash(ctx context.Context) {
	if s.files.WasUnsynced() {
		s.agent.CompareOwn(ctx)
	}
}

// checkStore verifies the files that have changed, and records any damage as the node's fault.
func (s *Server) checkStore(ctx context.Context) error {
	return s.recordDamage(s.files.Check(ctx, func() filestore.State {
		replicas, state := s.inspectStreams()
		s.hasReplicas.Store(areReplicated(replicas))
		s.replication.Store(s.describeReplication(replicas))
		return state
	}))
}

func (s *Server) recordDamage(err error) error {
	if damage, ok := errors.AsType[*filestore.DamageError](err); ok {
		s.fault.CompareAndSwap(nil, damageFault(damage))
	}
	return err
}

func damageFault(damage *filestore.DamageError) *wire.NodeFault {
	return &wire.NodeFault{Kind: wire.FaultDamage, Detail: "its data is damaged (" + damage.Error() + ")"}
}

// lacksSnapshot reports whether a replica is empty, or is still copying the messages that precede its Raft log.
func lacksSnapshot(g *server.RaftzGroup) bool {
	return g.Paused || g.PIndex == 0 || g.Applied+1 < g.WAL.FirstSeq
}

// inspectStreams returns the server's view of the mesh's streams, for the cluster's status and for the check of its files.
func (s *Server) inspectStreams() (map[string]cluster.Replica, filestore.State) {
	replicas, state := map[string]cluster.Replica{}, filestore.State{}
	info, err := s.nats.Jsz(&server.JSzOptions{Account: server.DEFAULT_GLOBAL_ACCOUNT, Streams: true, Config: true, RaftGroups: true})
	if err != nil || len(info.AccountDetails) == 0 {
		return replicas, state
	}
	groups := s.raftGroups()
	for name := range groups {
		g := groups[name]
		state[name] = &filestore.Progress{Last: g.PIndex, Committed: g.Committed, IsCatchingUp: g.CatchingUp || lacksSnapshot(&g)}
	}
	streams := info.AccountDetails[0].Streams
	for i := range streams {
		d := &streams[i]
		if !filestore.IsMeshStream(d.Name) {
			continue
		}
		r := cluster.Replica{Want: d.Config.Replicas, IsLeader: true, IsComplete: true,
			First: d.State.FirstSeq, Last: d.State.LastSeq, Messages: d.State.Msgs, Bytes: d.State.Bytes}
		p := &filestore.Progress{First: r.First, Last: r.Last, Deleted: uint64(d.State.NumDeleted)}
		if g, hasGroup := groups[d.RaftGroup]; hasGroup || r.Want > 1 {
			p.Group, r.Index, r.Committed, r.Applied = cmp.Or(d.RaftGroup, "unassigned"), g.PIndex, g.Committed, g.Applied
			r.IsLeader, r.IsComplete = g.State == server.Leader.String(), g.Leader != "" && !state[d.RaftGroup].IsCatchingUp
		}
		if replicas[d.Name] = r; d.Config.Storage == server.FileStorage {
			state[d.Name] = p
		}
	}
	return replicas, state
}
