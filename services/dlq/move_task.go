package dlq

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/task"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// moveTimeout limits a request of a move to a router shard, and so the wait for a router that has crashed.
// It is below the timeout of a request to a DLQ shard.
const moveTimeout = 25 * time.Second

// moveTasks implements task.Kind for moves between brokers (docs/decisions/0033-moving-a-backlog.md). A move
// visits each router shard and then, unless its target is the builtin broker, each DLQ shard.
type moveTasks struct{ s *Service }

// moveCursor is the stored position of a move.
type moveCursor struct {
	// Shard counts the finished shards, router shards first.
	Shard  int                  `json:"shard,omitempty"`
	Router shardhost.MoveCursor `json:"router,omitzero"`
	DLQ    deadLetterCursor     `json:"dlq,omitzero"`
}

func (k moveTasks) start(ctx context.Context, q wire.BrokerMoveRequest) (wire.Task, error) {
	_, err := config.MatchQueues(q.Pattern)
	if err := cmp.Or(err, shardhost.CheckActorWithin(q.Actor, maxTaskActor), task.CheckSettings(0, q.Rate, 0)); err != nil {
		return wire.Task{}, err
	}
	r := task.Record{Task: wire.Task{Kind: wire.TaskMove, Pattern: q.Pattern, To: q.To, Rate: q.Rate, Actor: q.Actor}}
	if r.Task.Total, err = k.count(ctx, shardhost.MoveStep{Pattern: q.Pattern, To: q.To}); err != nil {
		return wire.Task{}, err
	}
	return k.s.startTask(ctx, &r, q.DryRun)
}

// count returns the number of messages to move, or the refusal of a router shard.
func (k moveTasks) count(ctx context.Context, step shardhost.MoveStep) (total int64, err error) {
	shards, err := k.routerShards()
	if err != nil {
		return 0, err
	}
	results := make([]shardhost.MoveResult, len(shards))
	group, groupCtx := errgroup.WithContext(ctx)
	for i, shard := range shards {
		group.Go(func() (err error) {
			results[i], err = requestRouter[shardhost.MoveResult](groupCtx, k.s, shard, shardhost.VerbMoveCount, step)
			return err
		})
	}
	if err := group.Wait(); err != nil {
		return 0, err
	}
	if step.To != config.AdapterBuiltin {
		dead, err := shardhost.Broadcast(ctx, k.s.host, moveCountRPC, step)
		if err != nil {
			return 0, err
		}
		results = slices.Concat(results, dead)
	}
	queues := 0
	for _, r := range results {
		total, queues = total+r.Count, queues+r.Queues
	}
	if queues == 0 {
		return 0, protocol.Errorf(protocol.CodeNotFound, "no queue matches %.64q: run `waybill queue ls` to list the queues", step.Pattern)
	}
	return total, nil
}

func (k moveTasks) routerShards() ([]string, error) {
	if !k.s.host.Routers.Known() {
		return nil, protocol.Errorf(protocol.CodeUnavailable, "the dlq service has not found a router yet: check the routers with `waybill mesh stats`")
	}
	return k.s.host.Routers.All(), nil
}

// requestRouter sends a request of a move to the owner of a router shard.
func requestRouter[R any](ctx context.Context, s *Service, shard, verb string, q any) (R, error) {
	ctx, cancel := context.WithTimeout(ctx, moveTimeout)
	defer cancel()
	reply, err := mesh.Request[R](ctx, s.host.Conn, wire.SubjectRouterShard+shard+"."+verb, q)
	if mesh.IsUndelivered(err) {
		err = protocol.Errorf(protocol.CodeUnavailable, "no router owns shard %s: check the routers with `waybill mesh stats`", shard)
	}
	return reply, err
}

// Step moves one batch from one shard.
func (k moveTasks) Step(ctx context.Context, t *wire.Task, cursor string, limit int) (task.Result, error) {
	var c moveCursor
	routers, err := k.routerShards()
	if err == nil && cursor != "" {
		err = json.Unmarshal([]byte(cursor), &c)
	}
	if err != nil {
		return task.Result{Exact: true}, err
	}
	step := shardhost.MoveStep{Pattern: t.Pattern, To: t.To, Task: t.ID, Limit: limit, Repeated: t.Unconfirmed > 0 || t.Reason != "", Cursor: c.Router}
	var r shardhost.MoveResult
	if c.Shard < len(routers) {
		r, err = requestRouter[shardhost.MoveResult](ctx, k.s, routers[c.Shard], shardhost.VerbMove, step)
		c.Router = r.Next
	} else {
		r, c.DLQ, err = k.s.moveDeadLetters(ctx, k.s.host.Name(c.Shard-len(routers)), moveRequest{step, c.DLQ})
	}
	if err != nil {
		return task.Result{Exact: protocol.CodeOf(err) != protocol.CodeTimeout}, err
	}
	result := task.Result{Count: r.Count, Kept: r.Kept}
	if r.Done {
		c = moveCursor{Shard: c.Shard + 1}
	}
	if c.Shard == len(routers)+k.s.host.Total() || c.Shard == len(routers) && t.To == config.AdapterBuiltin {
		return result, nil
	}
	next, err := json.Marshal(c)
	result.Next = string(next)
	return result, err
}

// Check does nothing, because a move detects an unavailable broker in its next step.
func (moveTasks) Check(context.Context, *wire.Task) (int64, error) { return 0, nil }
