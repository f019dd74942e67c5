package security_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

// appData is the data of one application: a failed run, a dead job, a delayed job and a task.
type appData struct {
	application, run, stage, jobs, task string
	item, job, delayed                  string // message ids
}

func newAppData(t *testing.T, m *secured.Mesh, application string) *appData {
	t.Helper()
	ctx, c := meshtest.Context(t), connectSDK(t, m, m.Admin)
	route, queue := application+".parse", application+".mail"
	x := &appData{application: application, run: application + "-run", stage: "/queue/" + application + "-run/" + route, jobs: "/jobs/" + queue}
	payload, failure := []byte(`{"of":"`+application+`"}`), client.Reject(errors.New("failure of "+application))
	check(t, errorOf(c.Define(ctx, queue, client.MaxRetries(1), client.ResultTTL(meshtest.Timeout))))
	check(t, errorOf(c.Work(ctx, x.run, route, func(context.Context, *client.Delivery) error { return failure })))
	check(t, errorOf(c.Handle(ctx, application, "send", func(context.Context, []byte) ([]byte, error) { return nil, failure })))
	publish := func(to client.Destination, options ...client.PublishOption) *client.Receipt {
		receipt, err := c.Publish(ctx, to, payload, options...)
		check(t, err)
		return receipt
	}
	to := client.Job(queue, application, "send")
	x.item, x.job, x.delayed = publish(client.Queue(x.run, route)).MessageID, publish(to).MessageID, publish(to, client.Delay(10*meshtest.Timeout)).MessageID
	check(t, errorOf(c.CloseExecution(ctx, x.run)))
	_, _ = c.WaitExecution(ctx, x.run) // it fails
	root := connect(t, m, m.Admin)
	own := wire.DLQSelector{Applications: wire.Applications{application}}
	meshtest.Eventually(t, "two dead letters", func() bool {
		return request[wire.DLQCausesReply](t, root, wire.OpDLQCauses.Subject, wire.DLQCausesRequest{Selector: own}).Total == 2
	})
	own.Error = "matches nothing"
	x.task = request[wire.Task](t, root, wire.OpTaskRedrive.Subject, wire.TaskStartRequest{Selector: own}).ID
	check(t, c.Close(ctx)) // redriven messages stay ready
	return x
}

// state describes what an operator could change.
func (x *appData) state(t *testing.T, root conn) string {
	t.Helper()
	own := wire.Applications{x.application}
	queues, err := admin.Queues(meshtest.Context(t), root.Conn, wire.QueuesRequest{Applications: own})
	check(t, err)
	var state []any
	for _, q := range queues.Queues {
		state = append(state, q.Queue, q.Paused, q.Ready, q.Delayed, q.Dead)
	}
	for _, l := range request[wire.DLQPage](t, root, wire.OpDLQList.Subject, wire.DLQListRequest{Applications: own}).DeadLetters {
		state = append(state, l.MessageID, l.Edits, l.Skipped)
	}
	return fmt.Sprintln(append(state, request[protocol.ExecutionStatus](t, root, clientwire.SubjectExecutionStatus+x.run, protocol.Empty{}).State)...)
}

// selections returns the members of JSON objects that select x's data in every way.
func (x *appData) selections() []string {
	return []string{
		``, `"all":true`, `"applications":["` + x.application + `"]`, `"execution":"` + x.run + `"`, `"id":"` + x.task + `"`,
		`"queue":"` + x.stage + `"`, `"queue":"` + x.jobs + `"`, `"queue":"` + x.application + `.mail"`, `"queue":"*/` + x.application + `.parse"`,
		`"name":"` + x.application + `.clean"`,
		`"message_id":"` + x.item + `"`, `"message_id":"` + x.delayed + `"`, `"message_ids":["` + x.job + `"]`,
		`"message_id":"` + x.delayed + `","queue":"/jobs/shop.mail"`, `"topic":"shop.orders"`, `"queue":"shop.orders::observer:x"`,
	}
}

// bodies returns requests for x's data. Every operation accepts the fields of some.
func (x *appData) bodies() (all []string) {
	for _, selection := range x.selections() {
		for _, form := range []string{
			`{%s}`, `{"selector":{%s}}`, `{"all":true,"selector":{%s}}`, `{"kind":"discard","all":true,"selector":{%s}}`, `{"payload":"e30=",%s}`, `{"state":"dead",%s}`,
			`{"older_than_ms":1,%s}`,
		} {
			all = append(all, strings.Replace(fmt.Sprintf(form, selection), ",}", "}", 1))
		}
	}
	return all
}

var (
	nonzeroCount = regexp.MustCompile(`"(count|done|executions|results|dead|delayed|changed|queues|total)":[1-9]`)
	// notData matches the selector of a task that the user has started, and the number of a service's shards.
	notData = regexp.MustCompile(`"selector":\{[^{}]*"applications":\["shop","till"\]\}|"shards":\[[^]]*\],"total":\d+`)
)

