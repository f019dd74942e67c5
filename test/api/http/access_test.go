package http_test

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/gateway"
	"github.com/waybill-mq/waybill/test/brokers/conformance"
)

// securedGateway is a gateway with authentication in front of an in-process mesh. It has one user
// named after each role, and the restricted users producer-a and worker-a.
type securedGateway struct {
	t      *testing.T
	url    string
	sdk    *client.Client
	users  *users.Store
	tokens map[string]string // by user name
}

func startSecured(t *testing.T) *securedGateway {
	t.Helper()
	t.Parallel()
	m := conformance.Start(t, conformance.Options{})
	service, err := gateway.New(gateway.Options{Mesh: mesh.ConnectOptions{URL: m.URL()}, Listen: "127.0.0.1:0", Auth: true, Reconcile: -1})
	if err != nil {
		t.Fatal(err)
	}
	mustSucceed(t, service.Start(t.Context()))
	t.Cleanup(func() { mustSucceed(t, service.Stop(meshtest.Context(t))) })
	nc, err := nats.Connect(m.URL())
	mustSucceed(t, err)
	t.Cleanup(nc.Close)
	js, err := jetstream.New(nc)
	mustSucceed(t, err)
	g := &securedGateway{t: t, url: "http://" + service.Address(), tokens: map[string]string{}}
	g.users, err = users.Open(t.Context(), js, nil)
	mustSucceed(t, err)
	g.sdk, err = client.Connect(t.Context(), m.URL())
	mustSucceed(t, err)
	t.Cleanup(func() { mustSucceed(t, g.sdk.Close(meshtest.Context(t))) })
	for _, name := range []string{"producer", "worker", "viewer", "operator", "admin", "service", "producer-a", "worker-a"} {
		role, restricted := strings.CutSuffix(name, "-a")
		q := wire.UserAddRequest{Name: name, Role: wire.Role(role), Credential: g.newCredential(name)}
		if restricted {
			q.Restrictions = wire.Restrictions{Executions: []string{"A"}, Topics: []string{"a", "*.a"}, Queues: []string{"a"}, Namespaces: []string{"a"}}
		}
		_, err := g.users.Add(t.Context(), q)
		mustSucceed(t, err)
	}
	return g
}

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newCredential generates a token that later requests can select by name.
func (g *securedGateway) newCredential(name string) wire.Credential {
	g.tokens[name] = users.NewToken()
	return wire.Credential{TokenHash: users.HashToken(g.tokens[name])}
}

// as sends a request such as "GET /metrics" with the named token, or with none if there is no such
// token. The headers are name and value pairs.
func (g *securedGateway) as(name, request, body string, headers ...string) response {
	g.t.Helper()
	if token := g.tokens[name]; token != "" {
		headers = append(headers, "Authorization", "Bearer "+token)
	}
	method, path, _ := strings.Cut(request, " ")
	return call(g.t, g.url, method, path, body, append(headers, "Content-Type", "application/json")...)
}

// expect is like as, but also checks the status and a fragment of the response body.
func (g *securedGateway) expect(name, request, body string, status int, fragment string, headers ...string) response {
	g.t.Helper()
	a := g.as(name, request, body, headers...)
	if a.status != status || !strings.Contains(string(a.body), fragment) {
		g.t.Errorf("%s: %s %s: got %d %s, want %d with %q", name, request, body, a.status, a.body, status, fragment)
	}
	return a
}

// permittedUsers lists the users that have each level of access.
var permittedUsers = map[string]string{
	"open":                  "anonymous producer-a worker-a producer worker viewer operator admin service",
	"any":                   "producer-a worker-a producer worker viewer operator admin service",
	"producer":              "producer-a worker-a producer worker operator admin service",
	"unrestricted producer": "producer worker operator admin service",
	"worker":                "worker-a worker operator admin service",
	"viewer":                "viewer operator admin service",
	"operator":              "operator admin service",
	"admin":                 "admin service",
	"private":               "",
}

// checkAccess sends a request as every user, and checks that exactly those with the given level of
// access are not refused.
func (g *securedGateway) checkAccess(level, request, body string) {
	var wg sync.WaitGroup // some operations take a fixed time to gather replies
	defer wg.Wait()
	for name := range strings.FieldsSeq(permittedUsers["open"]) {
		wg.Go(func() {
			g.t.Run(name, func(t *testing.T) {
				sub := *g
				sub.t = t
				a, want := sub.as(name, request, body), http.StatusForbidden
				if name == "anonymous" {
					want = http.StatusUnauthorized
				}
				permitted := slices.Contains(strings.Fields(permittedUsers[level]), name)
				if permitted && slices.Contains([]int{http.StatusUnauthorized, http.StatusForbidden, http.StatusInternalServerError}, a.status) {
					t.Errorf("%s: got %d %s, want access", request, a.status, a.body)
				}
				if !permitted && a.status != want {
					t.Errorf("%s: got %d, want %d", request, a.status, want)
				}
			})
		})
	}
}

