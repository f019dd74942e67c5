package execution

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
)

// requestValidity is how long a request to remove an execution's messages stays valid. With
// clientwire.MaxClockSkew, it is less than MinRetention.
const requestValidity = time.Minute

// MaxDepthQueries is the capacity of Services.DepthSlots.
const MaxDepthQueries = 8

// Services queries the other places that hold an execution's state. Its methods block.
type Services struct {
	Conn      *nats.Conn
	ShardName string
	Targets   shardenv.Targets
	// DepthSlots has an element for each running depth query of the router. Its capacity keeps many executions from
	// overloading a broker.
	DepthSlots chan struct{}
}

// complete adds the messages outside the shard to c. It sets c.doubt if they are not known when ctx ends.
func (s Services) complete(ctx context.Context, c *snapshot) {
	// A dead letter is removed from a broker only after the dlq service has stored it, so brokers come first.
	remote := slices.DeleteFunc(slices.Collect(maps.Values(c.routes)), func(r *routeSnapshot) bool { return len(r.brokers) == 0 })
	for _, r := range c.routes {
		if len(r.brokers) == 0 { // its broker was retired
			r.InHandover += r.onBrokers
		}
	}
	brokerErr := shardenv.QueryEach(remote, func(r *routeSnapshot) error {
		select {
		case s.DepthSlots <- struct{}{}:
			defer func() { <-s.DepthSlots }()
			return r.addDepths(ctx)
		case <-ctx.Done():
			return protocol.Errorf(protocol.CodeUnavailable, "broker %s was not queried in time, because earlier queries have not finished", r.brokers[0].Name())
		}
	})

	for _, r := range remote {
		if c.state == protocol.ExecutionFailed && r.deadItems > 0 { // they were blocked when it failed, and are back on the broker
			r.blocked = max(r.blocked, min(r.onBrokers, r.Pending()))
		}
	}
	q := wire.HoldingsRequest{Execution: c.id, Run: c.run, Purge: c.purge, Expires: c.takenAt.Add(requestValidity)}
	delayed, dead, err := s.holdings(ctx, q, c.sparesDeadLetters)
	mayEnd := c.absent > 0 || c.state == protocol.ExecutionRunning || c.state == protocol.ExecutionFailed && c.total().Dead == 0 && !hasStored(dead)
	if q.Confirm = cmp.Or(brokerErr, err) == nil && mayEnd && c.isIdle() && !hasStored(delayed); q.Confirm {
		delayed, dead, err = s.holdings(ctx, q, c.sparesDeadLetters)
	}
	c.isConfirmed, c.isBrokerDown = q.Confirm, brokerErr != nil
	c.addHoldings(delayed, dead)
	if err = cmp.Or(brokerErr, err); err != nil {
		c.doubt = protocol.AsError(err).Message
	}
}

func hasStored(reply wire.HoldingsReply) bool {
	for _, h := range reply.Routes {
		if h.Stored > 0 {
			return true
		}
	}
	return false
}

func (c *snapshot) addHoldings(delayed, dead wire.HoldingsReply) {
	for name, h := range delayed.Routes {
		r := c.route(name)
		r.Delayed, r.InHandover, r.Discarded = r.Delayed+h.Stored, r.InHandover+h.Returning, r.Discarded+h.Discarded
	}
	c.deadBytes, c.isRedriving = dead.Bytes, dead.IsRedriving
	for name, h := range dead.Routes {
		r := c.route(name)
		r.Dead, r.InHandover, r.Discarded = r.Dead+h.Stored, r.InHandover+h.Returning, r.Discarded+h.Discarded
	}
	for _, r := range c.routes {
		r.blocked = max(r.blocked, min(r.Ready, r.maybeBlocked))
		if r.Dead == 0 { // the blocking dead letters were discarded, so their groups are about to continue
			r.blocked = 0
		}
	}
}

func (r *routeSnapshot) addDepths(ctx context.Context) error {
	isIdle := r.Pending() == 0
	var seen, unacked int64
	for i := range r.brokers {
		d, err := r.brokers[i].AdjustedDepth(ctx)
		if err != nil {
			return err
		}
		r.Ready, r.Delayed, r.Dead = r.Ready+d.Ready, r.Delayed+d.Delayed, r.Dead+d.Dead
		r.reported, r.deadOnBrokers = r.reported+d.Ready, r.deadOnBrokers+d.Dead
		seen, unacked = seen+d.Ready+d.Delayed+d.Dead, unacked+d.Unacked
	}
	// A broker omits a message from its depth while sending it to the shard or moving it between its own queues.
	if unseen := max(unacked, r.expected.Messages-seen, r.onBrokers-r.Ready-r.Delayed); isIdle && unseen > 0 {
		r.InHandover, r.isMissing = unseen, r.expected.Missing > 0
	}
	return nil
}

// holdings sends q to the retry shard and the DLQ shard. With sparesDeadLetters, q.Purge applies only to the former.
func (s Services) holdings(ctx context.Context, q wire.HoldingsRequest, sparesDeadLetters bool) (delayed, dead wire.HoldingsReply, err error) {
	retry, dlq := s.Targets.Of(s.ShardName)
	if retry == "" {
		return delayed, dead, protocol.Errorf(protocol.CodeUnavailable, "the router has not found the retry and dlq services yet")
	}
	replies, err := mesh.FanOut([]string{retry, dlq}, func(shard string) (wire.HoldingsReply, error) {
		q := q
		q.Purge = q.Purge && (shard == retry || !sparesDeadLetters)
		reply, err := mesh.Query[wire.HoldingsReply](ctx, s.Conn, wire.OwnerSubject(shard, wire.VerbHoldings), q)
		if err != nil {
			err = protocol.Errorf(protocol.CodeUnavailable, "shard %s of the %s service is unavailable: %s", shard, shardmap.ServiceOf(shard), protocol.AsError(err).Message)
		}
		return reply, err
	})
	return replies[0], replies[1], err
}
