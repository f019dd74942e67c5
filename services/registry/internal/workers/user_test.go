package workers

import (
	"context"
	"encoding/json"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry/internal/registrytest"
)

// tenantA restricts a user to the names that start with "a".
var tenantA = wire.Restrictions{Executions: []string{"a"}, Topics: []string{"a.>"}, Namespaces: []string{"a"}}

// newUserDirectory returns a directory with the worker users alice, restricted to tenantA, and bob.
func newUserDirectory(t *testing.T) (*Directory, *registrytest.Env) {
	t.Helper()
	env := registrytest.New(t)
	env.AddShards(t, "router", 1)
	meshtest.Reply(t, env.Conn, wire.SubjectRouterShard+"*."+wire.VerbSyncWorker, protocol.Empty{})
	meshtest.Reply(t, env.Conn, wire.SubjectRouterShard+"*."+wire.VerbValidate, wire.ValidateReply{})
	d := newDirectory(env)
	var err error
	d.users, err = users.Open(t.Context(), env.JetStream, nil)
	registrytest.NoError(t, err)
	addUser(t, d, "alice", tenantA)
	addUser(t, d, "bob", wire.Restrictions{})
	return d, env
}

func addUser(t *testing.T, d *Directory, name string, r wire.Restrictions) {
	t.Helper()
	_, err := d.users.Add(t.Context(), wire.UserAddRequest{Name: name, Role: wire.RoleWorker, Restrictions: r})
	registrytest.NoError(t, err)
}

func as(t *testing.T, user string) context.Context {
	t.Helper()
	return mesh.WithUser(t.Context(), user)
}

func registerAs(t *testing.T, d *Directory, user, worker string, subs ...clientwire.SubscriptionSpec) clientwire.RegisterReply {
	t.Helper()
	reply, err := d.Register(as(t, user), clientwire.RegisterRequest{WorkerID: worker, Name: "host", Revision: 1, Subscriptions: subs})
	registrytest.NoError(t, err)
	return reply
}

func workerIDs(d *Directory) (ids []string) {
	for _, doc := range d.cache.all() {
		ids = append(ids, doc.ID)
	}
	return ids
}

func TestRegister_BindsWorkerToUser(t *testing.T) {
	d, _ := newUserDirectory(t)
	observer := clientwire.SubscriptionSpec{Ref: "r", Kind: protocol.KindObserve, Topic: "a.news"}
	for _, c := range []struct{ user, id, want string }{
		{"alice", "alice:x", "a.news::observer:alice:x"}, {"bob", "alice:x", "a.news::observer:bob:alice:x"},
	} {
		observer.ObserverID = c.id
		reply := registerAs(t, d, c.user, "w", observer)
		sub, w := reply.Subscriptions[0], d.cache.worker(c.user+"/w")
		registrytest.Equal(t, "user, name, queue and subject", []string{reply.User, w.Name, sub.Queue, sub.Deliver},
			[]string{c.user, c.user + "/host", c.want, wire.DeliverSubject(c.user, sub.ID)})
	}
	observer.ObserverID = ""
	if got := registerAs(t, d, "alice", "w2", observer).Subscriptions[0].Queue; !strings.HasPrefix(got, "a.news::observer:alice:") {
		t.Errorf("got default queue %s, want an observer id that starts with alice:", got)
	}
	observer.ObserverID = strings.Repeat("x", 200)
	_, err := d.Register(as(t, "alice"), clientwire.RegisterRequest{WorkerID: "w3", Subscriptions: []clientwire.SubscriptionSpec{observer}})
	registrytest.WantError(t, err, protocol.CodeInvalidName, "the limit is 194")
	_, err = d.Register(as(t, "carol"), clientwire.RegisterRequest{WorkerID: "w"})
	registrytest.WantError(t, err, protocol.CodeForbidden, "waybill user add carol")
}

func TestDeregister_CannotNameAnotherUsersWorker(t *testing.T) {
	d, _ := newUserDirectory(t)
	registerAs(t, d, "alice", "w")
	for _, user := range []string{"", "bob"} {
		_, err := d.Deregister(as(t, user), clientwire.DeregisterRequest{WorkerID: "w", Revision: 1 << 62})
		registrytest.NoError(t, err)
		_, err = d.Deregister(as(t, user), clientwire.DeregisterRequest{WorkerID: "alice/w", Revision: 1 << 62})
		registrytest.WantError(t, err, protocol.CodeInvalidName, "alice/w")
		_, err = d.Register(as(t, user), clientwire.RegisterRequest{WorkerID: "alice/w", Revision: 1 << 62})
		registrytest.WantError(t, err, protocol.CodeInvalidName, "alice/w")
	}
	registrytest.Equal(t, "workers", workerIDs(d), []string{"alice/w"})
	registerAs(t, d, "alice", "w")
}

