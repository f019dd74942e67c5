package natsserver

import (
	"time"

	"github.com/waybill-mq/waybill/internal/nats/timesync"
	"github.com/waybill-mq/waybill/internal/wire"
)

// maxUncheckedDowntime is the apparent downtime from which a node compares its clock before it starts JetStream.
// JetStream applies the max_age of every stream as soon as it starts, and by the system clock.
const maxUncheckedDowntime = 24 * time.Hour

// startClock starts comparing the system clock of a cluster node with those of its peers.
func (s *Server) startClock(o Options) (err error) {
	if o.Cluster == nil {
		return nil
	}
	s.clock, err = timesync.Start(s.conn, timesync.Options{Name: s.name, Logger: o.Logger, Group: func() timesync.Group {
		return timesync.Group{Members: max(int(s.members.Load()), MinClusterSize), Connected: s.nats.NumRemotes() + 1}
	}})
	return err
}

// clockFault returns a fault while the system clock of a cluster node disagrees with the mesh time.
func (s *Server) clockFault() *wire.NodeFault {
	if s.clock == nil {
		return nil
	}
	if problem := s.clock.Problem(); problem != "" {
		return &wire.NodeFault{Kind: wire.FaultClock, Detail: problem}
	}
	return nil
}

// downtimeFault returns a fault if the system time is far from that of the store's last write.
func (s *Server) downtimeFault() *wire.NodeFault {
	if at := s.files.WrittenAt(); at.IsZero() || time.Since(at).Abs() < maxUncheckedDowntime {
		return nil
	}
	return &wire.NodeFault{Kind: wire.FaultClock, Detail: "its clock is more than a day from its last write, and must be compared with those of the other nodes"}
}
