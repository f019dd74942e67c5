package meshconfig

import (
	"context"
	"encoding/json"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/registry/internal/fanout"
	"github.com/waybill-mq/waybill/services/registry/internal/registrytest"
)

func TestMain(m *testing.M) { meshtest.Main(m) }

func document(t *testing.T, text string) config.Document {
	t.Helper()
	d, err := config.ParseDocument([]byte(text))
	registrytest.NoError(t, err)
	return d
}

func newManager(t *testing.T, env *registrytest.Env, o Options) *Manager {
	t.Helper()
	o.Conn, o.Bucket, o.Shards, o.Logger = env.Conn, env.Bucket, fanout.New(env.JetStream), env.Logger
	o.Subscriptions = func(context.Context) ([]wire.Subscription, error) { return nil, nil }
	m := New(o)
	registrytest.NoError(t, m.Init(t.Context()))
	return m
}

func edit(t *testing.T, m *Manager, change string) (wire.ConfigEditReply, error) {
	t.Helper()
	return m.Edit(t.Context(), wire.ConfigEdit{Change: json.RawMessage(change), Actor: "ops"})
}

// serveShard simulates a mesh with one router shard whose queues hold the given numbers of jobs.
func serveShard(t *testing.T, env *registrytest.Env, ready, delayed int64) {
	t.Helper()
	env.AddShards(t, "router", 1)
	registrytest.Respond(t, env, wire.SubjectRouterShard+"*."+wire.VerbConfigure, func(string, wire.Settings) (protocol.Empty, error) { return protocol.Empty{}, nil })
	registrytest.Respond(t, env, wire.SubjectRouterShard+"*."+wire.VerbDefine, func(_ string, q wire.ShardDefineRequest) (wire.ShardDefineReply, error) {
		if q.Purge {
			return wire.ShardDefineReply{Discarded: ready}, nil
		}
		return wire.ShardDefineReply{Jobs: ready}, nil
	})
	registrytest.Respond(t, env, wire.OpDelayedList.Subject, func(string, wire.DelayedListRequest) (wire.DelayedPage, error) {
		return wire.DelayedPage{Total: delayed}, nil
	})
	registrytest.Respond(t, env, wire.OpDelayedCancel.Subject, func(string, wire.DelayedOpRequest) (wire.DelayedOpReply, error) {
		return wire.DelayedOpReply{Count: delayed}, nil
	})
}

const rabbitAdapter = `{"adapter":{"name":"rabbitmq","config":{"amqp_url":"amqp://one"}}}`

func TestInit_StoresNothingIfVerifyFails(t *testing.T) {
	env := registrytest.New(t)
	m := newManager(t, env, Options{})
	m.o.Startup = Startup{Seed: document(t, rabbitAdapter), Verify: func(context.Context, wire.Placement) error {
		return protocol.Errorf(protocol.CodeUnavailable, "connection refused")
	}}
	registrytest.WantError(t, m.Init(t.Context()), protocol.CodeUnavailable, "connection refused")
	stored, err := m.Get(t.Context(), wire.ConfigRequest{})
	registrytest.NoError(t, err)
	registrytest.Equal(t, "stored revision", stored.Revision, 0)
	_, err = m.Edit(t.Context(), wire.ConfigEdit{Change: json.RawMessage(`{}`), IfRevision: new(uint64(7))})
	registrytest.WantError(t, err, protocol.CodeConflict, "no stored configuration")
}

func TestEdit_ConflictsOnlyOnSameKeys(t *testing.T) {
	for concurrent, conflicts := range map[string]bool{
		`{"subscriber_retention_ms":2}`:                                     true,
		`{"observers":{"observer_grace_ms":2}}`:                             false,
		`{"subscriber_retention_ms":1,"observers":{"observer_grace_ms":2}}`: false,
	} {
		env := registrytest.New(t)
		m, other := newManager(t, env, Options{}), newManager(t, env, Options{})
		interfere := sync.OnceFunc(func() {
			_, err := edit(t, other, concurrent)
			registrytest.NoError(t, err)
		})
		_, err := m.editConfig(t.Context(), configEdit{change: func(now *State) (config.Document, error) {
			interfere()
			return now.doc.set.Merge(document(t, `{"subscriber_retention_ms":1}`)), nil
		}})
		if conflicts {
			registrytest.WantError(t, err, protocol.CodeConflict, "same keys")
			continue
		}
		registrytest.NoError(t, err)
		if got := m.Settings(); got.SubscriberRetentionMs != 1 || got.Observers.ObserverGraceMs != 2 {
			t.Errorf("got settings %+v, want both edits", got)
		}
	}
}

func TestEdit_OfflineRejectsQueueChanges(t *testing.T) {
	env := registrytest.New(t)
	env.AddShards(t, "router", 1) // no owner would confirm the edit
	m := newManager(t, env, Options{Offline: true})
	_, err := edit(t, m, `{"queue_configs":{"mail":{}}}`)
	registrytest.WantError(t, err, protocol.CodeUnavailable, "mail")
	_, err = edit(t, m, `{"subscriber_retention_ms":1}`)
	registrytest.NoError(t, err)
}

