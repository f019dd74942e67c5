package natsserver

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/nats/cluster"
	"github.com/waybill-mq/waybill/internal/wire"
)

const (
	// In a planned stop, a node waits 1 s for its Raft leaders to move and then notifies its clients. It
	// begins to disconnect the remaining clients after lameDuckGrace, and finishes by lameDuckDuration.
	lameDuckGrace    = 250 * time.Millisecond
	lameDuckDuration = 500 * time.Millisecond
)

// startAgent starts reporting this server to `waybill cluster status`.
func (s *Server) startAgent(o Options, state wire.NodeState) (err error) {
	node := wire.ClusterNode{Name: s.name, State: state, Address: s.URL(), NATSVersion: server.VERSION, Version: o.Version}
	if o.Cluster != nil && o.Cluster.ClientAdvertise != "" {
		node.Address = "nats://" + o.Cluster.ClientAdvertise
		if s.tls != nil {
			node.Address = "tls://" + o.Cluster.ClientAdvertise
		}
	}
	if err := s.startClock(o); err != nil {
		return err
	}
	node.RepairedAt = s.files.SetAsideAt()
	s.agent, err = cluster.StartAgent(s.conn, member{s}, node, o.Logger)
	return err
}

// SetOnline reports the node as ready to receive stream leaders. Call it when the services in this
// process, if any, are ready.
func (s *Server) SetOnline() { s.agent.SetOnline() }

// SetStopping reports the node as stopping before Leave is called, such as during a shutdown delay.
func (s *Server) SetStopping() { s.agent.SetStopping() }

// Leave calls stopServices, and then passes the leaders and clients of a cluster node to other nodes;
// see cluster.Agent.Leave. Stop must be called afterwards.
func (s *Server) Leave(ctx context.Context, stopServices func(context.Context) error) error {
	return s.agent.Leave(ctx, stopServices)
}

// member implements cluster.Server.
type member struct{ *Server }

func (m member) Membership() cluster.Membership {
	view := cluster.Membership{Members: []string{m.name}, Names: m.names.all(), Connected: m.nats.NumRemotes()}
	if routes, err := m.nats.Routez(nil); err == nil {
		for _, r := range routes.Routes {
			view.ConnectedTo = append(view.ConnectedTo, r.RemoteName)
		}
		view.ConnectedTo = slices.Compact(slices.Sorted(slices.Values(view.ConnectedTo))) // each peer has several routes
	}
	if meta := m.meta(); meta != nil {
		view.IsMetaLeader = m.nats.JetStreamIsLeader()
		if meta.Leader != "" {
			view.Members = append(view.Members, meta.Leader)
		}
		for _, p := range meta.Replicas {
			view.Members = append(view.Members, m.names.of(p))
		}
		slices.Sort(view.Members)
		view.Members = slices.Compact(view.Members)
	}
	m.members.Store(int64(len(view.Members)))
	return view
}

func (m member) Condition() (*wire.NodeFault, map[string]time.Time) {
	expiry := map[string]time.Time{}
	if m.tls != nil {
		expiry["server"] = m.tls.Leaf().NotAfter
	}
	if m.nodeTLS != nil && m.nodeTLS.GetCertificate != nil {
		if cert, err := m.nodeTLS.GetCertificate(nil); err == nil {
			expiry["node"] = cert.Leaf.NotAfter
		}
	}
	return cmp.Or(m.fault.Load(), spaceFault(m.dir, 0), m.supervisor.problem.Load(), m.clockFault()), expiry
}

func (m member) Replicas() map[string]cluster.Replica {
	replicas, _ := m.inspectStreams()
	return replicas
}

func (m member) MarkDamaged(fault *wire.NodeFault) { m.fault.CompareAndSwap(nil, fault) }

func (m member) Digest(ctx context.Context, stream string, from uint64) (cluster.Digest, error) {
	m.digestedAt.Store(meshtime.Now().UnixNano())
	d, err := m.files.Digest(ctx, stream, from)
	return cluster.Digest(d), cmp.Or(m.recordDamage(err), m.checkStore(ctx))
}

// meta returns this server's view of the Raft group of all nodes, or nil if it is not in one.
func (s *Server) meta() *server.MetaClusterInfo {
	if info, err := s.nats.Jsz(nil); err == nil {
		return info.Meta
	}
	return nil
}

func (m member) RemovePeer(ctx context.Context, name string) error {
	var request server.JSApiMetaServerRemoveRequest
	for _, p := range cmp.Or(m.meta(), new(server.MetaClusterInfo)).Replicas {
		if m.names.of(p) == name {
			request.Peer = p.Peer
		}
	}
	if request.Peer == "" {
		return server.NewJSClusterServerNotMemberError()
	}
	body, err := json.Marshal(request)
	if err != nil {
		return err
	}
	msg, err := m.system.RequestWithContext(ctx, server.JSApiRemoveServer, body)
	if err != nil {
		return err
	}
	var reply server.JSApiMetaServerRemoveResponse
	if err := json.Unmarshal(msg.Data, &reply); err != nil {
		return err
	}
	return reply.ToError()
}

func (m member) HandOver(ctx context.Context) {
	defer context.AfterFunc(ctx, m.nats.Shutdown)() // Stop waits for this shutdown
	m.nats.LameDuckShutdown()
}
