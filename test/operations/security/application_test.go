package security_test

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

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

// longApplication has the longest valid name, which also starts with that of the application shop.
var longApplication = "shop-" + strings.Repeat("x", scope.MaxToken-len("shop-"))

// applicationMesh is a mesh whose victim is the application shop-admin.
type applicationMesh struct {
	*secured.Mesh

	users map[string]secured.User
	http  *http.Client
}

// member is a user of an applicationMesh with its connections.
type member struct {
	conn

	sdk   *client.Client
	token string
	mesh  *applicationMesh
}

func applications(names ...string) wire.Restrictions { return wire.Restrictions{Applications: names} }

func (m *applicationMesh) login(t *testing.T, name string) member {
	u := m.users[name]
	return member{connect(t, m.Mesh, u), connectSDK(t, m.Mesh, u), u.Token, m}
}

func TestApplications_ConfineUsers(t *testing.T) { //nolint:tparallel // the attacks share one mesh
	t.Parallel()
	m := &applicationMesh{Mesh: secured.Start(t), users: map[string]secured.User{}}
	for name, r := range map[string]wire.Restrictions{
		"victim": applications("shop-admin"), "shop": applications("shop"), "long": applications(longApplication),
		"prefix": {Executions: []string{"shop-*", "acme-*"}}, "guest": {Queues: []string{"shop-admin.>"}, Namespaces: []string{"shop-admin"}},
	} {
		m.users[name] = m.AddUser(t, name, wire.RoleWorker, r)
	}
	m.users["oncall"] = m.AddUser(t, "oncall", wire.RoleOperator, applications("shop"))
	m.users["admin"], m.http = m.Admin, m.HTTPClient(t)
	for _, name := range []string{"shop", "shop-admin", longApplication} {
		request[protocol.DefineReply](t, connect(t, m.Mesh, m.Admin), clientwire.SubjectDefine, protocol.DefineRequest{Queue: name + ".q", Application: name})
	}
	t.Run("Executions", m.attackExecutions)
	t.Run("Names", m.attackNames)
	t.Run("FollowUps", m.attackFollowUps)
	t.Run("Namespaces", m.attackNamespaces)
}

func (u member) code(t *testing.T, subject, format string, args ...any) protocol.Code {
	t.Helper()
	return u.errorCode(t, subject, nil, fmt.Sprintf(format, args...))
}

func (u member) post(t *testing.T, path, format string, args ...any) protocol.Code {
	t.Helper()
	q, err := http.NewRequestWithContext(meshtest.Context(t), http.MethodPost, u.mesh.HTTP()+"/api/v1"+path, strings.NewReader(fmt.Sprintf(format, args...)))
	check(t, err)
	q.Header = http.Header{"Authorization": {"Bearer " + u.token}, "Content-Type": {"application/json"}}
	reply, err := u.mesh.http.Do(q)
	check(t, err)
	defer reply.Body.Close()
	body, err := io.ReadAll(reply.Body)
	check(t, err)
	switch {
	case strings.Contains(string(body), string(protocol.CodeForbidden)): // also for one message of a batch
		return protocol.CodeForbidden
	case reply.StatusCode >= http.StatusBadRequest:
		return protocol.Code(body)
	default:
		return ""
	}
}

func (u member) register(t *testing.T, field string, args ...any) protocol.Code {
	t.Helper()
	defer u.code(t, clientwire.SubjectDeregister, `{"worker_id": "w"}`)
	return u.code(t, clientwire.SubjectRegister, `{"worker_id": "w", `+field+`}`, args...)
}

// operation uses an execution and a route, and returns the code of the reply.
type operation func(t *testing.T, u member, id, route string) protocol.Code

// routeOperations name a route. Each of them succeeds in an open execution, or creates its execution.
var routeOperations = map[string]operation{
	"publish": func(t *testing.T, u member, id, route string) protocol.Code {
		return u.code(t, clientwire.PublishQueueSubject(id, route), "x")
	},
	"frame": func(t *testing.T, u member, id, route string) protocol.Code {
		m := client.Message{To: client.Queue(id, route)}
		return protocol.CodeOf(errorOf(u.sdk.PublishMany(meshtest.Context(t), []client.Message{m, m, m})))
	},
	"HTTP publish": func(t *testing.T, u member, id, route string) protocol.Code {
		return u.post(t, "/queues/"+id+"/"+route+"/messages", "{}")
	},
	"HTTP batch": func(t *testing.T, u member, id, route string) protocol.Code {
		return u.post(t, "/messages", `{"messages": [{"execution": %q, "route": %q}]}`, id, route)
	},
	"subscribe": func(t *testing.T, u member, id, route string) protocol.Code {
		return u.register(t, `"subscriptions": [{"ref": "r", "execution": %q, "route": %q}]`, id, route)
	},
	"start": func(t *testing.T, u member, id, route string) protocol.Code {
		return u.code(t, clientwire.SubjectExecutionStart+id, `{"input": [{"route": %q}]}`, route)
	},
	"start with final": func(t *testing.T, u member, id, route string) protocol.Code {
		return u.code(t, clientwire.SubjectExecutionStart+id, `{"final": {"route": %q}}`, route)
	},
	"HTTP start": func(t *testing.T, u member, id, route string) protocol.Code {
		return u.post(t, "/executions", `{"execution": %q, "input": [{"route": %q, "data": 1}]}`, id, route)
	},
}

