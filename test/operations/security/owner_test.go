package security_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

// ownersMesh has the applications billing and shop, which share the topic orders. The users guest and shop may also
// enqueue jobs in billing.refund.
type ownersMesh struct{ applicationMesh }

func TestApplications_OwnWhatTheyShare(t *testing.T) { //nolint:tparallel // the subtests share one mesh
	t.Parallel()
	m := &ownersMesh{applicationMesh{Mesh: secured.Start(t), users: map[string]secured.User{}}}
	orders, refund := []string{"orders"}, []string{"billing.refund"}
	for name, r := range map[string]wire.Restrictions{
		"billing": {Applications: []string{"billing"}, Topics: orders},
		"shop":    {Applications: []string{"shop"}, Topics: orders, Queues: refund, Namespaces: []string{"billing"}},
		"guest":   {Queues: refund, Namespaces: []string{"billing", protocol.DefaultNamespace}},
		"any":     {Executions: []string{"*"}, Topics: []string{"*"}, Queues: []string{"*"}, Namespaces: []string{"*"}},
		"both":    applications("billing", "shop"),
	} {
		m.users[name] = m.AddUser(t, name, wire.RoleWorker, r)
	}
	for _, application := range []string{"billing", "shop"} {
		m.users[application+"-oncall"] = m.AddUser(t, application+"-oncall", wire.RoleOperator, applications(application))
	}
	m.users["admin"], m.http = m.Admin, m.HTTPClient(t)
	t.Run("Jobs", m.jobs)
	t.Run("Namespaces", m.namespaces)
	t.Run("Groups", m.groups)
	t.Run("UnusedIDs", m.unusedIDs)
	t.Run("Input", m.input)
	t.Run("Metrics", m.metrics)
}

func wantError(t *testing.T, what string, err error, code protocol.Code, text string) {
	t.Helper()
	if protocol.CodeOf(err) != code || !strings.Contains(err.Error(), text) {
		t.Errorf("%s: got %v, want %s with %q", what, err, code, text)
	}
}

func (m *ownersMesh) jobs(t *testing.T) {
	const jobs = 20
	ctx, ran := meshtest.Context(t), make(chan string, 2*jobs)
	serve := func(u member, namespace string) error {
		return errorOf(u.sdk.Handle(ctx, namespace, "refund", func(context.Context, []byte) ([]byte, error) {
			ran <- u.user
			return nil, nil
		}))
	}
	billing := m.login(t, "billing")
	check(t, errorOf(billing.sdk.Define(ctx, "billing.refund")))
	for _, name := range []string{"shop", "guest", "any"} {
		u := m.login(t, name)
		if code := protocol.CodeOf(serve(u, "billing")); code != protocol.CodeForbidden {
			t.Errorf("%s serves with the SDK: got code %q, want FORBIDDEN", name, code)
		}
		if code := u.register(t, `"functions": [{"namespace": "billing", "id": "refund"}]`); code != protocol.CodeForbidden {
			t.Errorf("%s registers a function: got code %q, want FORBIDDEN", name, code)
		}
		if u.maySubscribe(t, clientwire.FunctionSubject("billing", "refund"), "") {
			t.Errorf("%s may subscribe to the calls of billing, want a denial", name)
		}
		wantError(t, name+" defines", errorOf(u.sdk.Define(ctx, "billing.refund", client.MaxRetries(1))), protocol.CodeForbidden, "--application billing")
		u.wantCode(t, clientwire.FunctionSubject(protocol.DefaultNamespace, clientwire.FunctionDefine), nil, `{"queue": "billing.refund", "config": {}}`, protocol.CodeForbidden)
		if status, text := (web{t, m.Mesh, m.http, u.token}).send(http.MethodPut, "/api/v1/job-queues/billing.refund", `{}`); status != http.StatusForbidden {
			t.Errorf("%s defines over HTTP: got status %d, %s; want 403", name, status, text)
		}
	}

	// The guest may serve the default namespace, but receives none of its jobs from billing's queue.
	guest := m.login(t, "guest")
	check(t, serve(guest, protocol.DefaultNamespace))
	check(t, errorOf(guest.sdk.Publish(ctx, client.Job("billing.refund", protocol.DefaultNamespace, "refund"), nil)))
	check(t, serve(billing, "billing"))
	for range jobs {
		check(t, errorOf(guest.sdk.Publish(ctx, client.Job("billing.refund", "billing", "refund"), nil)))
	}
	check(t, errorOf(guest.sdk.Call(ctx, "billing", "refund", nil)))
	for range jobs + 1 {
		if got := receive(t, ran); got != "billing" {
			t.Errorf("got a job or call in a worker of %s, want billing", got)
		}
	}
}