// operationAccess gives the level of access that each operation requires.
var operationAccess = map[string]string{
	"publish-to-queue": "producer", "publish-to-topic": "producer", "publish-batch": "producer",
	"enqueue-job": "producer", "call-function": "producer",

	"show-execution-status": "any", "close-execution": "producer", "cancel-execution": "producer", "signal-execution": "producer",
	"start-execution": "producer", "rerun-execution": "producer", "skip-failed-items": "operator", "prune-executions": "operator",
	"show-message-status": "any", "cancel-by-handle": "producer",

	"define-job-queue": "worker",
	"define-queue":     "producer",

	"list-queues": "viewer", "list-job-queues": "viewer", "show-job-queue": "viewer", "list-executions": "viewer",
	"list-dead-letters": "viewer", "show-dead-letter": "viewer", "list-delayed": "viewer", "show-message-history": "viewer",
	"list-dead-letter-causes": "viewer", "search-dead-letters": "viewer", "export-dead-letters": "viewer",
	"list-subscriptions": "viewer", "list-workers": "viewer", "list-observers": "viewer", "show-observer": "viewer",
	"list-functions": "viewer", "list-brokers": "viewer", "stats": "viewer", "ready": "viewer", "reconcile": "viewer",
	"peek-queue": "viewer", "list-messages": "viewer", "show-queue-latency": "viewer", "list-webhooks": "viewer", "show-webhook": "viewer",
	"show-queue-options": "viewer", "show-cluster": "viewer", "show-upgrade": "viewer",

	"list-tasks": "viewer", "show-task": "viewer",
	"edit-dead-letter": "operator",
	"start-task":       "operator", "pause-task": "operator", "resume-task": "operator", "cancel-task": "operator",
	"list-schedules": "viewer", "add-schedule": "operator", "remove-schedule": "operator",
	"show-schedule": "viewer", "pause-schedule": "operator", "resume-schedule": "operator", "trigger-schedule": "operator",

	"remove-job-queue":     "operator",
	"redrive-dead-letters": "operator", "discard-dead-letters": "operator", "release-delayed": "operator", "cancel-delayed": "operator",
	"pause-queues": "operator", "resume-queues": "operator", "purge-queues": "operator", "cancel-message": "operator",
	"remove-observer": "operator", "expire-observer": "operator", "mq-diagnostic": "operator", "accept-loss": "operator", "list-audit-log": "operator",
	"add-webhook": "operator", "replace-webhook": "operator", "remove-webhook": "operator", "rotate-webhook-secret": "operator",
}

func TestAccess_EveryRoleAgainstEveryOperation(t *testing.T) {
	g := startSecured(t)
	document := read[struct {
		Security []map[string][]string
		Paths    map[string]map[string]struct{ OperationID string }
	}](t, g.as("anonymous", "GET /openapi.json", ""), http.StatusOK)
	if got, want := fmt.Sprint(document.Security), "[map[bearer:[]]]"; got != want {
		t.Errorf("got security %s, want %s", got, want)
	}
	names := strings.NewReplacer("{execution}", "A", "{route}", "r", "{topic}", "a", "{queue}/jobs", "a/jobs?function=f&namespace=a", "{queue}", "a",
		"{namespace}", "a", "{function}", "f", "{name}", "w", "{handle}", "job.a.019ce6d1-0000-7000-8000-000000000000", "{id}", "019ce6d1-0000-7000-8000-000000000000")
	bodies := map[string]string{"publish-batch": `{"messages": [{"topic": "a"}]}`, "define-job-queue": `{}`, "define-queue": `{}`}
	bodies["rerun-execution"] = `{"execution": "A"}`
	found := 0
	for path, operations := range document.Paths {
		for method, o := range operations {
			level, ok := operationAccess[o.OperationID]
			if !ok {
				t.Errorf("operation %s is missing from operationAccess", o.OperationID)
				continue
			}
			found++
			g.checkAccess(level, strings.ToUpper(method)+" "+names.Replace(path), bodies[o.OperationID])
		}
	}
	if found != len(operationAccess) {
		t.Errorf("got %d operations, want the %d in operationAccess", found, len(operationAccess))
	}
	for path, level := range map[string]string{
		"/healthz": "open", "/readyz": "open", "/openapi.json": "open", "/openapi.yaml": "open", "/docs/": "open", "/metrics": "viewer", "/%6detrics": "viewer",
		"/": "open", "/console/main.js": "open",
	} {
		g.checkAccess(level, "GET "+path, "")
	}
	g.expect("anonymous", "GET /docs/../metrics", "", http.StatusNotFound, "")
	g.expect("anonymous", "GET /console/../metrics", "", http.StatusNotFound, "")
	g.expect("anonymous", "GET /unknown", "", http.StatusUnauthorized, "")
}

