package workers

import (
	"context"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry/internal/fanout"
	"github.com/waybill-mq/waybill/services/registry/internal/meshconfig"
	"github.com/waybill-mq/waybill/services/registry/internal/registrytest"
)

func TestMain(m *testing.M) { meshtest.Main(m) }

// newDirectory returns a directory without background tasks, so its cache follows only its own writes.
func newDirectory(env *registrytest.Env) *Directory {
	return New(Options{
		Conn: env.Conn, Bucket: env.Bucket, Shards: fanout.New(env.JetStream), Config: meshconfig.New(meshconfig.Options{}),
		Logger: env.Logger, KeepaliveTimeout: time.Minute, Applications: noDeclarations{},
	})
}

type noDeclarations struct{ Applications }

func (noDeclarations) CheckOverride(_ context.Context, _ string, _, _ protocol.QueueOptions) error {
	return nil
}

func register(t *testing.T, d *Directory, worker string, revision uint64, subs ...clientwire.SubscriptionSpec) clientwire.RegisterReply {
	t.Helper()
	reply, err := d.Register(t.Context(), clientwire.RegisterRequest{WorkerID: worker, Name: worker, Revision: revision, Subscriptions: subs})
	registrytest.NoError(t, err)
	return reply
}

func TestRegister_ChecksBucketWhenCacheIsStale(t *testing.T) {
	env := registrytest.New(t)
	a, b := newDirectory(env), newDirectory(env)
	register(t, a, "w1", 2, clientwire.SubscriptionSpec{Ref: "r", Execution: "e", Route: "r", Type: protocol.TypeFIFO})
	_, err := b.Register(t.Context(), clientwire.RegisterRequest{WorkerID: "w1", Revision: 1})
	registrytest.WantError(t, err, protocol.CodeConflict, "older than the stored revision 2")
	reply := register(t, b, "w2", 1, clientwire.SubscriptionSpec{Ref: "r", Execution: "e", Route: "r", Type: protocol.TypeConcurrent})
	if len(reply.Refused) != 1 || reply.Refused[0].Error.Code != protocol.CodeConflict {
		t.Errorf("got refusals %+v, want CONFLICT for the contradicting ordering", reply.Refused)
	}
}

func TestDeregister_AppliesConcurrentRemoval(t *testing.T) {
	for _, purged := range []bool{false, true} {
		for revision := range uint64(2) {
			d := newDirectory(registrytest.New(t))
			register(t, d, "w", revision, clientwire.SubscriptionSpec{Ref: "r", Execution: "e", Route: "r"})
			marker := *d.cache.worker("w")
			marker.Removed, marker.Subscriptions = true, nil
			registrytest.NoError(t, d.store.put(t.Context(), &marker))
			if purged {
				registrytest.NoError(t, d.store.remove(t.Context(), &marker))
			}
			_, err := d.Deregister(t.Context(), clientwire.DeregisterRequest{WorkerID: "w", Revision: revision})
			registrytest.NoError(t, err)
			if listed, err := d.Workers(t.Context()); err != nil || len(listed) != 0 {
				t.Errorf("purged %v, revision %d: got %d listed workers after Deregister, want 0", purged, revision, len(listed))
			}
		}
	}
}

func TestForgetOptions_KeepsLaterOptions(t *testing.T) {
	d := newDirectory(registrytest.New(t))
	register(t, d, "w1", 1, clientwire.SubscriptionSpec{Ref: "1", Execution: "e", Route: "earlier", MaxRetries: 7})
	limit := time.Now()
	register(t, d, "w2", 1, clientwire.SubscriptionSpec{Ref: "1", Execution: "e", Route: "later", MaxRetries: 7})
	_, err := d.ForgetOptions(t.Context(), wire.ForgetOptionsRequest{Execution: "e", Before: limit})
	registrytest.NoError(t, err)
	for route, want := range map[string]int{"earlier": 0, "later": 7} {
		policy, err := d.Policy(t.Context(), wire.PolicyRequest{Queue: scope.ScopedName("e", route)})
		registrytest.NoError(t, err)
		registrytest.Equal(t, "max_retries of "+route, policy.MaxRetries, want)
	}
}

func TestRemoveObserver_DiscardsMessagesAndFreesID(t *testing.T) {
	env := registrytest.New(t)
	env.AddShards(t, "router", 1)
	deletions := []wire.DeleteQueueReply{{Known: true, Discarded: 2, Remaining: 1}, {Discarded: 1, DeadLetters: 4}, {}}
	registrytest.Respond(t, env, wire.SubjectRouterShard+"*."+wire.VerbDeleteQueue, func(string, wire.DeleteQueueRequest) (r wire.DeleteQueueReply, err error) {
		r, deletions = deletions[0], deletions[1:]
		return r, nil
	})
	for _, subject := range []string{wire.SubjectRouterShard + "*." + wire.VerbSyncWorker, wire.OpDelayedCancel.Subject, wire.OpDLQDiscard.Subject} {
		registrytest.Respond(t, env, subject, func(string, protocol.Empty) (protocol.Empty, error) { return protocol.Empty{}, nil })
	}
	d, observer := newDirectory(env), clientwire.SubscriptionSpec{Ref: "r", Kind: protocol.KindObserve, Topic: "news", ObserverID: "a"}
	q := wire.ObserverRemoveRequest{Queue: register(t, d, "w1", 1, observer).Subscriptions[0].Queue}
	_, err := d.RemoveObserver(t.Context(), q)
	registrytest.WantError(t, err, protocol.CodeConflict, "observed by w1")
	_, err = d.Deregister(t.Context(), clientwire.DeregisterRequest{WorkerID: "w1"})
	registrytest.NoError(t, err)
	registrytest.Equal(t, "refusals within the grace period", len(register(t, d, "w2", 1, observer).Refused), 1)
	got, err := d.RemoveObserver(t.Context(), q)
	registrytest.NoError(t, err)
	registrytest.Equal(t, "reply", got, wire.ObserverRemoveReply{Queue: q.Queue, Discarded: 3, DeadLetters: 4})
	_, err = d.RemoveObserver(t.Context(), q)
	registrytest.WantError(t, err, protocol.CodeNotFound, q.Queue)
	registrytest.Equal(t, "refusals after the removal", len(register(t, d, "w2", 2, observer).Refused), 0)
}
