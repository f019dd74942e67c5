package security_test

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

// NATS permits these users every execution, so only the services separate them.
func TestExecutionPrefix_ConfinesUser(t *testing.T) { //nolint:tparallel // the attacks share one mesh
	t.Parallel()
	m := &tenants{Mesh: secured.Start(t)}
	a, b := only("a"), only("b")
	a.Executions, b.Executions = []string{"a-*"}, []string{"b-*"}
	m.alice, m.bob = m.AddUser(t, "alice", wire.RoleWorker, a), m.AddUser(t, "bob", wire.RoleWorker, b)
	t.Run("Requests", m.attackWithExecutionRequests)
	t.Run("Handles", m.attackWithHandles)
	t.Run("Payloads", m.attackWithPayloadRequests)
	t.Run("AllExecutions", m.attackWithAllExecutions)
	t.Run("Endings", m.attackWithEndings)
	t.Run("Starts", m.attackWithStarts)
	t.Run("Parent", m.attackWithParent)
	t.Run("FollowUps", m.attackWithFollowUps)
}

func (c conn) wantCode(t *testing.T, subject string, header nats.Header, body string, want protocol.Code) {
	t.Helper()
	if got := c.errorCode(t, subject, header, body); got != want {
		t.Errorf("%s sent %q to %s: got code %q, want %q", c.user, body, subject, got, want)
	}
}

func (m *tenants) attackWithExecutionRequests(t *testing.T) {
	ctx, sdk, alice := meshtest.Context(t), connectSDK(t, m.Mesh, m.alice), connect(t, m.Mesh, m.alice)
	for name, want := range ownAndForeign {
		id := name + "-requests"
		for i, err := range []error{
			errorOf(sdk.Publish(ctx, client.Queue(id, "r"), nil)),
			errorOf(sdk.Work(ctx, id, "idle", func(context.Context, *client.Delivery) error { return nil })),
		} {
			if (err == nil) != (want == "") || protocol.CodeOf(err) != want {
				t.Errorf("operation %d on %s: got %v, want code %q", i, id, err, want)
			}
		}
		alice.wantCode(t, clientwire.PublishQueueSubject(id, "r"), nil, "x", want)
		alice.wantCode(t, clientwire.SubjectExecutionResults+id, nil, `{"join":"1"}`, cmp.Or(want, protocol.CodeNotFound))
		alice.wantCode(t, clientwire.SubjectExecutionSignal+id, nats.Header{wire.HeaderUser: {"bob"}}, `{"name": "go"}`, want)
		for _, prefix := range []string{clientwire.SubjectExecutionStatus, clientwire.SubjectExecutionClose, clientwire.SubjectExecutionCancel} {
			alice.wantCode(t, prefix+id, nats.Header{wire.HeaderUser: {"bob"}}, "{}", want)
		}
	}
	connect(t, m.Mesh, m.bob).wantCode(t, clientwire.SubjectExecutionStatus+"b-requests", nil, "{}", protocol.CodeNotFound)
}

func (m *tenants) attackWithHandles(t *testing.T) {
	ctx, alice := meshtest.Context(t), connect(t, m.Mesh, m.alice)
	for name, owner := range map[string]secured.User{"a": m.alice, "b": m.bob} {
		published, err := connectSDK(t, m.Mesh, owner).Publish(ctx, client.Queue(name+"-handles", "r"), nil)
		check(t, err)
		for _, subject := range []string{clientwire.SubjectMessageStatus, clientwire.SubjectMessageCancel} {
			alice.wantCode(t, subject, nats.Header{wire.HeaderUser: {"bob"}}, fmt.Sprintf(`{"handle":%q}`, published.Handle), ownAndForeign[name])
		}
	}
}