func TestDefine_PatchesDefinition(t *testing.T) {
	env := registrytest.New(t)
	serveShard(t, env, 0, 0)
	m := newManager(t, env, Options{})
	for _, step := range []struct {
		patch      string
		changed    bool
		retries    int
		groupField string
	}{
		{`{"type":"fifo","message_group_field":"user","max_retries":7}`, true, 7, "user"},
		{`{"max_retries":7}`, false, 7, "user"},
		{`{"type":"standard"}`, true, 7, ""},
		{`{"max_retries":null}`, true, protocol.DefaultMaxRetries, ""},
	} {
		reply, err := m.Define(t.Context(), protocol.DefineRequest{Queue: "mail", Config: json.RawMessage(step.patch)})
		registrytest.NoError(t, err)
		if got := m.Current().Definition("mail"); reply.Changed != step.changed || got.MaxRetries != step.retries || got.GroupField != step.groupField {
			t.Errorf("got %+v and changed = %v, want %+v", got, reply.Changed, step)
		}
	}
}

func TestNamedQueue_WithJobsNeedsPurge(t *testing.T) {
	env := registrytest.New(t)
	serveShard(t, env, 2, 3)
	m := newManager(t, env, Options{Startup: Startup{Seed: document(t, `{"queue_configs":{"mail":{}}}`)}})
	_, err := m.Define(t.Context(), protocol.DefineRequest{Queue: "mail", Config: json.RawMessage(`{"type":"fifo","message_group_field":"user"}`)})
	registrytest.WantError(t, err, protocol.CodeConflict, "still holds jobs (5)")
	_, err = m.RemoveQueue(t.Context(), wire.QueueRemoveRequest{Queue: "mail"})
	registrytest.WantError(t, err, protocol.CodeConflict, "still holds jobs (5)")
	reply, err := m.RemoveQueue(t.Context(), wire.QueueRemoveRequest{Queue: "mail", Purge: true})
	registrytest.NoError(t, err)
	if !reply.Removed || reply.Discarded != 5 || m.Current().Definition("mail") != nil {
		t.Errorf("got %+v, want the queue removed with 5 discarded jobs", reply)
	}
}

func TestRetirementBlocker_RequiresConfirmedEmptyBroker(t *testing.T) {
	env := registrytest.New(t)
	m := newManager(t, env, Options{})
	for want, broker := range map[string]wire.BrokerInfo{
		"":                  {Counted: true},
		"cannot be counted": {},
		"1 ready":           {Counted: true, Ready: 1},
		"1 delayed":         {Counted: true, Delayed: 1},
		"1 in flight":       {Counted: true, InFlight: 1},
		"1 dead":            {Counted: true, Dead: 1},
		"missing":           {Counted: true, Missing: 1},
		"counters":          {Counted: true, UnreconciledQueues: 1},
		"unbound":           {Counted: true, PendingOps: 1},
	} {
		page, err := json.Marshal(wire.BrokersPage{Shards: []string{"router-00"}, Total: 1, Revision: 2, Brokers: []wire.BrokerInfo{broker}})
		registrytest.NoError(t, err)
		sub, err := env.Conn.Subscribe(wire.OpBrokers.Subject, func(m *nats.Msg) { _ = m.Respond(page) })
		registrytest.NoError(t, err)
		for revision, want := range map[uint64]string{2: want, 3: "latest configuration"} {
			got, err := m.retirementBlocker(t.Context(), "id", revision)
			if err != nil || !strings.Contains(got, want) || (got == "") != (want == "") {
				t.Errorf("%+v at revision %d: got %q, %v; want %q", broker, revision, got, err, want)
			}
		}
		registrytest.NoError(t, sub.Unsubscribe())
	}
}

func TestRetirementBlocker_RequiresReplyForEachShard(t *testing.T) {
	env := registrytest.New(t)
	m := newManager(t, env, Options{})
	for range 2 { // the previous and the current owner of one shard
		meshtest.Reply(t, env.Conn, wire.OpBrokers.Subject, wire.BrokersPage{
			Shards: []string{"router-00"}, Total: 2, Brokers: []wire.BrokerInfo{{Counted: true}},
		})
	}
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond) // ends the wait for the other shard
	defer cancel()
	if got, err := m.retirementBlocker(ctx, "id", 0); got == "" && err == nil {
		t.Error("the broker can be retired, want a blocker because router-01 did not reply")
	}
}

func TestPlacement_BrokerKeepsIDAtNewAddress(t *testing.T) {
	before := newState(&configDoc{set: document(t, rabbitAdapter)})
	after := newState(&configDoc{set: document(t, strings.Replace(rabbitAdapter, "one", "two", 1))})
	after.updatePlacement(before, nil)
	if len(after.brokers) != 2 || after.placement().Revision != 1 {
		t.Fatalf("got placement %+v, want the old and the new broker at revision 1", after.placement())
	}
	registrytest.NoError(t, after.mergeDuplicates(before, []wire.DuplicateBroker{{ID: after.brokers[0].ID, Other: after.brokers[1].ID}}))
	if got := after.doc.Brokers; len(got) != 1 || got[0].ID != before.brokers[0].ID || !strings.Contains(got[0].Address, "two") {
		t.Errorf("got brokers %+v, want the new address with id %s", got, before.brokers[0].ID)
	}
	registrytest.Equal(t, "broker kind", after.BrokerKind("news::@g"), "rabbitmq")
	registrytest.Equal(t, "has remote brokers", after.HasRemoteBrokers(), true)
}

func TestCache_KeepsNewestRevision(t *testing.T) {
	m := New(Options{})
	for _, revision := range []uint64{2, 1} {
		m.cache(newState(&configDoc{revision: revision}))
	}
	registrytest.Equal(t, "revision", m.Settings().Revision, 2)
}