func TestAccess_EveryRoleAgainstEveryBuiltinFunction(t *testing.T) {
	g := startSecured(t)
	levels := map[string]string{
		protocol.FunctionEnqueue: "unrestricted producer", clientwire.FunctionPublish: "unrestricted producer", clientwire.FunctionDefine: "worker",
		clientwire.FunctionListTopics: "viewer", clientwire.FunctionTopicStats: "viewer", clientwire.FunctionDLQTopics: "viewer",
		clientwire.FunctionDLQMessages: "viewer", clientwire.FunctionFunctionsInfo: "viewer", clientwire.FunctionWorkersList: "viewer",
		clientwire.FunctionRedrive: "operator", clientwire.FunctionRedriveMessage: "operator", clientwire.FunctionDiscardMessage: "operator",
		protocol.FunctionOnMessage: "private", clientwire.FunctionOnEngineChange: "private", clientwire.FeedFunctions: "private", clientwire.FeedWorkers: "private",
	}
	for _, f := range clientwire.ReservedFunctions() {
		level, ok := levels[f.ID]
		if !ok {
			t.Errorf("function %s has no expected level of access", f.ID)
		}
		// The restricted users may use namespace a, which must not give them access to its built-in functions.
		path := strings.Replace(f.Namespace, "*", "a", 1) + "/" + strings.ReplaceAll(f.ID, ":", "%3A")
		g.checkAccess(level, "POST "+api+"/functions/"+path, `{"queue": "a"}`)
	}
}

func TestRestrictions_ApplyToEveryName(t *testing.T) {
	g := startSecured(t)
	_, err := g.sdk.Handle(t.Context(), "a", "f", func(_ context.Context, input []byte) ([]byte, error) { return input, nil })
	mustSucceed(t, err)
	g.expect("worker-a", "PUT "+api+"/job-queues/a", `{}`, http.StatusOK, "")
	g.expect("worker-a", "PUT "+api+"/job-queues/b", `{}`, http.StatusForbidden, "named queue")
	g.expect("producer", "PUT "+api+"/job-queues/a", `{"max_retries": 1}`, http.StatusForbidden, "requires worker")
	g.expect("producer", "PUT "+api+"/queues/options?queue=a", `{"max_retries": 1}`, http.StatusForbidden, "requires worker")
	g.expect("producer", "PUT "+api+"/queues/options?queue=shop.a&application=shop", `{"max_retries": 1}`, http.StatusOK, `"changed":true`)
	g.expect("viewer", "GET "+api+"/queues/options?queue=shop.a", "", http.StatusOK, `"max_retries":{"value":1,"source":"declaration"`)
	for _, c := range []struct {
		path, body string
		want       int
	}{
		{"/queues/B/r/messages", "", http.StatusForbidden},
		{"/queues/%42/r/messages", "", http.StatusForbidden},
		{"/queues/A.x/r/messages", "", http.StatusForbidden},
		{"/queues/A/%2Fqueue%2FB%2Fr/messages", "", http.StatusBadRequest},
		{"/topics/b/messages", "", http.StatusForbidden},
		{"/topics/%2Ftopic%2Fb/messages", "", http.StatusForbidden},
		{"/topics/%2Ftopic%2Fa/messages", "", http.StatusOK},
		{"/topics/*.a/messages", "", http.StatusBadRequest},
		{"/job-queues/a/jobs?function=f&namespace=a", "", http.StatusOK},
		{"/job-queues/b/jobs?function=f&namespace=a", "", http.StatusForbidden},
		{"/job-queues/a/jobs?function=f", "", http.StatusForbidden},
		{"/job-queues/a/jobs?function=f&namespace=b&namespace=a", "", http.StatusForbidden},
		{"/job-queues/a/jobs?function=" + clientwire.FunctionRedrive + "&namespace=a", "", http.StatusForbidden},
		{"/functions/a/f", "", http.StatusOK},
		{"/functions/b/f", "", http.StatusForbidden},
		{"/functions/a/" + clientwire.FunctionDefine, `{"queue": "a", "config": {}}`, http.StatusOK},
		{"/functions/a/" + clientwire.FunctionDefine, `{"queue": "a", "QUEUE": "b", "config": {}}`, http.StatusForbidden},
		{"/messages", `{"messages": [{"execution": "A", "route": "r"}, {"execution": "B", "route": "r"}]}`, http.StatusForbidden},
		{"/messages", `{"messages": [{"execution": "A", "route": "r"}, {"topic": "/topic/b"}]}`, http.StatusForbidden},
	} {
		g.expect("worker-a", "POST "+api+c.path, c.body, c.want, "")
	}
	g.expect("worker-a", "POST "+api+"/messages", `{"messages": [{"execution": "A", "route": "/queue/B/r"}, {"topic": "a", "execution": "B", "route": "r"}]}`, http.StatusOK, `"failed":2`)
	if a := g.expect("viewer", "GET "+api+"/queues", "", http.StatusOK, "/jobs/a"); strings.Contains(string(a.body), "/queue/") {
		t.Errorf("got queues %s, want none of an execution, because every publish to one was refused", a.body)
	}
}