// runOperations name only an execution.
var runOperations = map[string]operation{
	"status": requestTo(clientwire.SubjectExecutionStatus, `{}`), "wait": requestTo(clientwire.SubjectExecutionStatus, `{"wait_ms": 1}`),
	"input": requestTo(clientwire.SubjectExecutionStatus, `{"input": true}`), "result": requestTo(clientwire.SubjectExecutionStatus, `{"result": true}`),
	"signal": requestTo(clientwire.SubjectExecutionSignal, `{"name": "go"}`), "join results": requestTo(clientwire.SubjectExecutionResults, `{"join": "1"}`),
	"close": requestTo(clientwire.SubjectExecutionClose, `{}`), "cancel": requestTo(clientwire.SubjectExecutionCancel, `{}`),
	"empty start": requestTo(clientwire.SubjectExecutionStart, `{}`),
	"rerun": func(t *testing.T, u member, id, _ string) protocol.Code {
		return u.code(t, clientwire.SubjectExecutionStart+map[string]string{"prefix": "acme-"}[u.user]+u.user+"_"+id, `{"rerun_of": %q}`, id)
	},
	"HTTP cancel": func(t *testing.T, u member, id, _ string) protocol.Code {
		return u.post(t, "/executions/"+id+"/cancel", "")
	},
}

func requestTo(prefix, body string) operation {
	return func(t *testing.T, u member, id, _ string) protocol.Code { return u.code(t, prefix+id, "%s", body) }
}

// attackExecutions uses each attacker's own route, so that only the execution's owner or reservation can refuse it.
func (m *applicationMesh) attackExecutions(t *testing.T) {
	victim := m.login(t, "victim")
	// The id shop-early is the victim's, although it now has the prefix of shop.
	for id, creator := range map[string]member{"shop-admin-1": victim, "order-1": victim, "shop-early": m.login(t, "admin")} {
		creator.wantCode(t, clientwire.SubjectExecutionStart+id, nil, `{"input": [{"route": "shop-admin.s"}]}`, "")
	}
	for attacker, route := range ownRoutes {
		u := m.login(t, attacker)
		ids := []string{"shop-admin-1", "order-1", "shop-early", "shop-admin-unused", map[bool]string{true: "shop-unused", false: "acme-unused"}[attacker == "prefix"]}
		for _, operations := range []map[string]operation{routeOperations, runOperations} {
			for name, try := range operations {
				for _, id := range ids {
					if got := try(t, u, id, route); got != protocol.CodeForbidden {
						t.Errorf("%s by %s on %s: got code %q, want FORBIDDEN", name, attacker, id, got)
					}
				}
			}
		}
	}
	for _, id := range []string{"shop-admin-1", "order-1", "shop-early"} {
		s := request[protocol.ExecutionStatus](t, victim.conn, clientwire.SubjectExecutionStatus+id, protocol.Empty{})
		if s.Application != "shop-admin" || s.State != protocol.ExecutionRunning || s.Published != 1 {
			t.Errorf("got %+v, want a running execution of shop-admin with one message", s)
		}
	}
	for name, try := range runOperations {
		id := strings.ReplaceAll("own-"+name, " ", "-")
		check(t, errorOf(victim.sdk.Publish(meshtest.Context(t), client.Queue(id, "shop-admin.s"), nil)))
		if got := try(t, victim, id, ""); got == protocol.CodeForbidden {
			t.Errorf("%s by the owner: got FORBIDDEN", name)
		}
	}
	victim.wantCode(t, clientwire.SubjectExecutionStatus+"shop-admin-unused", nil, `{"wait_ms": 1}`, protocol.CodeNotFound)
	victim.wantCode(t, clientwire.SubjectExecutionCancel+"shop-admin-cancelled", nil, `{}`, "")
	victim.wantCode(t, clientwire.PublishQueueSubject("shop-admin-cancelled", "shop-admin.s"), nil, "x", protocol.CodeExecutionClosed)
}

