package shardhost

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Verbs under wire.SubjectRouterShard for the methods of triage.Source. They cover the dead letters
// that the shard's queues have on remote brokers.
const (
	VerbDLQSearch = "dlq-search"
	VerbDLQCauses = "dlq-causes"
	VerbDLQApply  = "dlq-apply"
	// VerbDLQFIFOQueues lists the selected queues whose redrive must keep an order:
	// wire.DLQSearchRequest → triage.FIFOQueuePage.
	VerbDLQFIFOQueues = "dlq-fifo-queues"
)

// DLQScanTimeout limits a request with one of these verbs.
const DLQScanTimeout = 20 * time.Second

// ScanRouterShard sends one request to the owner of a router shard. It returns TIMEOUT if the request
// may have taken effect although there is no reply.
//
// A direct request has no budget; see wire.DLQSearchRequest.
//
// If the shard has no owner, it returns the zero reply and a reason for each remote broker of the mesh.
// A mesh without remote brokers therefore needs no router.
func ScanRouterShard[R any](ctx context.Context, conn *nats.Conn, shard, verb string, direct bool, q any) (reply R, unavailable []string, err error) {
	timeout := DLQScanTimeout
	if direct {
		timeout = BrokerRequestTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	reply, err = requestRouterShard[R](ctx, conn, shard, verb, q)
	if !mesh.IsNoResponders(err) {
		return reply, nil, err
	}
	brokers, err := placedBrokers(ctx, conn)
	if err != nil {
		return reply, nil, protocol.Errorf(protocol.CodeUnavailable, "router shard %s has no owner, and the list of remote brokers cannot be read: %v", shard, err)
	}
	return reply, unownedReasons(brokers), nil
}

// placedBrokers reads the remote brokers from the stored configuration. It does not ask the registry
// service, which may also be down when a task resumes after a restart of the whole mesh.
func placedBrokers(ctx context.Context, conn *nats.Conn) ([]wire.PlacedBroker, error) {
	entry, err := jswait.GetFromLeader(ctx, conn, layout.RegistryBucket, layout.ConfigKey)
	if errors.Is(err, jetstream.ErrKeyNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var stored struct {
		Brokers []wire.PlacedBroker `json:"placed_brokers"`
	}
	err = json.Unmarshal(entry.Value(), &stored)
	return stored.Brokers, err
}

// unownedReasons explains, for each broker, that it cannot be queried without a router.
func unownedReasons(brokers []wire.PlacedBroker) (reasons []string) {
	for i := range brokers {
		reasons = append(reasons, "the broker "+brokers[i].Name+" is unreachable because some router shards have no owner; start a router or retry after failover")
	}
	return reasons
}
