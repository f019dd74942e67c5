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

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/protocol/subjectguard"
)

const (
	// subjectReport requests a report from every Agent.
	subjectReport = protocol.Prefix + "cluster.node.report"
	// subjectEvict removes a node without any checks. Only the Agent of the meta leader replies.
	subjectEvict = protocol.Prefix + "cluster.node.evict"

	// leavePollInterval is the time between checks of the other nodes during a shutdown.
	leavePollInterval = 100 * time.Millisecond
)

// Membership is a NATS server's own view of its cluster.
type Membership struct {
	// Members lists all nodes of the cluster, including this one and those that are offline; see
	// NodeName.
	Members []string `json:"members"`
	// Connected is the number of other servers to which this one has a connection.
	Connected    int  `json:"connected"`
	IsMetaLeader bool `json:"is_meta_leader"`
}

// Server is the embedded NATS server of a node.
type Server interface {
	Membership() Membership
	// RemovePeer removes a member from the cluster, and returns when the change is committed.
	RemovePeer(ctx context.Context, name string) error
	// HandOver transfers all Raft leaders to other nodes, disconnects the clients so that they move
	// too, and shuts the server down. If ctx ends, it shuts down immediately.
	HandOver(ctx context.Context)
}

// report is an Agent's reply on subjectReport.
type report struct {
	Membership

	Node protocol.ClusterNode `json:"node"`
	// NeedsQuorum is true while the node's services write their final state during a shutdown.
	NeedsQuorum bool `json:"needs_quorum,omitempty"`
}

// gatherReports returns the reports of the Agents that respond in time. It waits only for the nodes
// that are connected.
func gatherReports(ctx context.Context, nc *nats.Conn) []report {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	reports, _ := mesh.GatherWhile(ctx, nc, subjectReport, protocol.Empty{}, func(reports []report) time.Duration {
		if isReportMissing(reports) {
			return replyTimeout
		}
		return 0
	})
	return reports
}

// isReportMissing reports whether more nodes are connected than have sent a report.
func isReportMissing(reports []report) bool {
	return slices.ContainsFunc(reports, func(r report) bool { return r.Connected >= len(reports) })
}

// Agent represents a node that Waybill runs. It reports the node's state, removes other nodes on
// request and coordinates the node's shutdown.
type Agent struct {
	nc     *nats.Conn
	server Server
	node   protocol.ClusterNode
	log    *slog.Logger

	state       atomic.Value // protocol.NodeState
	needsQuorum atomic.Bool
}

// StartAgent starts an Agent that serves requests on nc, a connection to server, until nc is closed.
// node gives the node's name, address, versions and initial state.
func StartAgent(nc *nats.Conn, server Server, node protocol.ClusterNode, log *slog.Logger) (*Agent, error) {
	a := &Agent{nc: nc, server: server, node: node, log: log}
	a.state.Store(node.State)
	_, errReport := nc.Subscribe(subjectReport, subjectguard.Requests(log, a.handleReport))
	_, errEvict := nc.Subscribe(subjectEvict, subjectguard.Requests(log, a.handleEvict))
	return a, errors.Join(errReport, errEvict)
}

// SetOnline reports the node as ready to receive stream leaders.
func (a *Agent) SetOnline() { a.state.CompareAndSwap(protocol.NodeStarting, protocol.NodeOnline) }

func (a *Agent) handleReport(m *nats.Msg) {
	r := report{Membership: a.server.Membership(), Node: a.node}
	r.Node.State, _ = a.state.Load().(protocol.NodeState)
	r.NeedsQuorum = a.needsQuorum.Load()
	if body, err := json.Marshal(r); err == nil {
		_ = m.Respond(body) // the requester treats a missing reply as an offline node
	}
}

func (a *Agent) handleEvict(m *nats.Msg) {
	var q protocol.NodeRemoveRequest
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
	a.needsQuorum.Store(true)
	a.state.Store(protocol.NodeStopping)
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
		for _, r := range gatherReports(ctx, a.nc) {
			isNeeded = isNeeded || r.NeedsQuorum
			if r.Node.State != protocol.NodeStopping {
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
		for len(gatherReports(ctx, a.nc)) >= needed && mesh.Sleep(ctx, leavePollInterval) {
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
