package natsserver

import (
	"path/filepath"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/waybill-mq/waybill/internal/nats/speed"
	"github.com/waybill-mq/waybill/internal/wire"
)

// speedProbeFile, in the store directory, is written to measure the disk.
const speedProbeFile = "speed-probe"

// newSpeedMonitor returns the monitor of a cluster node whose connections are open.
func (s *Server) newSpeedMonitor(o Options) (*speed.Monitor, error) {
	return speed.NewMonitor(speed.Options{
		Name: s.name, Node: member{s}, Conn: s.conn, System: s.system, Logger: o.Logger,
		File: filepath.Join(s.dir, speedProbeFile), IsSynced: o.SyncInterval == 0,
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

func (m member) IsStopping() bool { return m.agent.State() == wire.NodeStopping }

func (m member) ReceivedBytes() map[string]int64 {
	received := map[string]int64{}
	if routes, err := m.nats.Routez(nil); err == nil {
		for _, route := range routes.Routes {
			received[route.RemoteName] += route.InBytes
		}
	}
	return received
}

// CanReplace does not require ready services, leaders, or a current replica where peer leads, because a slow peer can
// prevent them. The vote of an empty replica does not count.
func (m member) CanReplace(peer string) (members int, ok bool) {
	meta := m.meta()
	if meta == nil || m.IsStopping() || !m.isReplicated() {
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
		if g := groups[name]; g.PIndex == 0 || (g.CatchingUp || lacksSnapshot(&g)) && g.Leader != "" && g.Peers[g.Leader].Name != peer {
			return 0, false
		}
	}
	return meta.Size, true
}
