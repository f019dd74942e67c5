package natsserver

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/speed"
	"github.com/waybill-mq/waybill/internal/wire"
)

const (
	// speedProbeFile, in the store directory, is written to measure the disk.
	speedProbeFile = "speed-probe"
	// backoffFile, in the store directory, holds the speed.Backoff of a node that has been slow.
	backoffFile = "standby-backoff.json"
	// loadTestInterval is the time between two load tests of a slow node on standby.
	loadTestInterval = 10 * time.Second
	// noticeDelay lets the server forward the announcement of standby before the process restarts.
	noticeDelay = 200 * time.Millisecond
)

// newSpeedMonitor returns the monitor of a cluster node whose connections are open.
func (s *Server) newSpeedMonitor(o Options) (*speed.Monitor, error) {
	return speed.NewMonitor(speed.Options{
		Name: s.name, Node: member{s}, Conn: s.conn, System: s.system, Logger: o.Logger,
		File: filepath.Join(s.dir, speedProbeFile), IsSynced: o.SyncInterval == 0,
	})
}

// monitorSpeed compares the node with its peers until ctx ends, and enters standby if they find it slow.
func (s *Server) monitorSpeed(ctx context.Context, o Options) {
	s.speed.Run(ctx, func(fault *wire.NodeFault) {
		if s.agent.State() == wire.NodeStopping {
			return
		}
		// A slow node takes long to restart, and its instances may have long leases. The standby server repeats this.
		s.announceStandby(o)
		mesh.Sleep(ctx, noticeDelay)
		if data, err := json.Marshal(readBackoff(s.dir).Next(time.Now())); err == nil {
			_ = os.WriteFile(filepath.Join(s.dir, backoffFile), data, 0o600) // without it, only the load test delays the return
		}
		s.enterStandby(o, fault)
	})
}

// announceStandby lets other instances take over the leases of this process without waiting for their extensions.
func (s *Server) announceStandby(o Options) {
	if o.RunsServices {
		_ = s.conn.Publish(wire.SubjectStandby, []byte(s.name)) // repeated every second
	}
}

// slowFault returns the fault of a slow node that is still running, or nil.
func (s *Server) slowFault() *wire.NodeFault {
	if s.speed == nil {
		return nil
	}
	return s.speed.Fault()
}

// readBackoff returns the zero value if the file is missing or incomplete.
func readBackoff(dir string) (b speed.Backoff) {
	if data, err := os.ReadFile(filepath.Join(dir, backoffFile)); err != nil || json.Unmarshal(data, &b) != nil {
		return speed.Backoff{}
	}
	return b
}

// awaitSpeed sets sb.isFast when the node's backoff has ended and it has passed a load test.
func (sb *standby) awaitSpeed(ctx context.Context, monitor *speed.Monitor) {
	for wait := readBackoff(sb.dir).Remaining(time.Now()); mesh.Sleep(ctx, wait); wait = loadTestInterval {
		if monitor.HasRecovered(ctx) {
			sb.isFast.Store(true)
			return
		}
		sb.log.log.Warn("node is still too slow to leave standby")
	}
}

func (m member) ReceivedBytes() map[string]int64 {
	received := map[string]int64{}
	if routes, err := m.nats.Routez(nil); err == nil {
		for _, route := range routes.Routes {
			received[route.RemoteName] += route.InBytes
		}
	}
	return received
}

// CanReplace does not require ready services, leaders, or a current Raft log where peer leads, because a slow peer can
// prevent them.
func (m member) CanReplace(peer string) (members int, ok bool) {
	meta := m.meta()
	if meta == nil || m.agent.State() == wire.NodeStopping || !m.isReplicated() {
		return 0, false
	}
	if fault, _ := m.Condition(); fault.Impairs() {
		return 0, false
	}
	others := m.ReceivedBytes()
	delete(others, peer)
	if len(others)+2 < meta.Size { // the missing member may have made its promise before it failed
		return 0, false
	}
	groups := (*m.nats.Raftz(&server.RaftzOptions{AccountFilter: server.DEFAULT_GLOBAL_ACCOUNT}))[server.DEFAULT_GLOBAL_ACCOUNT]
	for name := range groups {
		if g := groups[name]; lacksSnapshot(&g) || g.CatchingUp && g.Peers[g.Leader].Name != peer {
			return 0, false
		}
	}
	return meta.Size, true
}
