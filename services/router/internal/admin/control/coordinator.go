package control

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

const (
	requestTimeout = time.Minute
	purgeTimeout   = 10 * time.Minute
	// settleTimeout limits the wait for a message that is changing its place.
	settleTimeout = 15 * time.Second
	retryInterval = 100 * time.Millisecond
)

// Coordinator serves the operators' requests on one router. It sends each to the shards that may own
// the selected queues, on any router, and merges their replies.
type Coordinator struct {
	Conn *nats.Conn
	// ShardCount is the number of router shards.
	ShardCount int
	Gate       *format.Gate
}

// Serve adds the coordinator's endpoints to s.
func (c *Coordinator) Serve(s *mesh.Service) error {
	return errors.Join(
		mesh.Handle(s, wire.OpQueuePause, c.pauseWith(VerbPause)),
		mesh.Handle(s, wire.OpQueueResume, c.pauseWith(VerbResume)),
		mesh.Handle(s, wire.OpQueuePurge, c.purge),
		mesh.Handle(s, wire.OpPrune, c.prune),
		mesh.Handle(s, wire.OpQueuePeek, c.peek),
		mesh.Handle(s, wire.OpMessages, c.list),
		mesh.Handle(s, wire.OpCancel, c.Cancel),
	)
}

func (c *Coordinator) pauseWith(verb string) func(context.Context, wire.QueuePauseRequest) (wire.QueuePauseReply, error) {
	return func(ctx context.Context, r wire.QueuePauseRequest) (sum wire.QueuePauseReply, err error) {
		selector := wire.QueuesRequest{Queue: r.Queue, Topic: r.Topic, Execution: r.Execution}
		if err := cmp.Or(checkSelector(selector), shardhost.CheckActor(r.Actor)); err != nil {
			return sum, err
		}
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		replies, err := send[wire.QueuePauseReply](ctx, c, selector, verb, r)
		for _, reply := range replies {
			sum.Queues, sum.Changed = sum.Queues+reply.Queues, sum.Changed+reply.Changed
		}
		switch {
		case err != nil && sum.Changed > 0:
			return sum, incomplete(err, "changed only %d queues", int64(sum.Changed))
		case err == nil && sum.Queues == 0:
			return sum, unknownQueues(selector)
		}
		return sum, err
	}
}

func (c *Coordinator) purge(ctx context.Context, r wire.QueuePurgeRequest) (sum wire.QueuePurgeReply, err error) {
	selector := wire.QueuesRequest{Queue: r.Queue, Topic: r.Topic, Execution: r.Execution}
	ctx, cancel := context.WithTimeout(ctx, purgeTimeout)
	defer cancel()
	if err := cmp.Or(checkSelector(selector), shardhost.CheckActor(r.Actor), scopeOf(&r).Check(ctx, c.Conn, c.Gate.Require, r.DryRun, r.Snapshot)); err != nil {
		return sum, err
	}
	if r.DryRun {
		return c.dryRun(ctx, selector, &r)
	}
	purgeReady := func() error {
		replies, err := send[wire.QueuePurgeReply](ctx, c, selector, VerbPurge, r)
		sum.Queues = 0
		for _, reply := range replies {
			sum.Queues, sum.Ready = sum.Queues+reply.Queues, sum.Ready+reply.Ready
		}
		return err
	}
	if err = purgeReady(); err == nil && sum.Queues == 0 {
		return sum, unknownQueues(selector)
	}
	if err == nil && r.Delayed {
		var delayed wire.DelayedOpReply
		delayed, err = c.cancelDelayed(ctx, &r)
		sum.Delayed = delayed.Count
	}
	if err == nil && r.Delayed && r.Snapshot == "" {
		err = purgeReady() // delayed messages may have become due in the meantime
	}
	if n := sum.Ready + sum.Delayed; err != nil && n > 0 {
		err = incomplete(err, "the purge stopped after at least %d messages", n)
	}
	return sum, err
}

func (c *Coordinator) prune(ctx context.Context, r wire.PruneRequest) (sum wire.PruneReply, _ error) {
	if r.OlderThanMs < 1 || r.OlderThanMs > protocol.MaxDurationMs {
		return sum, protocol.Errorf(protocol.CodeInvalidArgs, "invalid older_than_ms %d, and nothing was deleted: must be from 1 to %d (one year)", r.OlderThanMs, protocol.MaxDurationMs)
	}
	if err := cmp.Or(r.Applications.Check(), shardhost.CheckActor(r.Actor)); err != nil {
		return sum, err
	}
	ctx, cancel := context.WithTimeout(ctx, purgeTimeout)
	defer cancel()
	replies, err := send[wire.PruneReply](ctx, c, wire.QueuesRequest{}, wire.VerbPrune, r)
	for _, reply := range replies {
		sum.Executions, sum.Results = sum.Executions+reply.Executions, sum.Results+reply.Results
	}
	if err != nil {
		err = incomplete(err, "the deletion stopped after at least %d executions and results", sum.Executions+sum.Results)
	}
	return sum, err
}