// checkHidden fails if a reply to a user without data has a count, or anything of x that the request did not name.
func (x *appData) checkHidden(t *testing.T, sent, reply string, isError bool) {
	t.Helper()
	reply = notData.ReplaceAllString(reply, "")
	for _, secret := range []string{x.application, x.run, x.item, x.job, x.delayed, x.task, "failure of"} {
		if strings.Contains(reply, secret) && (!isError || !strings.Contains(sent, secret)) {
			t.Errorf("%s: got %s, want nothing about %s", sent, reply, secret)
		}
	}
	if nonzeroCount.MatchString(reply) {
		t.Errorf("%s: got %s, want no count", sent, reply)
	}
}

// Both walks cover new operations without a change here, as long as appData.bodies has a request that they accept.
func TestRestrictedOperator_ReachesOnlyItsApplications(t *testing.T) {
	t.Parallel()
	m := secured.Start(t)
	user := m.AddUser(t, "shop-ops", wire.RoleOperator, wire.Restrictions{Applications: []string{"shop", "till"}})
	other, root, c := newAppData(t, m, "shop-admin"), connect(t, m, m.Admin), connect(t, m, user)
	before := other.state(t, root)
	walkOperations(t, c, other)
	walkHTTP(t, web{t, m, m.HTTPClient(t), user.Token}, other)
	administerOwnApplication(t, c, newAppData(t, m, "shop"), newAppData(t, m, "till"))
	if after := other.state(t, root); after != before {
		t.Errorf("the other application: got %s, want %s", after, before)
	}
}

func walkOperations(t *testing.T, c conn, other *appData) {
	t.Helper()
	for _, rule := range access.Rules() {
		if access.Includes(wire.RoleWorker, rule.Role) {
			continue
		}
		subject := c.own(strings.ReplaceAll(rule.Subject, "*", other.run))
		if !rule.PerApplication {
			if c.mayPublish(t, harmless(c, subject)) {
				t.Errorf("%s is permitted, although it is not confined", subject)
			}
			continue
		}
		isCovered := false
		for _, body := range other.bodies() {
			reply, err := c.RequestMsgWithContext(meshtest.Context(t), &nats.Msg{Subject: subject, Data: []byte(body), Header: nats.Header{wire.HeaderUser: {"admin"}}})
			check(t, err)
			var failure protocol.Error
			check(t, json.Unmarshal(reply.Data, &failure))
			other.checkHidden(t, subject+" "+body, string(reply.Data), failure.Code != "")
			isCovered = isCovered || slices.Contains([]protocol.Code{"", protocol.CodeForbidden, protocol.CodeNotFound}, failure.Code)
		}
		if !isCovered {
			t.Errorf("%s accepts none of the requests: add one to appData.bodies", subject)
		}
	}
}

// web sends HTTP requests with a token.
type web struct {
	t      *testing.T
	mesh   *secured.Mesh
	client *http.Client
	token  string
}

func (w web) try(method, path, body string) (status int, text string, _ error) {
	q, err := http.NewRequestWithContext(meshtest.Context(w.t), method, w.mesh.HTTP()+path, strings.NewReader(body))
	if err != nil {
		return 0, "", err
	}
	q.Header.Set("Authorization", "Bearer "+w.token)
	q.Header.Set("Content-Type", "application/json")
	response, err := w.client.Do(q)
	if err != nil {
		return 0, "", err
	}
	defer response.Body.Close()
	reply, err := io.ReadAll(response.Body)
	return response.StatusCode, string(reply), err
}

func (w web) send(method, path, body string) (status int, text string) {
	w.t.Helper()
	status, text, err := w.try(method, path, body)
	check(w.t, err)
	return status, text
}

func walkHTTP(t *testing.T, w web, other *appData) {
	t.Helper()
	var spec struct {
		Paths map[string]map[string]struct {
			Role           wire.Role       `json:"x-required-role"`
			PerApplication bool            `json:"x-per-application"`
			Body           json.RawMessage `json:"requestBody"`
		} `json:"paths"`
	}
	_, document := w.send(http.MethodGet, "/openapi.json", "")
	check(t, json.Unmarshal([]byte(document), &spec))
	refused := []string{"GET /metrics", "POST /api/v1/functions/default/" + clientwire.FunctionDLQTopics, "POST /api/v1/functions/shop/" + clientwire.FunctionRedrive}
	for pattern, methods := range spec.Paths {
		id := other.item
		if strings.Contains(pattern, "/tasks/") {
			id = other.task
		}
		path := strings.NewReplacer("{id}", id, "{execution}", other.run, "{queue}", other.application+".mail", "{name}", other.application+".clean").Replace(pattern)
		for method, op := range methods {
			switch method = strings.ToUpper(method); {
			case op.PerApplication:
				w.attack(method, path, op.Body != nil, other)
			case access.Includes(wire.RoleAdmin, op.Role) && !access.Includes(wire.RoleWorker, op.Role):
				refused = append(refused, method+" "+path)
			}
		}
	}
	for _, route := range refused {
		method, path, _ := strings.Cut(route, " ")
		if status, text := w.send(method, path, ""); status != http.StatusForbidden || !strings.Contains(text, "restricted to the applications shop, till") {
			t.Errorf("%s: got %d %s, want FORBIDDEN that names the restriction", route, status, text)
		}
	}
	if _, text := w.send(http.MethodGet, "/readyz", ""); strings.Contains(text, "router") {
		t.Errorf("/readyz: got %s, want no details", text)
	}
}

