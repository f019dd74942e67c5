// Package cluster operates the NATS cluster of a mesh. It reports the cluster's status, spreads
// stream leaders and replicas over the nodes, stops a node gracefully and removes a node.
//
// Status and leader balancing need only the JetStream API of the mesh's account, so they also work
// on an external cluster. A node that Waybill runs has an Agent, which adds what only the server
// knows.
package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/timesync"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// replyTimeout is how long a node, stream leader or service instance may take to respond before
	// it counts as absent.
	replyTimeout = 2 * time.Second
	// idleTimeout is how long to wait for further service instances once all shards have an owner.
	idleTimeout = 100 * time.Millisecond
	// layoutInterval limits a read of the layout, and is the time between such reads.
	layoutInterval = time.Second
	// historyInterval is the time between the reads that look only for layout.HistoryStream.
	historyInterval = 5 * time.Second
	// registryTimeout allows for a busy machine. A registry reports the status within about 2 s.
	registryTimeout = 8 * time.Second
)

// Name is the NATS cluster name of the nodes that Waybill runs.
const Name = "waybill"

// Inspector determines the status of a cluster. It is safe for concurrent use.
type Inspector struct {
	nc *nats.Conn
	// record is the mesh's layout, or nil. It is cached because it cannot be read without a quorum.
	record atomic.Pointer[layout.Record]
	readAt atomic.Pointer[time.Time] // the last attempt to read it

	instances, clocks mesh.Roster // every scrape of /metrics requests the status
}

// NewInspector returns an Inspector for the mesh in the account of nc.
func NewInspector(nc *nats.Conn) *Inspector { return &Inspector{nc: nc} }

// Prepare reads the mesh's layout, so that Status can list all stores after a loss of quorum. It
// returns when every service has created its stores or ctx ends.
func (i *Inspector) Prepare(ctx context.Context) {
	for len(unstartedServices(i.layout(ctx))) > 0 && mesh.Sleep(ctx, layoutInterval) {
	}
}

// layout returns the mesh's layout as far as it is known. Once all services have started, only the history can be added.
func (i *Inspector) layout(ctx context.Context) *layout.Record {
	timeout := layoutInterval
	if r := i.record.Load(); r != nil && len(unstartedServices(r)) == 0 {
		if slices.Contains(r.Created, layout.HistoryStream) || time.Since(*i.readAt.Load()) < historyInterval {
			return r
		}
		timeout /= 2 // without a quorum, the read only delays the status
	}
	i.readAt.Store(new(time.Now()))
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if r, err := layout.Read(ctx, i.nc); err == nil {
		i.record.Store(r)
	}
	return cmp.Or(i.record.Load(), new(layout.Record))
}

func unstartedServices(r *layout.Record) []string {
	return slices.DeleteFunc(layout.ShardedServices(), r.HasStarted)
}

// observation holds the replies from which a status is derived.
type observation struct {
	// stores has the fields that the mesh's layout determines.
	stores    []wire.ClusterStore
	unstarted []string // services that have no stores yet
	// lacksLayout is true if the layout could not be read. Only the stores that every mesh has are then known.
	lacksLayout bool
	// connected is the server that the Inspector uses.
	connected wire.ClusterNode
	agents    []report
	// hasAgentTimeout is true if the wait for the agents of a cluster that Waybill runs timed out.
	hasAgentTimeout bool
	// latest holds agents and the reports that were requested later; see awaitFollowers.
	latest []report
	// streams has one element per store. It is nil if the stream did not respond.
	streams   []*streamInfo
	instances []wire.Ready
	// wrongClocks describes the separate services and external NATS servers whose clocks disagree with the mesh time.
	wrongClocks []string
	// hasMetaLeader is true if JetStream served a request that only the meta leader handles.
	hasMetaLeader bool
}

// streamInfo is the part of JetStream's stream info that describes replication. The client library's
// type lacks some of these fields.
type streamInfo struct {
	Config struct {
		Metadata map[string]string `json:"metadata"`
	} `json:"config"`
	State struct {
		LastSeq uint64 `json:"last_seq"`
	} `json:"state"`
	Cluster struct {
		Leader   string     `json:"leader"`
		Replicas []peerInfo `json:"replicas"` // without the server that responded, if there is a leader
		// Desired is set while the set of replicas changes.
		Desired *struct{} `json:"desired"`
	} `json:"cluster"`
}

type peerInfo struct {
	Name    string        `json:"name"`
	ID      string        `json:"peer"`
	Current bool          `json:"current"`
	Offline bool          `json:"offline"`
	Silence time.Duration `json:"active"`
	Lag     uint64        `json:"lag"`
}

// NodeName returns the name under which a JetStream peer is listed. After a restart, a server knows
// only the id of a peer that has been offline since, and reports a sentence as its name.
func NodeName(name, id string) string {
	if name == "" || strings.Contains(name, " ") {
		return id
	}
	return name
}

// Status returns the status within about 2 s, even if nodes are hung or there is no quorum. Whatever
// does not respond in that time is reported as a problem. It fails only if ctx ends.
func (i *Inspector) Status(ctx context.Context, _ protocol.Empty) (wire.ClusterStatus, error) {
	return i.observe(ctx, true).status(), ctx.Err()
}