func (c *Coordinator) peek(ctx context.Context, r wire.PeekRequest) (wire.PeekPage, error) {
	if err := checkQueue(r.Queue); err != nil {
		return wire.PeekPage{}, err
	}
	if r.Limit < 0 || r.Limit > wire.MaxPeekLimit {
		return wire.PeekPage{}, protocol.Errorf(protocol.CodeInvalidArgs, "invalid limit %d: must be between 1 and %d", r.Limit, wire.MaxPeekLimit)
	}
	r.Limit = cmp.Or(r.Limit, wire.DefaultPeekLimit)
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	pages, err := send[wire.PeekPage](ctx, c, wire.QueuesRequest{Queue: r.Queue}, VerbPeek, r)
	return pages[0], err
}

// Cancel deletes the copies of a message that are ready, delayed or running.
func (c *Coordinator) Cancel(ctx context.Context, r wire.CancelRequest) (wire.CancelReply, error) {
	if err := shardhost.CheckActor(r.Actor); err != nil {
		return wire.CancelReply{}, err
	}
	id, err := uuid.Parse(r.MessageID)
	if err != nil || id == uuid.Nil {
		return wire.CancelReply{}, protocol.Errorf(protocol.CodeInvalidArgs, "invalid message ID %.64q: use the ID returned by a publish", r.MessageID)
	}
	if r.Queue != "" {
		if err := checkQueue(r.Queue); err != nil {
			return wire.CancelReply{}, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	sum, err := c.cancelEverywhere(ctx, CancelStep{ID: id, Queue: r.Queue, Actor: cmp.Or(r.Actor, protocol.LocalUser)})
	switch {
	case sum.count() == 0:
		return wire.CancelReply{}, cmp.Or(err, notCanceled(id, sum.Unchecked))
	case err != nil:
		sum.Unchecked = append(sum.Unchecked, Unchecked{Reason: protocol.AsError(err).Message})
	}
	// Only the queue of a topic subscriber can hold another copy, unless a write to the broker was unconfirmed.
	others := slices.DeleteFunc(sum.Unchecked, func(u Unchecked) bool {
		return u.Queue != "" && scope.SubscribedTopic(u.Queue) == "" && !sum.Joining
	})
	return wire.CancelReply{Ready: sum.Ready, Delayed: sum.Delayed, Running: sum.Running, Unchecked: reasonsOf(others)}, nil
}

// maxReasons limits the unchecked queues that a reply lists.
const maxReasons = 10

func reasonsOf(unchecked []Unchecked) (reasons []string) {
	for _, u := range unchecked {
		reasons = append(reasons, u.Reason)
	}
	slices.Sort(reasons)
	if reasons = slices.Compact(reasons); len(reasons) > maxReasons {
		return append(reasons[:maxReasons], fmt.Sprintf("%d more queues cannot be searched; specify the message's queue", len(reasons)-maxReasons))
	}
	return reasons
}

func notCanceled(id uuid.UUID, unchecked []Unchecked) error {
	if len(unchecked) == 0 {
		return protocol.Errorf(protocol.CodeNotFound, "message %s is not ready, delayed or running: see `waybill message history %[1]s`, and use `waybill dlq discard` for a dead letter", id)
	}
	reasons := strings.Join(reasonsOf(unchecked), "; ")
	if slices.ContainsFunc(unchecked, func(u Unchecked) bool { return u.Queue == "" }) {
		return protocol.Errorf(protocol.CodeUnavailable, "message %s was not found and may be inside a remote broker: %s", id, reasons)
	}
	return protocol.Errorf(protocol.CodeUnsupported, "message %s was not cancelled and may be inside a remote broker (%s): "+
		"cancel it once it is running, purge its queue, or cancel its execution", id, reasons)
}

// send sends a request to the shard of the selected queue or topic, or else to all shards. It returns
// one reply per shard, which is zero if that request failed, and the first error.
func send[R any](ctx context.Context, c *Coordinator, selector wire.QueuesRequest, verb string, request any) ([]R, error) {
	shards := shardhost.NewRouterShards(c.ShardCount).Select(selector.Queue, selector.Topic, selector.Execution)
	return mesh.FanOut(shards, func(shard string) (R, error) { return mesh.RequestOwner[R](ctx, c.Conn, shard, verb, request) })
}

func incomplete(err error, progress string, n int64) error {
	e := shardhost.CauseOf(err)
	return protocol.Errorf(e.Code, progress+"; repeat the request for the rest: %s", n, e.Message)
}

func unknownQueues(r wire.QueuesRequest) error {
	what := "queue " + r.Queue + " does not exist"
	switch {
	case r.Topic != "":
		what = "topic " + r.Topic + " has no subscribers"
	case r.Execution != "":
		what = "execution " + r.Execution + " has no queues"
	}
	return protocol.Errorf(protocol.CodeNotFound, "%s: run `waybill queue ls` to list the queues", what)
}

func checkSelector(r wire.QueuesRequest) error {
	switch r.Queue + r.Topic + r.Execution {
	case "":
	case r.Queue:
		return checkQueue(r.Queue)
	case r.Topic:
		return scope.CheckTopic(r.Topic)
	case r.Execution:
		return scope.CheckExecution(r.Execution)
	}
	return protocol.Errorf(protocol.CodeInvalidArgs, "invalid selection of queues: set exactly one of queue, topic and execution")
}

func checkQueue(name string) error {
	_, err := scope.Ledger{}.Parse(name)
	return err
}
