package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/cluster"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// clusterNodes is the default number of nodes of a measured cluster, and the number of replicas of each stream.
	clusterNodes = 3
	// clusterPollInterval is the time between checks while a cluster forms.
	clusterPollInterval = 250 * time.Millisecond
	// clusterRequestTimeout limits a request to a forming cluster, which may never respond.
	clusterRequestTimeout = 2 * time.Second
)

// nodeFlags make a server process a node of a cluster. They are empty for a single server.
type nodeFlags struct {
	Name          string   `help:"Name of the cluster node."`
	ClusterListen string   `help:"Address on which the node accepts other nodes."`
	Peers         []string `help:"Cluster addresses of all nodes."`
}

// connectMeshCluster connects to a cluster once its leaders and shards are balanced. Each client
// selects one of the comma-separated urls at random, as it does in production.
func connectMeshCluster(ctx context.Context, urls string) (broker, error) {
	nc, err := nats.Connect(urls)
	if err != nil {
		return nil, err
	}
	defer nc.Close()
	inspector := cluster.NewInspector(nc)
	var status wire.ClusterStatus
	err = poll(ctx, clusterPollInterval, func() (_ bool, err error) {
		status, err = inspector.Status(ctx, protocol.Empty{})
		return status.Health == wire.HealthOK && cluster.IsBalanced(&status) && areShardsEven(status.Instances, len(status.Nodes)), err
	})
	if err != nil {
		return nil, fmt.Errorf("waiting for a balanced cluster (problems: %q): %w", status.Problems, err)
	}
	return connectMesh(ctx, urls)
}

// areShardsEven reports whether each storage service has an instance on every node, and their
// numbers of shards differ by at most one.
func areShardsEven(instances []wire.ClusterInstance, nodes int) bool {
	owned := map[string][]int{}
	for _, i := range instances {
		owned[i.Service] = append(owned[i.Service], len(i.Shards))
	}
	return !slices.ContainsFunc(storageServices, func(service string) bool {
		counts := owned[service]
		return len(counts) < nodes || slices.Max(counts)-slices.Min(counts) > 1
	})
}

// connectRawCluster creates a replicated work queue with the fewest hops between servers: one server
// leads the stream and its consumer, and both clients connect to that server.
func connectRawCluster(ctx context.Context, urls string) (broker, error) {
	first, _, _ := strings.Cut(urls, ",")
	nc, err := nats.Connect(first)
	if err != nil {
		return nil, err
	}
	defer nc.Close()
	if _, err := createRawQueue(ctx, nc, rawStreamConfig(clusterNodes), rawConsumer(rawWorkers, rawQueues+"*", maxInFlight)); err != nil {
		return nil, err
	}
	return connectRawBroker(ctx, first, false, clusterNodes)
}

// createRawQueue creates a stream and its consumer, and waits until the server of nc leads both.
func createRawQueue(ctx context.Context, nc *nats.Conn, s jetstream.StreamConfig, c jetstream.ConsumerConfig) (consumer jetstream.Consumer, err error) {
	timeout := poll(ctx, clusterPollInterval, func() (bool, error) {
		consumer, err = placeRawQueue(ctx, nc, s, c)
		return err == nil, nil
	})
	if timeout != nil {
		return nil, fmt.Errorf("creating the stream %s: %w", s.Name, errors.Join(timeout, err))
	}
	return consumer, nil
}

// placeRawQueue creates the stream and its consumer, and succeeds if the server of nc leads both.
// Otherwise it requests a change of leader, and the caller must call it again.
func placeRawQueue(ctx context.Context, nc *nats.Conn, s jetstream.StreamConfig, c jetstream.ConsumerConfig) (jetstream.Consumer, error) {
	ctx, cancel := context.WithTimeout(ctx, clusterRequestTimeout)
	defer cancel()
	js, err := jetstream.New(nc)
	if err != nil {
		return nil, err
	}
	stream, err := js.CreateStream(ctx, s)
	if err != nil {
		return nil, err
	}
	if err := requireLeader(ctx, nc, stream.CachedInfo().Cluster, "STREAM.LEADER.STEPDOWN."+s.Name); err != nil {
		return nil, err
	}
	consumer, err := stream.CreateConsumer(ctx, c)
	if err != nil {
		return nil, err
	}
	return consumer, requireLeader(ctx, nc, consumer.CachedInfo().Cluster, "CONSUMER.LEADER.STEPDOWN."+s.Name+"."+c.Durable)
}

// requireLeader returns nil if the server of nc leads group. Otherwise it sends the JetStream request
// stepDown in favor of that server and returns an error.
func requireLeader(ctx context.Context, nc *nats.Conn, group *jetstream.ClusterInfo, stepDown string) error {
	want := nc.ConnectedServerName()
	if nc.ConnectedClusterName() == "" || group != nil && group.Leader == want {
		return nil
	}
	request, err := json.Marshal(map[string]map[string]string{"placement": {"preferred": want}})
	if err == nil {
		_, err = nc.RequestWithContext(ctx, jetstream.DefaultAPIPrefix+stepDown, request)
	}
	return errors.Join(fmt.Errorf("%s is not the leader yet (%s)", want, stepDown), err)
}

// streamEnd is the leader of a stream and the sequence of its last committed write.
type streamEnd struct {
	leader   string
	sequence uint64
}

// streamEnds returns the end of every stream of a cluster, by name. It returns nil for a single server.
func (s *server) streamEnds(ctx context.Context) (ends map[string]streamEnd, err error) {
	if s == nil || len(s.processes) == 1 {
		return ends, nil
	}
	nc, err := nats.Connect(s.url)
	if err != nil {
		return nil, err
	}
	defer nc.Close()
	js, err := jetstream.New(nc)
	if err != nil {
		return nil, err
	}
	ends = map[string]streamEnd{}
	streams := js.ListStreams(ctx)
	for info := range streams.Info() {
		if info.Config.Replicas != clusterNodes || info.Cluster == nil {
			err = fmt.Errorf("stream %s has %d replicas, want %d", info.Config.Name, info.Config.Replicas, clusterNodes)
			continue
		}
		ends[info.Config.Name] = streamEnd{info.Cluster.Leader, info.State.LastSeq}
	}
	return ends, errors.Join(err, streams.Err())
}

// leaderShares returns the percentage of the writes between two results of streamEnds that each node
// committed as leader, in descending order, and the number of those writes. If the leader of a stream
// has changed, its writes count for both nodes, so that no share is understated.
func leaderShares(before, after map[string]streamEnd) (shares []float64, writes uint64) {
	led := map[string]uint64{}
	for name, end := range after {
		n := end.sequence - before[name].sequence
		writes += n
		led[end.leader] += n
		if former := before[name].leader; former != end.leader {
			led[former] += n
		}
	}
	if writes == 0 {
		return nil, 0
	}
	shares = make([]float64, max(clusterNodes, len(led)))
	for i, n := range slices.Collect(maps.Values(led)) {
		shares[i] = 100 * float64(n) / float64(writes)
	}
	slices.Sort(shares)
	slices.Reverse(shares)
	return shares, writes
}