// nameOperations use the stage APP.s or the named queue APP.q of an application.
var nameOperations = map[string]operation{
	"subscribe to all": func(t *testing.T, u member, _, route string) protocol.Code {
		return u.register(t, `"subscriptions": [{"ref": "r", "all_executions": true, "route": %q}]`, route)
	},
	"declare": func(t *testing.T, u member, _, route string) protocol.Code {
		return u.register(t, `"application": {"name": %q, "queues": {"*/%s": {}}}`, scope.ApplicationOf(route), route)
	},
	"create queue": func(t *testing.T, u member, id, route string) protocol.Code {
		return u.code(t, clientwire.SubjectDefine, `{"application": %q, "queue": "%[1]s.%s"}`, scope.ApplicationOf(route), id)
	},
	"serve": func(t *testing.T, u member, _, route string) protocol.Code {
		return u.register(t, `"functions": [{"namespace": %q, "id": "f"}]`, scope.ApplicationOf(route))
	},
	"second input": func(t *testing.T, u member, id, route string) protocol.Code {
		return u.code(t, clientwire.SubjectExecutionStart+id, `{"input": [{"route": %q}, {"route": %q}]}`, ownRoutes[u.user], route)
	},
	"close with final": func(t *testing.T, u member, id, route string) protocol.Code {
		u.wantCode(t, clientwire.PublishQueueSubject(id, ownRoutes[u.user]), nil, "x", "")
		return u.code(t, clientwire.SubjectExecutionClose+id, `{"final": {"route": %q}}`, route)
	},
	"on_end": func(t *testing.T, u member, id, route string) protocol.Code {
		return u.code(t, clientwire.SubjectExecutionStart+id, `{"on_end": {"queue": "%s.q", "function": "f"}}`, scope.ApplicationOf(route))
	},
	"enqueue": func(t *testing.T, u member, _, route string) protocol.Code {
		return protocol.CodeOf(errorOf(u.sdk.Publish(meshtest.Context(t), client.Job(scope.ApplicationOf(route)+".q", scope.ApplicationOf(route), "f"), nil)))
	},
	"HTTP enqueue": func(t *testing.T, u member, _, route string) protocol.Code {
		return u.post(t, "/job-queues/"+scope.ApplicationOf(route)+".q/jobs?function=f", "{}")
	},
	"handle": func(t *testing.T, u member, id, route string) protocol.Code {
		published, err := connectSDK(t, u.mesh.Mesh, u.mesh.Admin).Publish(meshtest.Context(t), client.Queue(id, route), nil)
		check(t, err)
		return cmp.Or(u.code(t, clientwire.SubjectMessageStatus, `{"handle": %q}`, published.Handle), u.code(t, clientwire.SubjectMessageCancel, `{"handle": %q}`, published.Handle))
	},
}

var ownRoutes = map[string]string{"shop": "shop.s", "oncall": "shop.s", "long": longApplication + ".s", "prefix": "plain"}

// attackNames uses ids that each user may create, so that only the application of the name can refuse it.
func (m *applicationMesh) attackNames(t *testing.T) {
	var count int
	for user, own := range ownRoutes {
		u := m.login(t, user)
		wanted := map[string]protocol.Code{"shop-admin.s": protocol.CodeForbidden}
		if user != "prefix" {
			wanted[own] = ""
		}
		for _, operations := range []map[string]operation{routeOperations, nameOperations} {
			for name, try := range operations {
				for route, want := range wanted {
					count++
					if got := try(t, u, fmt.Sprint(map[string]string{"prefix": "acme-"}[user], count), route); got != want {
						t.Errorf("%s by %s on %s: got code %q, want %q", name, user, route, got, want)
					}
				}
			}
		}
	}
	m.login(t, "shop").wantCode(t, clientwire.PublishQueueSubject("shop-plain", "plain"), nil, "x", protocol.CodeForbidden)
	m.login(t, "oncall").wantCode(t, clientwire.SubjectDefine, nil, `{"queue": "*/shop-admin.s", "options": {"max_retries": 5}}`, protocol.CodeForbidden)
	guest := m.login(t, "guest")
	for queue, want := range map[string]protocol.Code{"shop-admin.q": "", "shop-admin.new": protocol.CodeForbidden, "*/shop-admin.s": protocol.CodeInvalidArgs} {
		guest.wantCode(t, clientwire.SubjectDefine, nil, fmt.Sprintf(`{"application": "shop-admin", "queue": %q}`, queue), want)
	}
}