func (m *tenants) attackWithPayloadRequests(t *testing.T) {
	ctx, alice, bob := meshtest.Context(t), connectSDK(t, m.Mesh, m.alice), connectSDK(t, m.Mesh, m.bob)
	published, err := bob.Publish(ctx, client.Queue("b-payloads", "r"), []byte("secret"))
	check(t, err)
	if s, err := bob.MessageStatusWithPayload(ctx, published.Handle); err != nil || string(s.Payload) != "secret" {
		t.Errorf("bob got %+v and %v, want his payload", s, err)
	}
	if s, err := alice.MessageStatusWithPayload(ctx, published.Handle); protocol.CodeOf(err) != protocol.CodeForbidden {
		t.Errorf("alice got %+v and %v, want FORBIDDEN", s, err)
	}
	delayed, err := bob.Publish(ctx, client.Queue("b-payloads", "r"), []byte("secret"), client.Delay(time.Hour))
	check(t, err)
	for _, handle := range []string{published.Handle, delayed.Handle} {
		for i := range 32 { // some of these executions share the shard of bob's
			forged := strings.Replace(handle, "b-payloads", fmt.Sprint("a-", i), 1)
			if s, err := alice.MessageStatusWithPayload(ctx, forged); protocol.CodeOf(err) != protocol.CodeNotFound {
				t.Errorf("%s: got %+v and %v, want NOT_FOUND", forged, s, err)
			}
		}
	}
}

func (m *tenants) attackWithAllExecutions(t *testing.T) {
	alice, bob := connect(t, m.Mesh, m.alice), connect(t, m.Mesh, m.bob)
	w := startWorker(t, alice, "all", clientwire.SubscriptionSpec{AllExecutions: true, Route: "shared"})
	bob.wantCode(t, clientwire.PublishQueueSubject("b-all", "shared"), nil, "foreign", "")
	alice.wantCode(t, clientwire.PublishQueueSubject("a-all", "shared"), nil, "own", "")
	d := w.next(t)
	w.acknowledge(t, alice, d)
	status := request[protocol.ExecutionStatus](t, bob, clientwire.SubjectExecutionStatus+"b-all", protocol.Empty{})
	if string(d.Data) != "own" || status.Ready != 1 {
		t.Errorf("got the delivery %q and bob's status %+v, want alice's own message and 1 ready", d.Data, status)
	}
}

func (m *tenants) attackWithEndings(t *testing.T) {
	alice := connect(t, m.Mesh, m.alice)
	alice.wantCode(t, clientwire.SubjectDefine, nil, `{"queue": "a", "config": {}}`, "")
	alice.wantCode(t, clientwire.PublishQueueSubject("a-completed", "r"), nil, "x", "")
	for fields, want := range map[string]protocol.Code{
		`"queue": "a", "namespace": "a", "function": "f"`:                                        "",
		`"queue": "b", "namespace": "a", "function": "f"`:                                        protocol.CodeForbidden,
		`"queue": "a", "namespace": "b", "function": "f"`:                                        protocol.CodeForbidden,
		`"queue": "a", "function": "f"`:                                                          protocol.CodeForbidden,
		`"queue": "a", "namespace": "a", "function": "iii::durable::publish"`:                    protocol.CodeForbidden,
		`"queue": "a", "namespace": "a", "function": "f", "headers": {"Waybill-Namespace": "b"}`: protocol.CodeReservedHeader,
	} {
		body := `{"on_end": {` + fields + `}}`
		alice.wantCode(t, clientwire.SubjectExecutionClose+"a-completed", nil, body, want)
		alice.wantCode(t, clientwire.SubjectExecutionStart+"a-ending"+string(want), nil, body, want)
	}
	alice.wantCode(t, clientwire.PublishQueueSubject("a-open", "r"), nil, "x", "")
	alice.wantCode(t, clientwire.SubjectExecutionClose+"a-open", nil, `{"final": {"route": "/queue/b-1/r"}}`, protocol.CodeInvalidName)
}

