package fanout

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/registry/internal/registrytest"
)

func TestMain(m *testing.M) { meshtest.Main(m) }

const shards = 4

func newClient(t *testing.T) (*Client, *registrytest.Env) {
	t.Helper()
	env := registrytest.New(t)
	env.AddShards(t, "router", shards)
	return New(env.JetStream), env
}

// queueOn returns the name of a queue that belongs to the given router shard.
func queueOn(shard int) string {
	for i := 0; ; i++ {
		if queue := "topic" + strconv.Itoa(i) + "::@g"; shardmap.Index(queue, shards) == shard {
			return queue
		}
	}
}

func TestSyncWorker_ContactsEachAffectedShardOnce(t *testing.T) {
	c, env := newClient(t)
	var got registrytest.Recorder[string]
	registrytest.Respond(t, env, wire.SubjectRouterShard+"*."+wire.VerbSyncWorker, func(subject string, q wire.WorkerChanged) (protocol.Empty, error) {
		got.Add(subject + " " + q.Worker.ID)
		return protocol.Empty{}, nil
	})
	event := func() wire.WorkerChanged { return wire.WorkerChanged{Worker: wire.Worker{ID: "w"}} }
	registrytest.NoError(t, c.SyncWorker(t.Context(), event, []string{queueOn(3), queueOn(1), queueOn(3)}))
	registrytest.Equal(t, "requests", slices.Sorted(slices.Values(got.Take())), []string{
		wire.OwnerSubject("router-01", wire.VerbSyncWorker) + " w", wire.OwnerSubject("router-03", wire.VerbSyncWorker) + " w",
	})
}

func TestConfigure_NamesTheFirstFailedShard(t *testing.T) {
	c, env := newClient(t)
	registrytest.Respond(t, env, wire.SubjectRouterShard+"*."+wire.VerbConfigure, func(subject string, _ wire.Settings) (protocol.Empty, error) {
		if strings.Contains(subject, "router-00") || strings.Contains(subject, "router-02") {
			return protocol.Empty{}, protocol.Errorf(protocol.CodeInternal, "broken")
		}
		return protocol.Empty{}, nil
	})
	registrytest.WantError(t, c.Configure(t.Context(), wire.Settings{}), protocol.CodeInternal, "shard router-00: broken")
}

func TestValidate_NeedsTheConsentOfEveryShard(t *testing.T) {
	c, env := newClient(t)
	for shard, err := range []error{nil, protocol.Errorf(protocol.CodeInternal, "broken"), protocol.Errorf(protocol.CodeUnsupported, "no priorities")} {
		registrytest.Respond(t, env, wire.OwnerSubject(shardmap.Name("router", shard), wire.VerbValidate), func(_ string, q wire.ValidateRequest) (wire.ValidateReply, error) {
			return wire.ValidateReply{Warnings: []string{q.Subscriptions[0].Queue}}, err
		})
	}
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	_, err := c.Validate(ctx, []wire.Subscription{{Queue: queueOn(3)}})
	registrytest.WantError(t, err, protocol.CodeUnavailable, "router-03")
	_, err = c.Validate(t.Context(), []wire.Subscription{{Queue: queueOn(0)}, {Queue: queueOn(1)}})
	registrytest.WantError(t, err, protocol.CodeInternal, "router-01")
	warnings, err := c.Validate(t.Context(), []wire.Subscription{{Queue: queueOn(0)}})
	registrytest.NoError(t, err)
	registrytest.Equal(t, "warnings", warnings, []string{queueOn(0)})
	_, err = c.Validate(t.Context(), []wire.Subscription{{Queue: queueOn(0)}, {Queue: queueOn(2)}})
	registrytest.WantError(t, err, protocol.CodeUnsupported, "no priorities")
}

func TestCheckRoutes_NeedsReplyOnlyForRestrictedUser(t *testing.T) {
	c, _ := newClient(t)
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	restricted, subs := wire.Restrictions{Applications: []string{"shop"}}, []wire.Subscription{{Queue: "/queue/billing-1/shop.r"}}
	registrytest.NoError(t, c.CheckRoutes(t.Context(), subs, wire.Restrictions{}))
	registrytest.NoError(t, c.CheckRoutes(t.Context(), []wire.Subscription{{Queue: queueOn(0)}}, restricted))
	registrytest.WantError(t, c.CheckRoutes(ctx, subs, restricted), protocol.CodeUnavailable, "has not confirmed")
}

func TestValidate_ChecksRoutePrioritiesOnEveryShard(t *testing.T) {
	c, env := newClient(t)
	shards := []string{"router-00", "router-01", "router-02", "router-03"}
	for _, shard := range shards {
		registrytest.Respond(t, env, wire.OwnerSubject(shard, wire.VerbValidate), func(string, wire.ValidateRequest) (wire.ValidateReply, error) {
			return wire.ValidateReply{Warnings: []string{shard, "shared"}}, nil
		})
	}
	warnings, err := c.Validate(t.Context(), []wire.Subscription{{Execution: "*", Queue: "/queue/*/r", MaxPriority: 5}})
	registrytest.NoError(t, err)
	registrytest.Equal(t, "warnings", warnings, append(shards, "shared"))
}

func TestEffectivePolicies_MatchRequestOrder(t *testing.T) {
	c, env := newClient(t)
	for _, shard := range []string{"router-00", "router-01"} {
		registrytest.Respond(t, env, wire.OwnerSubject(shard, wire.VerbValidate), func(_ string, q wire.ValidateRequest) (r wire.ValidateReply, err error) {
			for _, sub := range q.Subscriptions {
				r.Effective = append(r.Effective, wire.EffectivePolicy{MaxRetries: sub.MaxRetries})
			}
			return r, nil
		})
	}
	got, err := c.EffectivePolicies(t.Context(), []wire.Subscription{
		{Queue: queueOn(1), MaxRetries: 1}, {Queue: queueOn(2), MaxRetries: 2}, {Queue: queueOn(0), MaxRetries: 3}, {Queue: queueOn(1), MaxRetries: 4},
	})
	registrytest.NoError(t, err)
	registrytest.Equal(t, "policies", got, []*wire.EffectivePolicy{{MaxRetries: 1}, nil, {MaxRetries: 3}, {MaxRetries: 4}})
}

func TestClient_BeforeFirstRouter(t *testing.T) {
	env := registrytest.New(t)
	c := New(env.JetStream)
	registrytest.NoError(t, c.Configure(t.Context(), wire.Settings{}))
	_, err := c.DeleteQueue(t.Context(), "q")
	registrytest.WantError(t, err, protocol.CodeUnavailable, "no router has started")
	if stream, err := c.RouterStream(t.Context()); stream != nil || err != nil {
		t.Errorf("RouterStream = %v, %v; want nil, nil", stream, err)
	}
	env.AddShards(t, "router", shards)
	n, err := c.shardCount(t.Context())
	registrytest.NoError(t, err)
	registrytest.Equal(t, "shards after the first start", n, shards)
}
