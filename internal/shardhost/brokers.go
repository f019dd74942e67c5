package shardhost

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/tracing"
)

// brokerRequestTimeout frees the handler of a request whose reply was lost. It is long because one request can
// redrive a whole queue.
const brokerRequestTimeout = time.Hour

// QueryRouterShards sends a request about external brokers, such as RabbitMQ, to the router shard
// of queue, or to all router shards if queue is "". If a shard has no owner and external brokers
// are configured, the result has one extra reply that only lists those brokers as unavailable.
func QueryRouterShards[R any](ctx context.Context, conn *nats.Conn, in *RouterShards, queue, verb string, q any) ([]R, error) {
	if !in.Known() {
		return nil, nil
	}
	body, err := json.Marshal(q)
	if err != nil {
		return nil, err
	}
	shards := in.All()
	if queue != "" {
		shards = []string{in.ForQueue(queue)}
	}
	ctx, cancel := context.WithTimeout(ctx, brokerRequestTimeout)
	defer cancel()
	replies := make([]*R, len(shards))
	group, groupCtx := errgroup.WithContext(ctx)
	for i, shard := range shards {
		group.Go(func() (err error) {
			replies[i], err = requestShard[R](groupCtx, conn, protocol.SubjectRouterShard+shard+"."+verb, body)
			return err
		})
	}
	err = group.Wait()
	var all []R
	for _, r := range replies {
		if r != nil {
			all = append(all, *r)
		}
	}
	if err != nil || len(all) == len(shards) {
		return all, err
	}
	fallback, err := unownedShardReply[R](ctx, conn)
	return append(all, fallback...), err
}

// unownedShardReply returns a substitute reply for shards without an owner. It reports every
// external broker as unavailable, so that unknown contents are not mistaken for empty queues. If
// the registry service, which lists the brokers, is down too, it returns no reply, so that
// operations on queues that Waybill stores itself still work.
func unownedShardReply[R any](ctx context.Context, conn *nats.Conn) ([]R, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	stored, err := mesh.Query[protocol.StoredConfig](ctx, conn, protocol.SubjectConfig, protocol.ConfigRequest{})
	if err != nil && !mesh.IsNoResponders(err) {
		return nil, err
	}
	brokers := stored.Placement.Brokers
	if len(brokers) == 0 {
		return nil, nil
	}
	data, err := json.Marshal(map[string][]string{"unavailable_brokers": unownedReasons(brokers)})
	if err != nil {
		return nil, err
	}
	reply := make([]R, 1)
	return reply, json.Unmarshal(data, &reply[0])
}

// BrokersUnavailableError returns an UNAVAILABLE error that joins the given reasons, or nil if
// there are none.
func BrokersUnavailableError(unavailable []string) error {
	if len(unavailable) == 0 {
		return nil
	}
	slices.Sort(unavailable)
	return protocol.Errorf(protocol.CodeUnavailable, "some brokers are unavailable: %s", strings.Join(slices.Compact(unavailable), "; "))
}

func requestShard[R any](ctx context.Context, nc *nats.Conn, subject string, body []byte) (*R, error) {
	request := &nats.Msg{Subject: mesh.Subject(nc, subject), Data: body, Header: nats.Header{}}
	tracing.Inject(ctx, tracing.Headers(request.Header))
	m, err := nc.RequestMsgWithContext(ctx, request)
	if errors.Is(err, nats.ErrNoResponders) {
		return nil, nil //nolint:nilnil // the shard has no owner
	}
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeUnavailable, "the router shard that owns the remote queue did not reply: %v", err)
	}
	if e := protocol.ParseErrorBody(m.Data); e != nil {
		return nil, e
	}
	r := new(R)
	return r, json.Unmarshal(m.Data, r)
}