// A rerun reveals the original's input, so it needs access to both executions.
func (m *tenants) attackWithStarts(t *testing.T) {
	const start, input = clientwire.SubjectExecutionStart, `{"input": [{"route": "secret", "data": "e30="}]}`
	alice, bob := connect(t, m.Mesh, m.alice), connect(t, m.Mesh, m.bob)
	bob.wantCode(t, start+"b-started", nil, input, "")
	alice.wantCode(t, start+"a-started", nil, input, "")
	alice.wantCode(t, start+"b-started", nil, input, protocol.CodeForbidden)
	alice.wantCode(t, start+"b-rerun", nil, `{"rerun_of": "a-started"}`, protocol.CodeForbidden)
	alice.wantCode(t, start+"a-rerun", nil, `{"rerun_of": "b-started"}`, protocol.CodeForbidden)
	alice.wantCode(t, start+"a-rerun", nil, `{"final": {"route": "/queue/b-started/r"}}`, protocol.CodeInvalidName)
	alice.wantCode(t, start+"a-rerun", nil, `{"rerun_of": "a-started"}`, "")
	alice.wantCode(t, clientwire.SubjectExecutionStatus+"b-started", nil, `{"input": true}`, protocol.CodeForbidden)
	own := request[protocol.ExecutionStatus](t, alice, clientwire.SubjectExecutionStatus+"a-rerun", clientwire.ExecutionStatusRequest{Input: true})
	if len(own.Input) != 1 {
		t.Errorf("got the input %+v, want one message", own.Input)
	}
}

// The token of a delivery opens only its own execution, and only for a user that may use it.
func (m *tenants) attackWithParent(t *testing.T) {
	alice := connect(t, m.Mesh, m.alice)
	bob := startWorker(t, connect(t, m.Mesh, m.bob), "parent", clientwire.SubscriptionSpec{Execution: "b-parent", Route: "r"})
	d := bob.hold(t)
	parent, neighbor := nats.Header{clientwire.HeaderParent: {d.token}}, executionOnShardOf(t, alice, "a-parent", "b-parent")
	alice.wantCode(t, clientwire.PublishQueueSubject(neighbor, "r"), nil, "x", "")
	alice.wantCode(t, clientwire.SubjectExecutionClose+neighbor, nil, "{}", "")
	bob.wantCode(t, clientwire.SubjectExecutionClose+"b-parent", nil, "{}", "")

	alice.wantCode(t, clientwire.PublishQueueSubject("b-parent", "next"), parent, "x", protocol.CodeForbidden)
	alice.wantCode(t, clientwire.PublishQueueSubject(neighbor, "next"), parent, "x", protocol.CodeExecutionClosed)
	bob.wantCode(t, clientwire.PublishQueueSubject("b-parent", "next"), parent, "x", "")
	bob.acknowledge(t, bob.conn, d)
}

func (m *tenants) attackWithFollowUps(t *testing.T) {
	alice := startWorker(t, connect(t, m.Mesh, m.alice), "emitter", clientwire.SubscriptionSpec{Execution: "a-emit", Route: "r"})
	for _, route := range []string{"next", "/queue/b-emit/r", "x/queue/b-emit/r"} {
		check(t, alice.PublishMsg(&nats.Msg{
			Subject: alice.hold(t).Reply, Header: nats.Header{clientwire.HeaderFollowUps: {"1"}},
			Data: frame.AppendFollowUp(nil, &frame.FollowUp{Route: route}),
		}))
	}
	meshtest.Eventually(t, "one follow-up is stored and two messages are rejected", func() bool {
		status := request[protocol.ExecutionStatus](t, alice.conn, clientwire.SubjectExecutionStatus+"a-emit", protocol.Empty{})
		return status.Ready == 1 && status.Dead == 2
	})
	connect(t, m.Mesh, m.bob).wantCode(t, clientwire.SubjectExecutionStatus+"b-emit", nil, "{}", protocol.CodeNotFound)
}

// executionOnShardOf returns an execution with the prefix that is on the same router shard as the topic.
func executionOnShardOf(t *testing.T, c conn, prefix, topic string) string {
	t.Helper()
	shards := request[clientwire.ShardInfo](t, c, clientwire.SubjectShardInfo, protocol.Empty{}).Shards
	for i := 0; ; i++ {
		if id := fmt.Sprint(prefix, i); clientwire.ShardOf(scope.ScopedName(id, "r"), shards) == clientwire.ShardOf(topic, shards) {
			return id
		}
	}
}
