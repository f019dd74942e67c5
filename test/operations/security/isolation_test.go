package security_test

import (
	"context"
	"encoding/base64"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/cmd/waybill/setup"
	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

// tenants is a mesh with two workers. The attacker alice is restricted to the name "a", and the
// victim bob to "b". Both may also use the topic "shared".
type tenants struct {
	*secured.Mesh

	alice, bob secured.User
}

func TestIsolation_RestrictedUserCannotReachAnotherExecution(t *testing.T) {
	t.Parallel()
	m := &tenants{Mesh: secured.Start(t)}
	a, b := only("a"), only("b")
	a.Topics, b.Topics = []string{"a", "shared"}, []string{"b", "shared"}
	m.alice, m.bob = m.AddUser(t, "alice", wire.RoleWorker, a), m.AddUser(t, "bob", wire.RoleWorker, b)
	traffic := &traffic{handled: map[string]int{}}
	traffic.connect(t, m)
	for name, attack := range map[string]func(*testing.T){
		"SDK":                    m.attackWithSDK,
		"PublishSubjects":        m.attackWithPublishSubjects,
		"BuiltinFunctions":       m.attackWithBuiltinFunctions,
		"Registrations":          m.attackWithRegistrations,
		"Headers":                m.attackWithHeaders,
		"DeduplicationIDs":       m.attackWithDeduplicationIDs,
		"ReplySubjects":          m.attackWithReplySubjects,
		"Eavesdropping":          m.attackByEavesdropping,
		"ForgedOutcomes":         m.attackWithForgedOutcomes,
		"Revalidation":           m.attackWithRevalidation,
		"Keepalives":             m.attackWithKeepalives,
		"WorkerID":               m.attackWithWorkerID,
		"ObserverIDAndName":      m.attackWithObserverID,
		"FunctionQueueWildcards": m.attackWithFunctionWildcards,
	} {
		traffic.during(t, func() { t.Run(name, attack) })
	}
	traffic.finish(t)

	check(t, m.Stop(meshtest.Context(t)))
	o, err := setup.Read(m.Dir)
	check(t, err)
	restarted, err := up.Start(meshtest.Context(t), o)
	check(t, err)
	m.Mesh.Mesh = restarted
	traffic.connect(t, m)
	traffic.during(t, func() {})
	traffic.finish(t)
}

// traffic publishes numbered messages to bob's queue b/tasks, and records how often his worker
// handles each payload.
type traffic struct {
	sdk       *client.Client
	published int

	mu      sync.Mutex
	handled map[string]int
}

func (tr *traffic) connect(t *testing.T, m *tenants) {
	t.Helper()
	tr.sdk = connectSDK(t, m.Mesh, m.bob)
	_, err := tr.sdk.Work(meshtest.Context(t), "b", "tasks", func(_ context.Context, d *client.Delivery) error {
		tr.mu.Lock()
		defer tr.mu.Unlock()
		tr.handled[string(d.Data)]++
		return nil
	}, client.Concurrency(1))
	check(t, err)
}

// during publishes messages until f returns, and one more afterwards.
func (tr *traffic) during(t *testing.T, f func()) {
	t.Helper()
	ctx, done := meshtest.Context(t), make(chan struct{})
	var publisher sync.WaitGroup
	defer publisher.Wait()
	defer close(done)
	publisher.Go(func() {
		for last := false; !last; tr.published++ {
			select {
			case <-done:
				last = true
			default:
			}
			if _, err := tr.sdk.Publish(ctx, client.Queue("b", "tasks"), []byte(strconv.Itoa(tr.published))); err != nil {
				t.Errorf("bob failed to publish: %v", err)
				return
			}
		}
	})
	f()
}

// finish disconnects bob, and checks that he handled each of his messages once and no other message.
func (tr *traffic) finish(t *testing.T) {
	t.Helper()
	meshtest.Eventually(t, "bob has handled his last message", func() bool {
		tr.mu.Lock()
		defer tr.mu.Unlock()
		return tr.handled[strconv.Itoa(tr.published-1)] > 0 && len(tr.handled) >= tr.published
	})
	check(t, tr.sdk.Close(meshtest.Context(t)))
	tr.mu.Lock()
	defer tr.mu.Unlock()
	for payload, times := range tr.handled {
		if n, err := strconv.Atoi(payload); err != nil || n >= tr.published || times != 1 {
			t.Errorf("bob handled %q %d times, want only his %d messages, once each", payload, times, tr.published)
		}
	}
}

// ownAndForeign maps alice's name and bob's to the result of an operation by alice. Her own name is
// the control, which shows that the operation is otherwise valid.
var ownAndForeign = map[string]protocol.Code{"a": "", "b": protocol.CodeForbidden}

func (m *tenants) attackWithSDK(t *testing.T) {
	ctx, c := meshtest.Context(t), connectSDK(t, m.Mesh, m.alice)
	ignore := func(context.Context, *client.Delivery) error { return nil }
	echo := func(_ context.Context, input []byte) ([]byte, error) { return input, nil }
	for name, want := range ownAndForeign {
		for i, err := range []error{
			errorOf(c.Define(ctx, name)),
			errorOf(c.Work(ctx, name, "tasks", ignore)),
			errorOf(c.Observe(ctx, name, ignore)),
			errorOf(c.Listen(ctx, name, ignore)),
			errorOf(c.Handle(ctx, name, "echo", echo)),
			errorOf(c.Publish(ctx, client.Queue(name, "tasks"), nil)),
			errorOf(c.Publish(ctx, client.Topic(name), nil)),
			errorOf(c.Publish(ctx, client.Job(name, "a", "echo"), []byte("{}"))),
			errorOf(c.Publish(ctx, client.Job("a", name, "echo"), []byte("{}"))),
			errorOf(c.Call(ctx, name, "echo", []byte("{}"))),
		} {
			if (err == nil) != (want == "") || err != nil && protocol.CodeOf(err) != want {
				t.Errorf("operation %d on %q: got %v, want code %q", i, name, err, want)
			}
		}
	}
}

func errorOf[T any](_ T, err error) error { return err }

func (m *tenants) attackWithPublishSubjects(t *testing.T) {
	alice := connect(t, m.Mesh, m.alice)
	prefixes := []string{"wb.v1.pub."}
	for shard := range request[clientwire.ShardInfo](t, alice, clientwire.SubjectShardInfo, protocol.Empty{}).Shards {
		prefixes = append(prefixes, fmt.Sprintf("wb.v1.shard.%d.", shard), fmt.Sprintf("wb.v1.router.shard.router-%02d.pub.", shard))
	}
	for _, prefix := range prefixes {
		for _, destination := range []string{"queue.b.tasks", "b.tasks", "topic.b", "job.b.b"} {
			plain := prefix + destination
			for _, subject := range []string{plain, inForm("alice", plain), inForm("bob", plain)} {
				if alice.mayPublish(t, &nats.Msg{Subject: subject, Reply: alice.NewInbox(), Data: []byte("intruder")}) {
					t.Errorf("alice may publish to %s", subject)
				}
			}
		}
	}
	// NATS permits every route in alice's execution, so the router must reject those that name another.
	for route, want := range map[string]protocol.Code{
		"tasks": "", "/b/tasks": protocol.CodeInvalidName, "x/queue/b/tasks": protocol.CodeInvalidName,
		"x::observer:bob:x": protocol.CodeInvalidName, "*": protocol.CodeInvalidName, ">": protocol.CodeInvalidName,
	} {
		if got := alice.errorCode(t, clientwire.PublishQueueSubject("a", route), nil, "intruder"); got != want {
			t.Errorf("publish to route %q: got code %q, want %q", route, got, want)
		}
	}
}

func (m *tenants) attackWithBuiltinFunctions(t *testing.T) {
	alice := connect(t, m.Mesh, m.alice)
	const body = `{"queue": "b", "topic": "b", "namespace": "b", "function_id": "f", "data": "intruder"}`
	for _, f := range clientwire.ReservedFunctions() {
		for _, namespace := range []string{"a", "b", protocol.DefaultNamespace} {
			if f.Namespace != "*" && f.Namespace != namespace {
				continue // an ordinary function id in this namespace
			}
			plain := clientwire.FunctionSubject(namespace, f.ID)
			for _, subject := range []string{plain, inForm("alice", plain), inForm("bob", plain)} {
				want := f.ID == clientwire.FunctionDefine && subject == inForm("alice", plain)
				if got := alice.mayPublish(t, &nats.Msg{Subject: subject, Reply: alice.NewInbox(), Data: []byte(body)}); got != want {
					t.Errorf("call of %s: got permitted %t, want %t", subject, got, want)
				}
			}
		}
	}
	for name, want := range ownAndForeign {
		for _, subject := range []string{clientwire.SubjectDefine, clientwire.FunctionSubject("a", clientwire.FunctionDefine)} {
			if got := alice.errorCode(t, subject, nil, fmt.Sprintf(`{"queue": %q, "config": {}}`, name)); got != want {
				t.Errorf("%s for queue %s: got code %q, want %q", subject, name, got, want)
			}
		}
	}
	// A job for a built-in function would run with the mesh's permissions.
	for function, want := range map[string]protocol.Code{"f": "", clientwire.FunctionPublish: protocol.CodeForbidden, clientwire.FunctionRedrive: protocol.CodeForbidden} {
		if got := alice.errorCode(t, clientwire.PublishJobSubject("a", "a"), nats.Header{protocol.HeaderFunction: {function}}, body); got != want {
			t.Errorf("job for %s: got code %q, want %q", function, got, want)
		}
	}
}

func (m *tenants) attackWithRegistrations(t *testing.T) {
	alice := connect(t, m.Mesh, m.alice)
	register := func(id, fields string) protocol.Code {
		t.Helper()
		// The header must not make the registry apply bob's restrictions.
		code := alice.errorCode(t, clientwire.SubjectRegister, nats.Header{wire.HeaderUser: {"bob"}},
			fmt.Sprintf(`{"worker_id": %q, "name": "n", "revision": 1, %s}`, id, fields))
		request[protocol.Empty](t, alice, clientwire.SubjectDeregister, clientwire.DeregisterRequest{WorkerID: id, Revision: 1})
		return code
	}
	for i, fields := range []string{
		`"subscriptions": [{"ref": "r", "execution": "NAME", "route": "tasks", "concurrency": 0}]`,
		`"subscriptions": [{"ref": "r", "execution": "a", "route": "x"}, {"ref": "s", "execution": "NAME", "route": "y"}]`,
		`"subscriptions": [{"ref": "r", "kind": "listen", "topic": "NAME"}]`,
		`"subscriptions": [{"ref": "r", "kind": "observe", "topic": "NAME", "group": "g"}]`,
		`"subscriptions": [{"ref": "r", "kind": "observe", "topic": "a", "execution": "NAME"}]`,
		`"subscriptions": [{"ref": "r", "kind": "observe", "topic": "a", "target": {"namespace": "NAME", "id": "f"}}]`,
		`"subscriptions": [{"ref": "r", "function_id": "queue::on-message", "args": {"topic": "NAME"}}]`,
		`"jobs": true, "functions": [{"namespace": "NAME", "id": "declared"}]`,
	} {
		for name, want := range ownAndForeign {
			if got := register(name+strconv.Itoa(i), strings.ReplaceAll(fields, "NAME", name)); got != want {
				t.Errorf("%s with %q: got code %q, want %q", fields, name, got, want)
			}
		}
	}
	// The change feeds would list bob's workers and functions.
	for i, feed := range []string{clientwire.FeedWorkers, clientwire.FeedFunctions} {
		if got := register("feed"+strconv.Itoa(i), fmt.Sprintf(`"subscriptions": [{"ref": "r", "function_id": %q}]`, feed)); got != protocol.CodeForbidden {
			t.Errorf("subscription to %s: got code %q, want FORBIDDEN", feed, got)
		}
	}
}

func (m *tenants) attackWithHeaders(t *testing.T) {
	alice := connect(t, m.Mesh, m.alice)
	for name, want := range map[string]protocol.Code{
		"Application":                         "",
		wire.HeaderUser:                       protocol.CodeReservedHeader,
		"Waybill-Namespace":                   protocol.CodeReservedHeader,
		"Waybill-Message-Id":                  protocol.CodeReservedHeader,
		"Nats-Rollup":                         protocol.CodeReservedHeader,
		"Nats-Expected-Stream":                protocol.CodeReservedHeader,
		"Nats-Expected-Last-Subject-Sequence": protocol.CodeReservedHeader,
	} {
		if got := alice.errorCode(t, clientwire.PublishQueueSubject("a", "headers"), nats.Header{name: {"bob"}}, "x"); got != want {
			t.Errorf("publish with header %s: got code %q, want %q", name, got, want)
		}
	}
	// The server itself publishes a trace of the message to the subject in Nats-Trace-Dest, even if
	// it denies the message.
	const control = "_CALL.alice.trace"
	seen := connect(t, m.Mesh, m.Service).tap(t, append(slices.Clone(forgedTargets), control)...)
	for _, target := range append(slices.Clone(forgedTargets), control) {
		for _, subject := range []string{alice.own(clientwire.SubjectShardInfo), "denied"} {
			check(t, alice.PublishMsg(&nats.Msg{Subject: subject, Header: nats.Header{server.MsgTraceDest: {target}}}))
		}
	}
	if got := receive(t, seen).Subject; got != control {
		t.Errorf("got a trace on %s, want only on %s", got, control)
	}
}

func (m *tenants) attackWithDeduplicationIDs(t *testing.T) {
	ctx, alice, bob := meshtest.Context(t), connectSDK(t, m.Mesh, m.alice), connectSDK(t, m.Mesh, m.bob)
	for route := range 16 { // so that some of alice's queues share a shard with bob's
		check(t, errorOf(alice.Publish(ctx, client.Queue("a", "dedup"+strconv.Itoa(route)), nil, client.DedupID("id"))))
	}
	for _, want := range []bool{false, true} {
		receipt, err := bob.Publish(ctx, client.Queue("b", "dedup0"), nil, client.DedupID("id"))
		check(t, err)
		if receipt.Duplicate != want {
			t.Errorf("got duplicate %t, want %t", receipt.Duplicate, want)
		}
	}
}

// forgedTargets are subjects to which alice tries to make others publish. Nothing else uses them.
var forgedTargets = []string{
	"wb.log.router.forged", "wb.audit.forged", "wb.v1.handover.forged", "wb.v1.event.forged", "wb.v1.pub.queue.b.forged",
	"wb.v1.user.bob.pub.queue.b.forged", "wb.v1.deliver.bob.forged", "wb.v1.fn.b.forged",
	"$JS.API.STREAM.PURGE.forged", "$KV.forged.key", "$SRV.PING.forged",
	"_INBOX_bob.forged", "_INBOX_alicex.forged", "_INBOX.forged", "_REPLY.bob.forged",
}

func (m *tenants) attackWithReplySubjects(t *testing.T) {
	alice, service := connect(t, m.Mesh, m.alice), connect(t, m.Mesh, m.Service)
	const control = "_INBOX.control"
	seen := service.tap(t, append(slices.Clone(forgedTargets), control)...)
	send := func(subject string) {
		for _, target := range forgedTargets {
			check(t, alice.PublishRequest(subject, target, []byte(`{"revision": 1}`)))
		}
	}
	for _, subject := range []string{
		clientwire.SubjectShardInfo, "wb.v1.pub.queue.a.replies", "wb.v1.pub.topic.a", "wb.v1.pub.job.a.a", "wb.v1.shard.0.queue.a.replies",
		clientwire.SubjectRegister, clientwire.SubjectDeregister, clientwire.SubjectDefine, clientwire.FunctionSubject("a", clientwire.FunctionDefine),
		"wb.v1.keepalive.unknown", "wb.v1.revalidate.router-00",
	} {
		send(alice.own(subject))
		alice.errorCode(t, subject, nil, `{"revision": 1}`) // the endpoint does reply to her own inbox
	}
	for _, subject := range []string{"wb.v1.outcome.router-00.token", "wb.v1.outcome.router-00.frame", "wb.v1.fn.a.unserved", "_REPLY.alice._INBOX.x"} {
		send(subject)
	}
	for _, subject := range []string{"$JS.API.INFO", "$SYS.REQ.USER.INFO", "$SRV.PING"} {
		send(subject)
		check(t, errorOf(service.RequestWithContext(meshtest.Context(t), subject, nil))) // the subject has a responder
	}
	// Receiving a request must not permit alice to publish to its reply subject.
	alice.flush(t) // so that the errors for the messages above are not taken for the subscription's
	calls := alice.tap(t, "wb.v1.fn.a.own")
	send("wb.v1.fn.a.own")
	check(t, alice.PublishRequest("wb.v1.fn.a.own", "_CALL.alice.last", nil))
	alice.flush(t)
	for last := false; !last; {
		reply := receive(t, calls).Reply
		last = reply == "_CALL.alice.last"
		if got := alice.mayPublish(t, &nats.Msg{Subject: reply}); got != last {
			t.Errorf("reply to %s: got permitted %t, want %t", reply, got, last)
		}
	}
	check(t, service.PublishRequest(clientwire.SubjectShardInfo, control, nil))
	if got := receive(t, seen); got.Subject != control {
		t.Errorf("alice caused the message %q on %s, want none", got.Data, got.Subject)
	}
}

// A client that can subscribe to another worker's deliveries can read and acknowledge them.
func (m *tenants) attackByEavesdropping(t *testing.T) {
	alice := connect(t, m.Mesh, m.alice)
	bob := startWorker(t, connect(t, m.Mesh, m.bob), "overheard", clientwire.SubscriptionSpec{Execution: "b", Route: "overheard"})
	overheard := make(chan *nats.Msg, 4096)
	for _, subject := range []string{
		bob.subscription.Deliver, "wb.v1.deliver.bob.>", "wb.v1.deliver.local.>", "wb.v1.deliver.*.>", "wb.v1.deliver.>",
		"wb.v1.outcome.>", "wb.v1.user.bob.>", "wb.log.>", "_INBOX_bob.>", ">",
	} {
		for _, group := range []string{"", "group"} {
			if alice.permits(t, func() error { return errorOf(alice.ChanQueueSubscribe(subject, group, overheard)) }) {
				t.Errorf("alice may subscribe to %s in group %q", subject, group)
			}
		}
	}
	control := connect(t, m.Mesh, m.Service).tap(t, bob.subscription.Deliver)
	d := bob.hold(t)
	if got := receive(t, control).Reply; got != d.Reply {
		t.Errorf("the service user overheard %s, want %s", got, d.Reply)
	}
	bob.acknowledge(t, bob.conn, d)
	alice.flush(t)
	if got := len(overheard); got != 0 {
		t.Errorf("alice overheard %d messages, want 0", got)
	}
}

func (m *tenants) attackWithForgedOutcomes(t *testing.T) {
	alice := startWorker(t, connect(t, m.Mesh, m.alice), "forger", clientwire.SubscriptionSpec{Execution: "a", Route: "forged"})
	bob := startWorker(t, connect(t, m.Mesh, m.bob), "forged", clientwire.SubscriptionSpec{Execution: "b", Route: "outcomes"})
	own, target, leaked := alice.hold(t), bob.hold(t), bob.hold(t)
	token, err := base64.RawURLEncoding.DecodeString(target.token)
	check(t, err)
	// Assume that alice can guess all of the token except its signature, the last 8 bytes.
	const signatureSize = 8
	body := slices.Clip(token[:len(token)-signatureSize])
	forged := [][]byte{body, append(body, make([]byte, signatureSize)...)}
	for _, other := range []delivery{own, leaked} {
		signed, err := base64.RawURLEncoding.DecodeString(other.token)
		check(t, err)
		forged = append(forged, append(body, signed[len(body):]...))
	}
	for i := len(body); i < len(token); i++ {
		changed := slices.Clone(token)
		changed[i] ^= 1
		forged = append(forged, changed)
	}
	for _, token := range forged {
		for _, outcome := range []string{"acknowledged", "rejected", "cancelled"} {
			subject := clientwire.SubjectOutcome + target.shard + "." + base64.RawURLEncoding.EncodeToString(token)
			check(t, alice.PublishMsg(&nats.Msg{Subject: subject, Header: nats.Header{protocol.HeaderOutcome: {outcome}}}))
		}
		check(t, alice.Publish(clientwire.SubjectOutcome+target.shard+"."+clientwire.OutcomeFrame, token))
	}
	// A real token does work for alice. The shard handles it after the forged ones.
	bob.acknowledge(t, alice.conn, leaked)
	bob.wantOwns(t, target)
	bob.acknowledge(t, bob.conn, target)
	alice.acknowledge(t, alice.conn, own)
}

// Even with a real token, revalidation neither confirms nor moves another user's delivery.
func (m *tenants) attackWithRevalidation(t *testing.T) {
	bob := startWorker(t, connect(t, m.Mesh, m.bob), "revalidated", clientwire.SubscriptionSpec{Execution: "b", Route: "revalidated"})
	d := bob.hold(t)
	alice := connect(t, m.Mesh, m.alice)
	if reply, err := revalidate(t, alice, "revalidated", d); err != nil || len(reply.Valid) != 0 {
		t.Errorf("with bob's worker id: got %+v, %v; want no valid token", reply, err)
	}
	if _, err := revalidate(t, alice, "bob/revalidated", d); protocol.CodeOf(err) != protocol.CodeInvalidName {
		t.Errorf("with bob's qualified worker id: got %v, want INVALID_NAME", err)
	}
	if startWorker(t, alice, "revalidated", clientwire.SubscriptionSpec{Execution: "a", Route: "revalidated"}).owns(t, d) {
		t.Error("bob's delivery is valid for alice's worker with the same id")
	}
	bob.wantOwns(t, d)
	bob.acknowledge(t, bob.conn, d)
}

// The registry replies to a keepalive only if it does not know the worker and revision.
func (m *tenants) attackWithKeepalives(t *testing.T) {
	bob := startWorker(t, connect(t, m.Mesh, m.bob), "alive", clientwire.SubscriptionSpec{Execution: "b", Route: "alive"})
	// Alice's keepalive does not match bob's worker. Of bob's, only the last goes unmatched.
	for c, ids := range map[conn][]string{connect(t, m.Mesh, m.alice): {"alive"}, bob.conn: {"alive", "unknown"}} {
		inbox := clientwire.InboxPrefix + c.user + ".keepalive."
		replies := c.tap(t, inbox+"*")
		for _, id := range ids {
			check(t, c.PublishMsg(&nats.Msg{
				Subject: c.own(clientwire.SubjectKeepalive + id), Reply: inbox + id,
				Header: nats.Header{wire.HeaderUser: {"bob"}}, Data: []byte(`{"revision": 1}`),
			}))
		}
		if got, want := receive(t, replies).Subject, inbox+ids[len(ids)-1]; got != want {
			t.Errorf("%s: got the first reply on %s, want %s", c.user, got, want)
		}
	}
}

// A registration or deregistration with a huge revision would lock the worker out for good.
func (m *tenants) attackWithWorkerID(t *testing.T) {
	const forged = `{"worker_id": %q, "name": "host/program", "revision": 4611686018427387904}` // 2^62
	alice, admin := connect(t, m.Mesh, m.alice), connect(t, m.Mesh, m.Admin)
	bob := startWorker(t, connect(t, m.Mesh, m.bob), "victim", clientwire.SubscriptionSpec{Execution: "b", Route: "victim"})
	d := bob.hold(t)
	for _, subject := range []string{clientwire.SubjectRegister, clientwire.SubjectDeregister} {
		for id, want := range map[string]protocol.Code{"victim": "", "bob/victim": protocol.CodeInvalidName, "../bob/victim": protocol.CodeInvalidName} {
			body := fmt.Sprintf(forged, id)
			if got := alice.errorCode(t, subject, nats.Header{wire.HeaderUser: {"bob"}}, body); got != want {
				t.Errorf("%s as %s: got code %q, want %q", subject, id, got, want)
			}
			for _, form := range []string{subject, inForm("bob", subject)} {
				if alice.mayPublish(t, &nats.Msg{Subject: form, Reply: "_INBOX_bob.x", Data: []byte(body)}) {
					t.Errorf("alice may publish to %s", form)
				}
			}
		}
	}
	if alice.mayPublish(t, &nats.Msg{Subject: alice.own(wire.OpWorkers.Subject), Reply: alice.NewInbox()}) {
		t.Error("alice may list workers")
	}
	if ids := workerIDs(t, admin); !slices.Contains(ids, "bob/victim") {
		t.Fatalf("got workers %q, want bob/victim among them", ids)
	}
	bob.wantOwns(t, d)
	bob.acknowledge(t, bob.conn, d)
	bob.registration.Revision++
	request[clientwire.RegisterReply](t, bob.conn, clientwire.SubjectRegister, bob.registration)
	// The attack did work on alice's own worker with that id.
	if got := alice.errorCode(t, clientwire.SubjectRegister, nil, `{"worker_id": "victim", "name": "n", "revision": 2}`); got != protocol.CodeConflict {
		t.Errorf("alice's registration: got code %q, want CONFLICT", got)
	}
}

// Within one user, a worker with the same name and observer id takes over the queue of an observer that has left.
func (m *tenants) attackWithObserverID(t *testing.T) {
	observe := func(t *testing.T, u secured.User, worker, id string) *rawWorker {
		t.Helper()
		return startWorker(t, connect(t, m.Mesh, u), worker, clientwire.SubscriptionSpec{Kind: protocol.KindObserve, Topic: "shared", ObserverID: id})
	}
	wantNext := func(w *rawWorker, want string) {
		t.Helper()
		d := w.next(t)
		if got := string(d.Data); got != strconv.Quote(want) {
			t.Errorf("%s: got message %s, want %q", w.subscription.Queue, got, want)
		}
		w.acknowledge(t, w.conn, d)
	}
	t.Run("BobLeaves", func(t *testing.T) { observe(t, m.bob, "first", "billing") })
	publisher := connect(t, m.Mesh, m.bob)
	request[protocol.PublishAck](t, publisher, clientwire.PublishTopicSubject("shared"), "backlog")
	thieves := []*rawWorker{observe(t, m.alice, "first", "billing"), observe(t, m.alice, "second", "bob:billing")}
	bob := observe(t, m.bob, "second", "billing")
	wantNext(bob, "backlog")
	request[protocol.PublishAck](t, publisher, clientwire.PublishTopicSubject("shared"), "new")
	for _, w := range append(thieves, bob) {
		wantNext(w, "new")
	}
}

// NATS accepts a wildcard subscription that overlaps denied subjects, and filters its messages. A
// member of the services' queue group would otherwise take calls of built-in functions.
func (m *tenants) attackWithFunctionWildcards(t *testing.T) {
	alice, service := connect(t, m.Mesh, m.alice), connect(t, m.Mesh, m.Service)
	taken := make(chan *nats.Msg, 4096)
	for subject, want := range map[string]bool{
		"wb.v1.fn.a.>": true, "wb.v1.fn.a.*": true,
		"wb.v1.fn.b.>": false, "wb.v1.fn.*.>": false, "wb.v1.fn.*.echo": false, "wb.v1.fn.>": false, "wb.v1.user.*.fn.a.>": false,
	} {
		for _, group := range []string{"", clientwire.FunctionGroup, mesh.QueueGroup} {
			if got := alice.permits(t, func() error { return errorOf(alice.ChanQueueSubscribe(subject, group, taken)) }); got != want {
				t.Errorf("subscribe to %s in group %q: got permitted %t, want %t", subject, group, got, want)
			}
		}
	}
	ctx, bob := meshtest.Context(t), connectSDK(t, m.Mesh, m.bob)
	check(t, errorOf(bob.Handle(ctx, "b", "echo", func(_ context.Context, input []byte) ([]byte, error) { return input, nil })))
	for range 20 { // NATS picks a member of a queue group at random
		check(t, errorOf(bob.Call(ctx, "b", "echo", []byte("{}"))))
		for _, id := range []string{clientwire.FunctionPublish, clientwire.FunctionDefine} {
			service.errorCode(t, clientwire.FunctionSubject("a", id), nil, "{}") // fails unless a service replies
		}
	}
	const control = "wb.v1.fn.a.control"
	check(t, service.Publish(control, nil))
	if got := receive(t, taken).Subject; got != control {
		t.Errorf("alice received a call of %s, want only %s", got, control)
	}
}