// RequestStatus returns the status from a registry. If none responds, it queries the nodes and services itself. That
// requires the role service: unless isService is set, the result has wire.HealthUnknown and only the instances.
func RequestStatus(ctx context.Context, nc *nats.Conn, isService bool) (wire.ClusterStatus, error) {
	call, cancel := context.WithTimeout(ctx, registryTimeout)
	defer cancel()
	s, err := mesh.Call(call, nc, wire.OpClusterStatus, protocol.Empty{})
	if !nc.IsConnected() || !mesh.IsNoResponders(err) && protocol.CodeOf(err) != protocol.CodeTimeout {
		return s, err
	}
	if i := NewInspector(nc); isService {
		s = i.observe(ctx, true).status()
	} else {
		call, cancel := context.WithTimeout(ctx, replyTimeout)
		defer cancel()
		s = wire.ClusterStatus{
			Health: wire.HealthUnknown, Nodes: []wire.ClusterNode{}, Stores: []wire.ClusterStore{}, Instances: listInstances(i.gatherInstances(call, nil)),
			Problems: []string{"the nodes and stores are unknown, because only a registry or a login with the role service can query them"},
		}
	}
	if s.Problems = append(s.Problems, "no registry responded"); s.Health == wire.HealthOK {
		s.Health = wire.HealthDegraded
	}
	return s, ctx.Err()
}

// observe sends all requests concurrently. Unless complete is set, it omits the requests for the
// meta leader and the service instances, which only the health assessment needs.
func (i *Inspector) observe(ctx context.Context, complete bool) *observation {
	record := i.layout(ctx)
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	o := &observation{
		unstarted: unstartedServices(record), lacksLayout: i.record.Load() == nil,
		connected: wire.ClusterNode{
			Name: i.nc.ConnectedServerName(), State: wire.NodeOnline,
			Address: i.nc.ConnectedUrlRedacted(), NATSVersion: i.nc.ConnectedServerVersion(),
		},
	}
	stores := record.Stores()
	for n := range stores {
		s := &stores[n]
		o.stores = append(o.stores, wire.ClusterStore{Name: s.Name, Service: s.Service, Shards: len(s.Shards), WantReplicas: record.Replicas})
	}
	o.streams = make([]*streamInfo, len(o.stores))
	var requests sync.WaitGroup
	requests.Go(func() {
		o.agents = gatherReports(ctx, i.nc, reportRequest{Replicas: true})
		o.hasAgentTimeout = ctx.Err() != nil && i.nc.ConnectedClusterName() == Name
		o.latest = i.awaitFollowers(ctx, o.agents)
	})
	for n, store := range o.stores {
		requests.Go(func() {
			if info := new(streamInfo); callJetStream(ctx, i.nc, "STREAM.INFO."+store.Name, nil, info) == nil {
				o.streams[n] = info
			}
		})
	}
	if complete {
		requests.Go(func() { o.wrongClocks = timesync.Problems(ctx, i.nc, idleTimeout, &i.clocks) })
		requests.Go(func() { o.hasMetaLeader = callJetStream(ctx, i.nc, "INFO", nil, new(struct{})) == nil })
		requests.Go(func() { o.instances = i.gatherInstances(ctx, o.stores) })
	}
	requests.Wait()
	return o
}

// awaitFollowers adds later reports to first until every complete replica holds the writes that were confirmed at the
// time of first, or ctx ends. A write needs only a majority, so under load one replica always lacks a few.
func (i *Inspector) awaitFollowers(ctx context.Context, first []report) []report {
	all := slices.Clone(first)
	isBehind := func(r report) bool {
		for stream, replica := range r.Replicas {
			if leader, current := currentReplicas(first, all, stream); replica.IsComplete && leader.IsLeader && !slices.Contains(current, r.Node.Name) {
				return true
			}
		}
		return false
	}
	for wait := time.Duration(0); slices.ContainsFunc(first, isBehind) && mesh.Sleep(ctx, wait); wait = idleTimeout {
		all = append(all, gatherReports(ctx, i.nc, reportRequest{Replicas: true})...)
	}
	return all
}

// gatherInstances returns the service instances that respond. An instance that fails is omitted,
// which shows as shards without an owner.
func (i *Inspector) gatherInstances(ctx context.Context, stores []wire.ClusterStore) []wire.Ready {
	replies, _, _ := mesh.Gather(ctx, i.nc, wire.OpReady.Subject, protocol.Empty{}, mesh.Members[wire.Ready]{
		Timeout: replyTimeout, Linger: idleTimeout,
		Roster: &i.instances, Identify: func(r wire.Ready) string { return r.Service + " " + r.Instance },
		Missing: func(replies []wire.Ready) mesh.Missing { return unownedShards(stores, replies) },
	})
	return replies
}

// callJetStream sends a request to the JetStream API and decodes the response into reply. A nil
// request has no body.
func callJetStream(ctx context.Context, nc *nats.Conn, operation string, request, reply any) (err error) {
	var body []byte
	if request != nil {
		if body, err = json.Marshal(request); err != nil {
			return err
		}
	}
	msg, err := nc.RequestWithContext(ctx, jetstream.DefaultAPIPrefix+operation, body)
	if err == nil {
		err = jswait.DecodeReply(msg.Data, reply)
	}
	if err != nil {
		return fmt.Errorf("JetStream request %s: %w", operation, err)
	}
	return nil
}
