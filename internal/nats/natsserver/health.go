package natsserver

import (
	"cmp"
	"context"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/waybill-mq/waybill/internal/nats/filestore"
	"github.com/waybill-mq/waybill/internal/nats/node"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// ErrStore is the error with which a single node exits after its server has disabled the store.
var ErrStore = protocol.Errorf(protocol.CodeUnavailable, "NATS disabled its store after a write error; free disk space if the disk is full, then restart (no acknowledged data was lost)")

// health holds the results of monitorHealth.
type health struct {
	hasFailed     atomic.Bool
	checkingSince atomic.Pointer[time.Time] // nil between two checks
}

// monitorHealth waits until ctx ends or a write has failed. The server then keeps running, but JetStream, a stream or a
// Raft group stays disabled until a restart. A cluster node therefore goes on standby, and a single node fails.
func (s *Server) monitorHealth(ctx context.Context, o Options) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(checkInterval):
		case <-s.log.writeFailed:
		}
		s.health.checkingSince.Store(new(time.Now()))
		cause := s.writeError()
		s.health.checkingSince.Store(nil)
		if cause == "" {
			continue
		}
		s.health.hasFailed.Store(true)
		if o.Cluster == nil {
			s.fail(ErrStore)
		} else if s.agent.State() != wire.NodeStopping { // a handover also disables JetStream
			s.supervisor.reportFailure(cmp.Or(s.fault.Load(), spaceFault(s.dir, 0), &wire.NodeFault{Kind: wire.FaultDisk, Detail: "a write to its disk failed (" + cause + ")"}))
		}
		return
	}
}

// writeError describes the error that has disabled a part of the store, or returns "". It also uses the log, because the
// health check omits the streams while the cluster has no leader.
func (s *Server) writeError() string {
	if text := s.log.writeError.Load(); text != nil {
		return *text
	}
	if !s.nats.JetStreamEnabled() {
		return "JetStream is disabled"
	}
	for _, problem := range s.healthProblems() {
		if filestore.IsWriteError(problem) {
			return problem
		}
	}
	return ""
}

// healthProblems returns the problems of the mesh's streams that the server's health check reports, by stream. Those of
// JetStream itself have the key "". It waits for the writes in progress.
func (s *Server) healthProblems() map[string]string {
	problems := map[string]string{}
	for _, p := range s.nats.Healthz(&server.HealthzOptions{Details: true}).Errors {
		if p.Type != server.HealthzErrorConsumer && (p.Stream == "" || filestore.IsMeshStream(p.Stream)) {
			problems[p.Stream] = p.Error
		}
	}
	return problems
}

// isDiskHung reports whether a write has been in progress for node.HangTimeout. A single node does not write while it is
// idle, so it times its health check instead of a write of its own.
func (s *Server) isDiskHung() bool {
	if s.supervisor.prober != nil {
		return s.supervisor.prober.Writing() >= node.HangTimeout
	}
	since := s.health.checkingSince.Load()
	return since != nil && time.Since(*since) >= node.HangTimeout
}

// Watch blocks until the server fails, and returns the cause: ErrStore after a write error, UNSUPPORTED if the mesh's
// format level is raised beyond this version's, or UNAVAILABLE if a cluster node cannot restart. It returns nil when
// stopping is closed.
func (s *Server) Watch(stopping <-chan struct{}) error {
	select {
	case err := <-s.failed:
		return err
	case <-stopping:
		return nil
	}
}

// fail makes Watch return err, unless an earlier failure is pending.
func (s *Server) fail(err error) {
	select {
	case s.failed <- err:
	default:
	}
}