func TestRegister_EnforcesRestrictionsWithoutSideEffects(t *testing.T) {
	d, env := newUserDirectory(t)
	permitted := clientwire.SubscriptionSpec{Ref: "ok", Kind: protocol.KindObserve, Topic: "a.news", MaxRetries: 9}
	for _, sub := range []clientwire.SubscriptionSpec{
		{Execution: "b", Route: "r"},
		{Kind: protocol.KindListen, Topic: "/topic/b.news"},
		{Kind: protocol.KindObserve, Topic: "a.news", Execution: "b"},
		{Kind: protocol.KindObserve, Topic: "a.news", Group: "webhook:mail"},
		{Kind: protocol.KindObserve, Topic: "a.news", Target: &clientwire.FunctionSpec{ID: "f"}},
		{FunctionID: protocol.FunctionOnMessage, Args: json.RawMessage(`{"queue":"b.news"}`)},
		{FunctionID: clientwire.FeedWorkers},
	} {
		sub.Ref = "r"
		_, err := d.Register(as(t, "alice"), clientwire.RegisterRequest{WorkerID: "w", Subscriptions: []clientwire.SubscriptionSpec{permitted, sub}})
		registrytest.WantError(t, err, protocol.CodeForbidden, "")
	}
	functions := []clientwire.DeclaredFunction{{Namespace: "b", ID: "f"}}
	_, err := d.Register(as(t, "alice"), clientwire.RegisterRequest{WorkerID: "w", Functions: functions})
	registrytest.WantError(t, err, protocol.CodeForbidden, `namespace "b"`)
	keys, err := env.Bucket.Keys(t.Context(), ">")
	registrytest.NoError(t, err)
	registrytest.Equal(t, "stored keys", keys, nil)
	registerAs(t, d, "alice", "w", permitted)
	registrytest.Equal(t, "restrictions in the record", d.cache.worker("alice/w").Restrictions, tenantA)
}

func TestRegister_HidesOtherUsersFromRestrictedUser(t *testing.T) {
	d, _ := newUserDirectory(t)
	_, err := d.Register(as(t, "bob"), clientwire.RegisterRequest{
		WorkerID: "w", Name: "secret", Functions: []clientwire.DeclaredFunction{{Namespace: "b", ID: "f"}},
		Subscriptions: []clientwire.SubscriptionSpec{{Ref: "r", Name: "secret", Execution: "a", Route: "r", MaxRetries: 2, Type: protocol.TypeFIFO}},
	})
	registrytest.NoError(t, err)
	warned := registerAs(t, d, "alice", "w1", clientwire.SubscriptionSpec{Ref: "r", Execution: "a", Route: "r", MaxRetries: 3})
	refused := registerAs(t, d, "alice", "w2", clientwire.SubscriptionSpec{Ref: "r", Execution: "a", Route: "r", Type: protocol.TypeConcurrent})
	for _, text := range []string{warned.Warnings[0], refused.Refused[0].Error.Message} {
		if strings.Contains(text, "secret") || !strings.Contains(text, "another user") {
			t.Errorf("got %q, want a reference to another user without names", text)
		}
	}
	_, err = d.Register(as(t, "alice"), clientwire.RegisterRequest{WorkerID: "w", Subscriptions: []clientwire.SubscriptionSpec{{Ref: "r", FunctionID: "f"}}})
	registrytest.WantError(t, err, protocol.CodeFunctionNotFound, "")
}

func TestRemoveRevoked_RecreatedUserInheritsNothing(t *testing.T) {
	d, env := newUserDirectory(t)
	registerAs(t, d, "alice", "old")
	registerAs(t, d, "bob", "w")
	registrytest.NoError(t, d.users.Remove(t.Context(), "alice"))
	addUser(t, d, "alice", tenantA)
	registerAs(t, d, "alice", "new")
	other := newDirectory(env) // its cache is empty
	other.users = d.users
	registrytest.NoError(t, other.RemoveRevoked(t.Context(), "alice"))
	for id, want := range map[string]bool{"alice/old": false, "alice/new": true, "bob/w": true} {
		doc, err := d.store.worker(t.Context(), id)
		registrytest.NoError(t, err)
		registrytest.Equal(t, id+" is stored", doc != nil, want)
	}
}

func TestRegister_UserRemovedDuringRegistration(t *testing.T) {
	d, _ := newUserDirectory(t)
	alice, err := d.users.Get(t.Context(), "alice")
	registrytest.NoError(t, err)
	doc, _, err := d.buildRecord(t.Context(), &clientwire.RegisterRequest{WorkerID: "alice/w"}, alice, nil)
	registrytest.NoError(t, err)
	registrytest.NoError(t, d.users.Remove(t.Context(), "alice"))
	registrytest.NoError(t, d.RemoveRevoked(t.Context(), "alice"))
	addUser(t, d, "alice", wire.Restrictions{})
	registrytest.NoError(t, d.store.put(t.Context(), doc))
	_, err = d.activate(t.Context(), nil, doc, nil)
	registrytest.WantError(t, err, protocol.CodeForbidden, "removed during the registration")
	stored, err := d.store.worker(t.Context(), "alice/w")
	registrytest.NoError(t, err)
	registrytest.Equal(t, "the worker is stored", stored != nil, false)
}

func TestProbe_UsesReplySubjectOfWorkersUser(t *testing.T) {
	d, env := newUserDirectory(t)
	probes, err := env.Conn.SubscribeSync(clientwire.WorkerSubject("alice/w", clientwire.VerbProbe))
	registrytest.NoError(t, err)
	connected := make(chan bool, 1)
	go func() { connected <- d.ids.isConnected(t.Context(), "alice/w") }()
	probe, err := probes.NextMsgWithContext(meshtest.Context(t))
	registrytest.NoError(t, err)
	registrytest.NoError(t, probe.RespondMsg(&nats.Msg{}))
	if got := <-connected; !got || !strings.HasPrefix(probe.Reply, "_REPLY.alice.") {
		t.Errorf("got connected %t with reply subject %s, want true with _REPLY.alice.…", got, probe.Reply)
	}
}
