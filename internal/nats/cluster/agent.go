package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/subjectguard"
)

const (
	// subjectReport requests a report from every Agent.
	subjectReport = clientwire.Prefix + "cluster.node.report"
	// subjectEvict removes a node without any checks. Only the Agent of the meta leader replies.
	subjectEvict = clientwire.Prefix + "cluster.node.evict"

	// leavePollInterval is the time between checks of the other nodes during a shutdown.
	leavePollInterval = 100 * time.Millisecond
)

// Membership is a NATS server's own view of its cluster.
type Membership struct {
	// Members lists all nodes of the cluster, including this one and those that are offline; see
	// NodeName.
	Members []string `json:"members"`
	// Names holds the names of the members by JetStream peer id, including those that only Waybill remembers.
	Names map[string]string `json:"names,omitempty"`
	// Connected is the number of other servers to which this one has a connection.
	Connected int `json:"connected"`
	// ConnectedTo holds the names of those servers.
	ConnectedTo  []string `json:"connected_to,omitempty"`
	IsMetaLeader bool     `json:"is_meta_leader"`
}

// Replica is a node's own view of its copy of a stream.
type Replica struct {
	Want     int  `json:"want"` // the configured number of copies
	IsLeader bool `json:"is_leader"`
	// IsComplete is set if the copy has a leader and holds everything up to Index.
	IsComplete bool `json:"is_complete"`
	// Index and Committed are positions in the stream's Raft log: its end, and the last confirmed write.
	Index     uint64 `json:"index"`
	Committed uint64 `json:"committed"`
	// Applied is the position that Content reflects.
	Applied uint64 `json:"applied"`
	Content
}

// Content describes the messages of a stream.
type Content struct {
	First    uint64 `json:"first"`
	Last     uint64 `json:"last"`
	Messages uint64 `json:"messages"`
	Bytes    uint64 `json:"bytes"`
}

// Server is the embedded NATS server of a node.
type Server interface {
	Membership() Membership
	// Condition returns the node's fault or nil, and the expiry times of its certificates.
	Condition() (*wire.NodeFault, map[string]time.Time)
	// Capacity returns the size in bytes that the streams may reach on the node's disk, or 0 if it is unknown.
	Capacity() int64
	// Replicas returns the node's copies of the mesh's streams by name.
	Replicas() map[string]Replica
	// MarkDamaged makes the node treat its data as damaged.
	MarkDamaged(fault *wire.NodeFault)
	// Digest hashes a stream's messages from a sequence on, and verifies the files that hold them.
	Digest(ctx context.Context, stream string, from uint64) (Digest, error)
	// RemovePeer removes a member from the cluster, and returns when the change is committed.
	RemovePeer(ctx context.Context, name string) error
	// HandOver transfers all Raft leaders to other nodes, disconnects the clients so that they move
	// too, and shuts the server down. If ctx ends, it shuts down immediately.
	HandOver(ctx context.Context)
}

// report is an Agent's reply on subjectReport.
type report struct {
	Membership

	Node wire.ClusterNode `json:"node"`
	// NeedsQuorum is true while the node's services write their final state during a shutdown.
	NeedsQuorum bool `json:"needs_quorum,omitempty"`
	// Capacity is the result of Server.Capacity.
	Capacity int64 `json:"capacity,omitempty"`
	// Peers lists the nodes that replied to this node's last poll.
	Peers []wire.ClusterNode `json:"peers,omitempty"`
	// Replicas is nil unless it was requested.
	Replicas map[string]Replica `json:"replicas,omitzero"`
}

// reportRequest is the request on subjectReport.
type reportRequest struct {
	// Replicas requests report.Replicas, which can wait for the disk.
	Replicas bool `json:"replicas,omitempty"`
}

// gatherReports returns the reports of the Agents that respond in time. It waits only for the nodes
// that are connected.
func gatherReports(ctx context.Context, nc *nats.Conn, q reportRequest) []report {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	reports, _, _ := mesh.Gather(ctx, nc, subjectReport, q, mesh.Members[report]{Timeout: replyTimeout, Missing: func(reports []report) mesh.Missing {
		if isReportMissing(reports) {
			return mesh.Missing{"a connected node"} // it has no report
		}
		return nil
	}})
	return reports
}

// isReportMissing reports whether more nodes are connected than have sent a report.
func isReportMissing(reports []report) bool {
	return slices.ContainsFunc(reports, func(r report) bool { return r.Connected >= len(reports) })
}

// gatherVoters returns the reports of the nodes that are not on standby.
func gatherVoters(ctx context.Context, nc *nats.Conn, q reportRequest) []report {
	return slices.DeleteFunc(gatherReports(ctx, nc, q), func(r report) bool { return r.Node.State == wire.NodeStandby })
}

// Agent represents a node that Waybill runs. It reports the node's state, removes other nodes on
// request and coordinates the node's shutdown.
type Agent struct {
	nc     *nats.Conn
	server Server
	node   wire.ClusterNode
	log    *slog.Logger

	state       atomic.Value // wire.NodeState
	needsQuorum atomic.Bool
	peers       atomic.Pointer[peers]      // as of the last Poll
	capacities  atomic.Pointer[capacities] // as of the last Poll
	mismatches  sync.Map                   // the *wire.NodeFault of each stream whose replicas differ
}