func (w web) attack(method, path string, hasBody bool, other *appData) {
	w.t.Helper()
	queries := []string{
		"", "queue=" + other.stage, "queue=" + other.jobs, "queue=" + other.application + ".mail", "execution=" + other.run, "execution=shop-admin-ru",
		"application=" + other.application, "prefix=" + other.run, "message_ids=" + other.job, "search=of", "state=dead", "state=delayed&queue=" + other.jobs,
	}
	bodies := []string{""}
	if hasBody {
		queries, bodies = queries[:1], other.bodies()
	}
	isCovered := false
	for _, query := range queries {
		for _, body := range bodies {
			status, text := w.send(method, (&url.URL{Path: path, RawQuery: query}).String(), body)
			other.checkHidden(w.t, method+" "+path+"?"+query+" "+body, text, status != http.StatusOK)
			isCovered = isCovered || slices.Contains([]int{http.StatusOK, http.StatusForbidden, http.StatusNotFound}, status)
		}
	}
	if !isCovered {
		w.t.Errorf("%s %s accepts none of the requests: add one", method, path)
	}
}

func administerOwnApplication(t *testing.T, c conn, shop, till *appData) {
	t.Helper()
	ctx := meshtest.Context(t)
	want := func(what string, got, want any) {
		t.Helper()
		if fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("%s: got %v, want %v", what, got, want)
		}
	}
	runs := func(q wire.ExecutionsRequest) (ids []string) {
		page, err := admin.AllExecutions(ctx, c.Conn, q)
		check(t, err)
		for _, e := range page.Executions {
			ids = append(ids, e.Execution)
		}
		return ids
	}
	want("runs", runs(wire.ExecutionsRequest{}), []string{shop.run, till.run})
	want("runs by application", runs(wire.ExecutionsRequest{Applications: wire.Applications{"till"}}), []string{till.run})
	want("runs by prefix", runs(wire.ExecutionsRequest{Prefix: "shop-"}), []string{shop.run})
	queues, err := admin.AllQueues(ctx, c.Conn, nil)
	check(t, err)
	want("queues", len(queues.Queues), 4)
	want("dead letters", request[wire.DLQPage](t, c, wire.OpDLQList.Subject, wire.DLQListRequest{}).Total, 4)
	want("dead letters of a run", request[wire.DLQPage](t, c, wire.OpDLQList.Subject, wire.DLQListRequest{Execution: shop.run}).Total, 1)
	want("causes", request[wire.DLQCausesReply](t, c, wire.OpDLQCauses.Subject, wire.DLQCausesRequest{}).Total, 4)
	want("search", len(request[wire.DLQSearchPage](t, c, wire.OpDLQSearch.Subject, wire.DLQSearchRequest{Selector: wire.DLQSelector{Search: "shop"}}).DeadLetters), 2)
	want("payload", string(request[protocol.DeadLetter](t, c, wire.OpDLQShow.Subject, wire.DLQShowRequest{MessageID: shop.job}).Payload), `{"of":"shop"}`)
	want("edits", request[protocol.DeadLetter](t, c, wire.OpDLQEdit.Subject, wire.DLQEditRequest{MessageID: shop.job, Payload: []byte("{}")}).Edits, 1)
	want("paused", request[wire.QueuePauseReply](t, c, wire.OpQueuePause.Subject, wire.QueuePauseRequest{Queue: shop.jobs}).Changed, 1)
	want("redriven", request[wire.DLQOpReply](t, c, wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: shop.job}).Count, 1)
	want("skipped", request[protocol.ExecutionStatus](t, c, clientwire.SubjectExecutionSkip+shop.run, clientwire.ExecutionSkipRequest{All: true}).Skipped, 1)
	task := request[wire.Task](t, c, wire.OpTaskRedrive.Subject, wire.TaskStartRequest{All: true})
	meshtest.Eventually(t, "the end of the task", func() bool {
		task = request[wire.Task](t, c, wire.OpTaskShow.Subject, wire.TaskRequest{ID: task.ID})
		return task.State.IsFinal()
	})
	want("redriven by the task", task.Done, 2)
	want("cancelled", request[protocol.ExecutionStatus](t, c, clientwire.SubjectExecutionCancel+till.run, protocol.Empty{}).State, protocol.ExecutionCancelled)
	want("released", request[wire.DelayedOpReply](t, c, wire.OpDelayedRelease.Subject, wire.DelayedOpRequest{Queue: till.jobs}).Count, 1)
	want("runs after their end", runs(wire.ExecutionsRequest{}), []string{shop.run, till.run})
	prune := wire.PruneRequest{Applications: wire.Applications{"till"}, OlderThanMs: 1}
	meshtest.Eventually(t, "the cancelled run is pruned", func() bool { return request[wire.PruneReply](t, c, wire.OpPrune.Subject, prune).Executions == 1 })
}
