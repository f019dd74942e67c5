package natsserver

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
)

const (
	// catchUpInterval is the time between two checks of a node that is not ready.
	catchUpInterval = 250 * time.Millisecond
	// unhealthyGrace is how long one replica of a ready node may be unhealthy. Short copies are normal under load.
	unhealthyGrace = 10 * time.Second

	reasonCatchingUp = "the node's replicas are catching up"
	reasonDisk       = "the node cannot write to its disk"
	reasonIsolated   = "the node cannot reach a majority of the cluster"
)

// UnreadyReason returns "" if the server can store data, and if the replicas of a cluster node count toward the quorum,
// so that another node may be stopped. Otherwise it returns a fixed phrase. It never blocks.
func (s *Server) UnreadyReason() string {
	switch {
	case s.health.hasFailed.Load(), s.isDiskHung():
		return reasonDisk
	case s.IsClustered():
		return s.readiness.unreadyReason()
	default:
		return ""
	}
}

// replicaSource provides the observations on which a node's readiness depends.
type replicaSource interface {
	// reachesMajority reports whether the node and its connected peers are a majority of the cluster.
	reachesMajority() bool
	// checkCurrent returns nil if the node holds a current copy of every replica that it should have.
	checkCurrent(ctx context.Context) error
	// healthProblems returns the problems that the server's health check reports, by stream.
	healthProblems() map[string]string
	// areOthersCurrent reports whether the other nodes hold a current majority of every stream.
	areOthersCurrent(ctx context.Context) bool
}

// readiness tracks whether a cluster node has caught up. Becoming ready needs a leader for each replica. Staying
// ready does not, because an election or an overload affects all nodes at once.
type readiness struct {
	isCurrent, isIsolated atomic.Bool
	unhealthySince        map[string]time.Time // by stream
}

func (r *readiness) unreadyReason() string {
	switch {
	case r.isCurrent.Load():
		return ""
	case r.isIsolated.Load():
		return reasonIsolated
	default:
		return reasonCatchingUp
	}
}

// monitor updates the readiness until ctx ends.
func (r *readiness) monitor(ctx context.Context, node replicaSource, log *slog.Logger) {
	nextLog := time.Now().Add(waitLogInterval)
	for interval := time.Duration(0); mesh.Sleep(ctx, interval); {
		err := r.check(ctx, node)
		r.isCurrent.Store(err == nil)
		if err == nil {
			interval = checkInterval
			continue
		}
		interval, r.unhealthySince = catchUpInterval, nil
		if time.Now().After(nextLog) && ctx.Err() == nil {
			log.Warn("node is not ready", "reason", err)
			nextLog = time.Now().Add(waitLogInterval)
		}
	}
}

func (r *readiness) check(ctx context.Context, node replicaSource) error {
	r.isIsolated.Store(!node.reachesMajority())
	switch {
	case r.isIsolated.Load():
		return errors.New(reasonIsolated)
	case !r.isCurrent.Load():
		return node.checkCurrent(ctx)
	case r.trackProblems(node.healthProblems()) >= unhealthyGrace && node.areOthersCurrent(ctx):
		return errors.New(reasonCatchingUp)
	}
	return nil
}

// trackProblems records the unhealthy streams, and returns the duration of the oldest problem.
func (r *readiness) trackProblems(problems map[string]string) (longest time.Duration) {
	previous := r.unhealthySince
	r.unhealthySince = map[string]time.Time{}
	for stream := range problems {
		since, isKnown := previous[stream]
		if !isKnown {
			since = time.Now()
		}
		r.unhealthySince[stream] = since
		longest = max(longest, time.Since(since))
	}
	return longest
}

// ownReplicas implements replicaSource for a running server.
type ownReplicas struct{ *Server }

func (o ownReplicas) reachesMajority() bool {
	meta := o.meta()
	return meta != nil && o.nats.NumRemotes()+1 >= meta.QuorumNeeded && !o.isolation.isIsolated.Load()
}

func (o ownReplicas) checkCurrent(ctx context.Context) error {
	if err := o.agent.CheckOwn(ctx); err != nil {
		return err
	}
	// Only the server knows the replicas that are assigned to it but not created yet, and its leaders' positions.
	for _, problem := range o.healthProblems() {
		return errors.New(problem)
	}
	return nil
}

func (o ownReplicas) areOthersCurrent(ctx context.Context) bool {
	return o.agent.CheckOthers(ctx) == nil
}

// raftGroups returns the state of the server's Raft groups by name.
func (s *Server) raftGroups() map[string]server.RaftzGroup {
	groups := map[string]server.RaftzGroup{}
	for _, account := range []string{server.DEFAULT_GLOBAL_ACCOUNT, server.DEFAULT_SYSTEM_ACCOUNT} {
		maps.Copy(groups, (*s.nats.Raftz(&server.RaftzOptions{AccountFilter: account}))[account])
	}
	return groups
}