// StartAgent starts an Agent that serves requests on nc, a connection to server, until nc is closed.
// node gives the node's name, address, versions and initial state.
func StartAgent(nc *nats.Conn, server Server, node wire.ClusterNode, log *slog.Logger) (*Agent, error) {
	a := &Agent{nc: nc, server: server, node: node, log: log}
	a.state.Store(node.State)
	a.peers.Store(new(peers))
	_, errReport := nc.Subscribe(subjectReport, subjectguard.Requests(log, a.handleReport))
	_, errEvict := nc.Subscribe(subjectEvict, subjectguard.Requests(log, a.handleEvict))
	_, errDigest := nc.Subscribe(subjectDigest, subjectguard.Requests(log, a.handleDigest))
	_, errCompared := nc.Subscribe(subjectCompared, subjectguard.Requests(log, a.handleCompared))
	return a, errors.Join(errReport, errEvict, errDigest, errCompared)
}

// SetOnline reports the node as ready to receive stream leaders.
func (a *Agent) SetOnline() { a.state.CompareAndSwap(wire.NodeStarting, wire.NodeOnline) }

// SetStopping reports that the node is about to leave.
func (a *Agent) SetStopping() {
	a.needsQuorum.Store(true)
	a.state.Store(wire.NodeStopping)
}

// State returns the node's state.
func (a *Agent) State() wire.NodeState {
	state, _ := a.state.Load().(wire.NodeState)
	return state
}

func (a *Agent) handleReport(m *nats.Msg) {
	r := report{Membership: a.server.Membership(), Node: a.node, NeedsQuorum: a.needsQuorum.Load(), Peers: a.peers.Load().direct}
	r.Node.State, r.Capacity = a.State(), a.server.Capacity()
	r.Node.Fault, r.Node.Certificates = a.server.Condition()
	if !r.Node.Fault.Impairs() {
		for _, mismatch := range a.mismatches.Range {
			r.Node.Fault, _ = mismatch.(*wire.NodeFault)
		}
	}
	if q := (reportRequest{}); json.Unmarshal(m.Data, &q) == nil && q.Replicas {
		r.Replicas = a.server.Replicas()
	}
	respond(m, r)
}

func respond(m *nats.Msg, reply any) {
	if body, err := json.Marshal(reply); err == nil {
		_ = m.Respond(body) // the requester treats a missing reply as an offline node
	}
}

func (a *Agent) handleEvict(m *nats.Msg) {
	var q wire.NodeRemoveRequest
	if json.Unmarshal(m.Data, &q) != nil || !a.server.Membership().IsMetaLeader {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), removeTimeout)
	defer cancel()
	reply := &nats.Msg{Data: []byte("{}")}
	if err := a.server.RemovePeer(ctx, q.Node); err != nil {
		reply = mesh.ErrorReply(protocol.Errorf(protocol.CodeUnavailable, "failed to remove node %.64q: %v; check `waybill cluster status`, then repeat the command", q.Node, err))
	}
	_ = m.RespondMsg(reply) // the requester times out
}

// Leave performs a planned stop. It calls stopServices, which passes the node's shards to other
// nodes, and then hands over the node's leaders and clients. The caller must stop the server
// afterwards, for which Leave reserves half of the time that stopServices leaves of ctx.
//
// The handover is best effort, because the other nodes recover as they do from a crash. Without a
// quorum, the services cannot write their final state, so Leave cancels the context of stopServices.
// It only logs an error of stopServices that follows from that or from a timeout.
func (a *Agent) Leave(ctx context.Context, stopServices func(context.Context) error) error {
	a.SetStopping()
	members := len(a.server.Membership().Members)
	if members <= 1 {
		return stopServices(ctx)
	}
	err := a.whileQuorum(ctx, quorum(members), stopServices)
	a.needsQuorum.Store(false)
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)/2)
		defer cancel()
	}
	for {
		staying, isNeeded := 0, false
		for _, r := range gatherVoters(ctx, a.nc, reportRequest{}) {
			isNeeded = isNeeded || r.NeedsQuorum
			if r.Node.State != wire.NodeStopping {
				staying++
			}
		}
		// A successor needs this node's vote if few nodes stay, and is useless if none does.
		if staying >= quorum(members) || staying > 0 && !isNeeded {
			a.server.HandOver(ctx)
			return err
		}
		if !isNeeded || !mesh.Sleep(ctx, leavePollInterval) {
			return err
		}
	}
}

var errNoQuorum = errors.New("the cluster has no quorum")

// whileQuorum calls f with a context that is canceled when fewer than the needed number of nodes
// respond. It returns nil if f fails after that or runs out of time.
func (a *Agent) whileQuorum(ctx context.Context, needed int, f func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		for len(gatherVoters(ctx, a.nc, reportRequest{})) >= needed && mesh.Sleep(ctx, leavePollInterval) {
		}
		cancel(errNoQuorum) // has no effect if ctx has already ended
	})
	err := f(ctx)
	cancel(nil)
	watching.Wait()
	switch cause := context.Cause(ctx); {
	case err == nil:
	case errors.Is(cause, errNoQuorum):
		a.log.Warn("stopped without releasing shards because the cluster has no quorum; no confirmed message is lost", "error", err)
	case errors.Is(cause, context.DeadlineExceeded), errors.Is(err, context.DeadlineExceeded):
		a.log.Warn("timed out releasing shards; other nodes take them over when their leases expire, and no confirmed message is lost", "error", err)
	default:
		return err
	}
	return nil
}