func TestTokens_FailWithDistinctErrors(t *testing.T) {
	g := startSecured(t)
	const request = "GET " + api + "/workers"
	g.expect("viewer", request, "", http.StatusOK, "", "Host", "waybill:8000")
	g.newCredential("unknown")
	mustSucceed(t, g.users.Remove(t.Context(), "viewer"))
	_, err := g.users.Rotate(t.Context(), wire.UserRotateRequest{Name: "admin", Credential: g.newCredential("new admin")})
	mustSucceed(t, err)
	_, err = g.users.Rotate(t.Context(), wire.UserRotateRequest{Name: "operator", Credential: g.newCredential("new operator"), GraceMs: 1})
	mustSucceed(t, err)
	meshtest.Eventually(t, "the grace period ends", func() bool { return g.as("operator", request, "").status != http.StatusOK })
	for name, cause := range map[string]string{"anonymous": "no bearer token", "unknown": "not known", "viewer": "revoked", "admin": "revoked", "operator": "expired"} {
		a := g.expect(name, request, "", http.StatusUnauthorized, cause)
		wantProblem(t, a, http.StatusUnauthorized, protocol.CodeUnauthenticated)
		if got := a.header.Get("WWW-Authenticate"); !strings.HasPrefix(got, "Bearer ") {
			t.Errorf("%s: got challenge %q, want Bearer", name, got)
		}
	}
	for name, want := range map[string]bool{"anonymous": false, "unknown": false, "producer": false, "new admin": true} {
		a := g.as(name, "GET /readyz", "", "Accept", "application/json")
		if got := strings.Contains(string(a.body), "router"); got != want {
			t.Errorf("%s: /readyz names services: got %t, want %t: %s", name, got, want, a.body)
		}
	}
}

// forgedUser names another user in a request that looks like a webhook's call, whose unknown headers the gateway ignores.
var forgedUser = []string{wire.HeaderUser, "admin", "Waybill-Webhook", "w"}

func TestUser_IsRecordedAsPublisher(t *testing.T) {
	g := startSecured(t)
	g.expect("worker", "PUT "+api+"/job-queues/a", `{}`, http.StatusOK, "")
	const publish = "POST " + api + "/queues/A/r/messages"
	g.expect("producer", publish, "x", http.StatusBadRequest, "RESERVED_HEADER", "Waybill-Header-"+wire.HeaderUser, "admin")
	g.expect("producer", publish, "x", http.StatusBadRequest, "unknown header", wire.HeaderUser, "admin")
	ack := read[protocol.PublishAck](t, g.as("producer", publish, "x", forgedUser...), http.StatusOK)
	job := read[wire.EnqueueReply](t, g.as("producer", "POST "+api+"/functions/default/"+protocol.FunctionEnqueue, `{"queue": "a", "function_id": "f"}`, forgedUser...), http.StatusOK)
	for _, id := range []string{ack.MessageID, job.ReceiptID} {
		g.expect("viewer", "GET "+api+"/messages/"+id, "", http.StatusOK, `"publisher":"producer"`)
	}
}

func TestUser_IsRecordedInAuditLog(t *testing.T) {
	g := startSecured(t)
	g.expect("worker", "POST "+api+"/functions/default/"+clientwire.FunctionDefine, `{"queue": "a", "config": {}}`, http.StatusOK, "", forgedUser...)
	g.expect("operator", "POST "+api+"/webhooks", `{"name": "w", "topic": "t", "url": "https://example.com/", "secret": "`+testSecret+`"}`, http.StatusCreated, "", forgedUser...)
	g.expect("operator", "POST "+api+"/dead-letters/redrive", `{"all": true}`, http.StatusOK, "", forgedUser...)
	for action, want := range map[string]string{"queue.define": "worker", "webhook.set": "operator", "dlq.redrive": "operator"} {
		var entries []wire.AuditLogEntry
		meshtest.Eventually(t, "the audit log records "+action, func() bool {
			entries = read[wire.AuditLogPage](t, g.as("operator", "GET "+api+"/audit?action="+action, ""), http.StatusOK).Entries
			return len(entries) > 0
		})
		if len(entries) != 1 || entries[0].Actor != want {
			t.Errorf("%s: got %+v, want one entry by %s", action, entries, want)
		}
	}
}