func (m *applicationMesh) attackFollowUps(t *testing.T) {
	u := m.login(t, "shop")
	emit := func(d delivery, route string, headers nats.Header) {
		data := frame.AppendFollowUp(nil, &frame.FollowUp{Route: route, Headers: headers})
		check(t, u.PublishMsg(&nats.Msg{Subject: d.Reply, Header: nats.Header{clientwire.HeaderFollowUps: {"1"}}, Data: data}))
	}
	await := func(description string, published, dead int64) {
		meshtest.Eventually(t, description, func() bool {
			s := request[protocol.ExecutionStatus](t, u.conn, clientwire.SubjectExecutionStatus+"shop-emit", protocol.Empty{})
			return s.Published == published && s.Dead == dead && s.InFlight == 0
		})
	}
	spec := clientwire.SubscriptionSpec{Execution: "shop-emit", Route: "shop.emit"}
	w := startWorker(t, u.conn, "emitter", spec)
	emit(w.hold(t), "shop.next", nil)
	emit(w.hold(t), "shop-admin.s", nil)
	emit(w.hold(t), "plain", nil)
	emit(w.hold(t), "shop-admin.s", nats.Header{clientwire.HeaderAfter: {"1"}})
	await("one follow-up is stored and three messages are rejected", 5, 3)

	// A late acknowledgment must not escape its restrictions, whether no worker or an unrestricted one has the message now.
	late := w.hold(t)
	check(t, u.PublishMsg(&nats.Msg{Subject: late.Reply, Header: nats.Header{protocol.HeaderOutcome: {string(protocol.Cancelled)}}}))
	request[protocol.Empty](t, u.conn, clientwire.SubjectDeregister, clientwire.DeregisterRequest{WorkerID: "emitter", Revision: 1})
	emit(late, "shop-admin.s", nil)
	u.flush(t)
	unrestricted := startWorker(t, connect(t, m.Mesh, m.Admin), "emitter", spec)
	d := unrestricted.next(t)
	emit(late, "shop-admin.s", nil)
	u.flush(t)
	unrestricted.acknowledge(t, unrestricted.conn, d)
	await("the late follow-up is ignored", 6, 3)
}

// attackNamespaces enqueues jobs without a namespace. An unrestricted worker serves their function in every namespace.
func (m *applicationMesh) attackNamespaces(t *testing.T) {
	ctx, u, ran := meshtest.Context(t), m.login(t, "shop"), make(chan string, 8)
	worker := connectSDK(t, m.Mesh, m.Admin)
	for _, namespace := range []string{protocol.DefaultNamespace, "shop", "shop-admin"} {
		check(t, errorOf(worker.Handle(ctx, namespace, "refund", func(context.Context, []byte) ([]byte, error) {
			ran <- namespace
			return nil, nil
		})))
	}
	u.wantCode(t, clientwire.SubjectDefine, nil, `{"queue": "shop.undeclared", "config": {}}`, "")
	for name, enqueue := range map[string]func(queue, namespace string) protocol.Code{
		"NATS": func(queue, namespace string) protocol.Code {
			return protocol.CodeOf(errorOf(u.sdk.Publish(ctx, client.Job(queue, namespace, "refund"), nil)))
		},
		"HTTP": func(queue, namespace string) protocol.Code {
			return u.post(t, "/job-queues/"+queue+"/jobs?function=refund&namespace="+namespace, "{}")
		},
		"on_end": func(queue, namespace string) protocol.Code {
			return u.code(t, clientwire.SubjectExecutionStart+"shop-end", `{"on_end": {"queue": %q, "function": "refund", "namespace": %q}}`, queue, namespace)
		},
	} {
		for queue, namespace := range map[string]string{"shop.undeclared": protocol.DefaultNamespace, "shop.q": "shop-admin"} {
			if got := enqueue(queue, namespace); got != protocol.CodeForbidden {
				t.Errorf("%s to %s in namespace %s: got code %q, want FORBIDDEN", name, queue, namespace, got)
			}
		}
		if got := enqueue("shop.q", protocol.DefaultNamespace); got != "" {
			t.Fatalf("%s: got code %q, want none", name, got)
		}
		if got := receive(t, ran); got != "shop" {
			t.Errorf("%s: the job ran in namespace %s, want shop", name, got)
		}
	}
	if _, err := u.sdk.Call(ctx, "shop-admin", "refund", nil); protocol.CodeOf(err) != protocol.CodeForbidden {
		t.Errorf("call: got %v, want FORBIDDEN", err)
	}
}