// namespaces adds users whose restrictions alone do not show that a namespace is an application's.
func (m *ownersMesh) namespaces(t *testing.T) {
	root := connect(t, m.Mesh, m.Admin)
	add := func(name string, role wire.Role, r wire.Restrictions) error {
		_, credential := m.NewCredential(t, name)
		return errorOf(mesh.Call(meshtest.Context(t), root.Conn, wire.OpUserAdd, wire.UserAddRequest{Name: name, Role: role, Restrictions: r, Credential: credential}))
	}
	caller := wire.Restrictions{Namespaces: []string{"billing"}}
	wantError(t, "a worker with only the namespace", add("caller", wire.RoleWorker, caller), protocol.CodeConflict, "--application billing")
	check(t, add("caller", wire.RoleProducer, caller))
	check(t, add("mailer", wire.RoleWorker, wire.Restrictions{Queues: []string{"mails"}, Namespaces: []string{"mail"}}))
	wantError(t, "an application with a served namespace", add("mail", wire.RoleProducer, applications("mail")), protocol.CodeConflict, "worker mailer")
}

func (m *ownersMesh) groups(t *testing.T) {
	const messages, queue = 20, "orders::@billing.invoice"
	ctx, shop := meshtest.Context(t), m.login(t, "shop")
	join := func(u member, group string) error {
		return errorOf(u.sdk.Observe(ctx, "orders", func(context.Context, *client.Delivery) error {
			return client.Reject(fmt.Errorf("failure in %s", u.user))
		}, client.ConsumerGroup(group)))
	}
	check(t, join(m.login(t, "billing"), "billing.invoice"))
	for _, u := range []member{shop, m.login(t, "any")} {
		wantError(t, u.user+" joins", join(u, "billing.invoice"), protocol.CodeForbidden, "belongs to application billing")
	}
	check(t, join(shop, "shop.stock"))
	check(t, join(shop, "shared"))
	for range messages {
		check(t, errorOf(shop.sdk.Publish(ctx, client.Topic("orders"), []byte("{}"))))
	}
	root, oncall, other := connect(t, m.Mesh, m.Admin), m.login(t, "billing-oncall"), m.login(t, "shop-oncall")
	dead := func(c conn, s wire.DLQSelector) int {
		return int(request[wire.DLQCausesReply](t, c, wire.OpDLQCauses.Subject, wire.DLQCausesRequest{Selector: s}).Total)
	}
	meshtest.Eventually(t, "each group has its dead letters", func() bool { return dead(root, wire.DLQSelector{Topic: "orders"}) == 3*messages })
	for what, got := range map[string]int{
		"the operator's":           dead(oncall.conn, wire.DLQSelector{}),
		"the operator's, by queue": dead(oncall.conn, wire.DLQSelector{Queue: queue}),
		"billing's, by topic":      dead(root, wire.DLQSelector{Topic: "orders", Applications: wire.Applications{"billing"}}),
	} {
		if got != messages {
			t.Errorf("%s: got %d dead letters, want %d", what, got, messages)
		}
	}
	for _, l := range request[wire.DLQPage](t, oncall.conn, wire.OpDLQList.Subject, wire.DLQListRequest{}).DeadLetters {
		if l.Queue != queue {
			t.Errorf("got a dead letter of %s, want only those of %s", l.Queue, queue)
		}
	}
	queues, err := admin.Queues(ctx, oncall.Conn, wire.QueuesRequest{Topic: "orders"})
	check(t, err)
	if len(queues.Queues) != 1 || queues.Queues[0].Queue != queue {
		t.Errorf("got the queues %+v, want only %s", queues.Queues, queue)
	}
	selection := fmt.Sprintf(`{"queue": %q}`, queue)
	for _, op := range []string{wire.OpQueuePause.Subject, wire.OpDLQRedrive.Subject, wire.OpQueuePurge.Subject} {
		other.wantCode(t, op, nil, selection, protocol.CodeForbidden)
		oncall.wantCode(t, op, nil, selection, "")
	}
}

func (m *ownersMesh) unusedIDs(t *testing.T) {
	const start = `{"input": [{"route": %q}]}`
	billing, root := m.login(t, "billing"), m.login(t, "admin")
	for name, route := range map[string]string{"shop": "shop.s", "any": "plain"} {
		u, id := m.login(t, name), "invoice-"+name
		wantError(t, name+" cancels", errorOf(u.sdk.CancelExecution(meshtest.Context(t), id)), protocol.CodeNotFound, "prefix")
		billing.wantCode(t, clientwire.SubjectExecutionStart+id, nil, fmt.Sprintf(start, "billing.s"), "")

		// No user has the application reports, so no prefix reserves the ids of its ticks.
		for _, scheduled := range []string{"billing.s", "reports.s", "plain"} {
			id := (&wire.ScheduleSpec{Name: "nightly_" + name, Start: scheduled}).ExecutionID(time.Now().Add(time.Hour))
			for _, operation := range []operation{runOperations["cancel"], runOperations["empty start"], routeOperations["start"], routeOperations["publish"]} {
				if got := operation(t, u, id, route); got != protocol.CodeForbidden {
					t.Errorf("%s takes %s: got code %q, want FORBIDDEN", name, id, got)
				}
			}
			root.wantCode(t, clientwire.SubjectExecutionStart+id, nil, fmt.Sprintf(start, scheduled), "")
		}
	}
}

