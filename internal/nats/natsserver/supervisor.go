package natsserver

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/node"
	"github.com/waybill-mq/waybill/internal/nats/probe"
	"github.com/waybill-mq/waybill/internal/wire"
)

// probeFile, in the store directory, is written to measure the disk.
const probeFile = "speed-probe"

// supervisor passes the observations of a cluster node to node.Step. Other goroutines only report what they observe.
// It never waits for the disk, or for a lock that a hung write can hold.
type supervisor struct {
	prober *probe.Prober
	routes func() map[string]int64
	log    *slog.Logger
	state  node.State
	report *node.Report // nil before the first decision
	load   int

	problem   atomic.Pointer[wire.NodeFault] // of the last decision
	failure   atomic.Pointer[wire.NodeFault]
	failed    context.Context // ends when failure is set
	setFailed context.CancelFunc
}

// start begins to reply to the other nodes on the open connections of s.
func (v *supervisor) start(s *Server, o Options, state node.State) (err error) {
	v.routes, v.log, v.state = s.workingRoutes, o.Logger, state
	v.failed, v.setFailed = context.WithCancel(context.Background())
	v.prober, err = probe.New(probe.Options{
		Name: s.name, Conn: s.conn, System: s.system, ReceivedBytes: s.workingRoutes,
		File: filepath.Join(s.dir, probeFile), IsSynced: o.SyncInterval == 0,
	})
	return err
}

// reportFailure records that a node in service can no longer store data, and ends the round in progress.
func (v *supervisor) reportFailure(fault *wire.NodeFault) {
	v.failure.CompareAndSwap(nil, fault)
	v.setFailed()
}

// decide runs one round, and then calls observe for the node's condition. The action is node.Remain if ctx has ended.
func (v *supervisor) decide(ctx context.Context, observe func() node.Condition) node.Decision {
	round, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(v.failed, cancel)()
	o := node.Observation{Measurements: v.prober.Round(round, v.report, v.load)}
	if ctx.Err() != nil {
		return node.Decision{}
	}
	if o.Condition = observe(); o.Failure == nil {
		o.Connected = slices.Collect(maps.Keys(v.routes()))
	}
	var d node.Decision
	v.state, d = node.Step(v.state, &o, time.Now())
	for name, reason := range d.Report.Votes {
		if reason != "" && (v.report == nil || v.report.Votes[name] == "") {
			v.log.Warn("another node is slow", "node", name, "reason", reason)
		}
	}
	if d.HasFailedTest {
		v.log.Warn("node failed its load test and stays on standby")
	}
	v.report, v.load = &d.Report, d.Load
	v.problem.Store(d.Problem)
	return d
}

// supervise runs the rounds of a node in service until ctx ends. It is the only caller of enterStandby.
func (s *Server) supervise(ctx context.Context, o Options) {
	observe := func() node.Condition {
		return node.Condition{
			State: s.agent.State(), Replication: *cmp.Or(s.replication.Load(), new(node.Replication)),
			Failure: s.supervisor.failure.Load(), Fault: spaceFault(s.dir, 0), IsDamaged: s.fault.Load() != nil,
		}
	}
	for ctx.Err() == nil {
		if d := s.supervisor.decide(ctx, observe); d.Action == node.Leave {
			s.enterStandby(o, d.Note)
			return
		}
	}
}

// monitorPeers polls the other nodes for the cluster's capacity until ctx ends.
func (s *Server) monitorPeers(ctx context.Context) {
	for mesh.Sleep(ctx, checkInterval) {
		s.agent.Poll(ctx)
		s.capacity.Store(new(s.agent.Capacity(s.hasReplicas.Load())))
	}
}