func (m *ownersMesh) input(t *testing.T) {
	ctx, shop := meshtest.Context(t), m.login(t, "shop")
	check(t, errorOf(shop.sdk.Publish(ctx, client.Queue("crawl-7", "shop.fetch"), nil)))
	check(t, errorOf(m.login(t, "any").sdk.Publish(ctx, client.Queue("crawl-8", "fetch"), nil)))
	for name, code := range map[string]protocol.Code{"billing": protocol.CodeForbidden, "both": protocol.CodeConflict, "admin": protocol.CodeConflict} {
		u := m.login(t, name)
		wantError(t, name+" publishes", errorOf(u.sdk.Publish(ctx, client.Queue("crawl-7", "billing.fetch"), nil)), code, "billing-crawl-7")
		for subject, request := range map[string]any{
			clientwire.SubjectExecutionStart: clientwire.ExecutionStartRequest{Input: []protocol.StageMessage{{Route: "billing.fetch"}}},
			clientwire.SubjectExecutionClose: clientwire.Ending{Final: &protocol.StageMessage{Route: "billing.sum"}},
		} {
			wantError(t, name+" sends "+subject, errorOf(mesh.Request[protocol.ExecutionStatus](ctx, u.Conn, subject+"crawl-7", request)), code, "billing-crawl-7")
		}
	}
	relay := m.login(t, "admin")
	late := nats.Header{clientwire.HeaderLate: {clientwire.LateInput + "1"}}
	relay.wantCode(t, clientwire.PublishQueueSubject("crawl-7", "billing.fetch"), late, "x", protocol.CodeConflict)
	relay.wantCode(t, clientwire.PublishQueueSubject("crawl-8", "billing.fetch"), nil, "x", protocol.CodeConflict)
	relay.wantCode(t, clientwire.PublishQueueSubject("crawl-7", "shop.fetch"), nil, "x", "")
	if s := request[protocol.ExecutionStatus](t, shop.conn, clientwire.SubjectExecutionStatus+"crawl-7", protocol.Empty{}); s.Published != 2 || s.State != protocol.ExecutionOpen {
		t.Errorf("got %+v, want an open execution with the two messages of shop", s)
	}

	// No restricted user can read this execution, so its routes can have any names.
	for _, route := range []string{"parse.html", "store.rows"} {
		relay.wantCode(t, clientwire.PublishQueueSubject("crawl-9", route), nil, "x", "")
	}
	// A handler can continue its own execution in another application.
	both := m.login(t, "both")
	d := startWorker(t, both.conn, "w", clientwire.SubscriptionSpec{Execution: "crawl-7", Route: "shop.fetch"}).next(t)
	both.wantCode(t, clientwire.PublishQueueSubject("crawl-7", "billing.fetch"), nats.Header{clientwire.HeaderParent: {d.token}}, "x", "")
}

func (m *ownersMesh) metrics(t *testing.T) {
	u := m.AddUser(t, "prometheus", wire.RoleMetrics, wire.Restrictions{})
	w := web{t, m.Mesh, m.http, u.Token}
	if status, text := w.send(http.MethodGet, "/metrics", ""); status != http.StatusOK || !strings.Contains(text, "waybill_instances{") {
		t.Errorf("/metrics: got status %d, %.200s; want the metrics", status, text)
	}
	var spec struct {
		Paths map[string]map[string]any `json:"paths"`
	}
	_, text := w.send(http.MethodGet, "/openapi.json", "")
	check(t, json.Unmarshal([]byte(text), &spec))
	if len(spec.Paths) == 0 {
		t.Fatal("got no paths in the OpenAPI document")
	}
	for path, operations := range spec.Paths {
		for method := range operations {
			if status, text := w.send(strings.ToUpper(method), pathParameter.ReplaceAllString(path, "x"), ""); status != http.StatusForbidden {
				t.Errorf("%s %s: got status %d, %.200s; want 403", method, path, status, text)
			}
		}
	}
	c := connect(t, m.Mesh, u)
	for _, subject := range []string{c.own(wire.OpDLQList.Subject), wire.OpDLQList.Subject, "$JS.API.INFO", clientwire.InboxPrefix + u.Name + ".x", ">"} {
		if subject != ">" && c.mayPublish(t, &nats.Msg{Subject: subject}) || c.maySubscribe(t, subject, "") {
			t.Errorf("got access to %s, want none", subject)
		}
	}
}

var pathParameter = regexp.MustCompile(`\{[^}]*\}`)
