//go:build integration

package security_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/cmd/waybill/setup"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

const (
	maxNodeMemory = 512 << 20
	listSize      = 8_000_000
	waits         = 3000
	resultSize    = 250_000
)

// node is a secured `waybill up` with the memory limit of the chart's 1 GiB, and one user that attacks it.
type node struct {
	*secured.Site

	user secured.User
	conn conn
	web  gateway
}

// attackNode calls attack with a new node, while another user publishes. It checks those publishes and the node's memory.
func attackNode(t *testing.T, attack func(n node)) {
	t.Helper()
	var url string
	site := secured.NewSite(t, func() string { return url })
	cmd := exec.Command(harness.Binary(t), "up", "--config", filepath.Join(site.Dir, setup.ConfigFile))
	cmd.Env = append(os.Environ(), "GOMEMLIMIT=716MiB", "GOGC=")
	process := harness.Program(t, "waybill up", cmd)
	url = process.AwaitOutput(regexp.MustCompile(`(nats|tls)://127\.0\.0\.1:\d+`))[0]
	n := node{Site: site, web: gateway{client: site.HTTPClient(t), url: process.AwaitOutput(regexp.MustCompile(`https://127\.0\.0\.1:\d+`))[0]}}
	harness.Await(t, "the node is ready", func() bool {
		status, _, _ := n.web.send(t, http.MethodGet, "/readyz", nil)
		return status == http.StatusOK
	})
	n.user = site.AddUser(t, "a", wire.RoleAdmin, wire.Restrictions{}) // it can reach every endpoint
	n.conn, n.web.token = n.connect(t, n.user), n.user.Token

	victim := n.connect(t, site.AddUser(t, "b", wire.RoleProducer, only("b")))
	attacking, stop := context.WithCancel(t.Context())
	var publishing sync.WaitGroup
	var slowest time.Duration
	publishing.Go(func() {
		for mesh.Sleep(attacking, 20*time.Millisecond) {
			began := time.Now()
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second) // as in the SDKs
			if _, err := mesh.Request[protocol.PublishAck](ctx, victim.Conn, clientwire.PublishQueueSubject("b", "r"), "x"); err != nil {
				t.Errorf("another user's publish: got %v, want a receipt", err)
			}
			cancel()
			slowest = max(slowest, time.Since(began))
		}
	})
	defer func() {
		stop()
		publishing.Wait()
		peak := process.Memory().Peak
		t.Logf("peak RSS %d MiB, slowest publish of another user %v", peak>>20, slowest.Round(time.Millisecond))
		if peak >= maxNodeMemory {
			t.Errorf("got a peak RSS of %d MiB, want less than %d", peak>>20, maxNodeMemory>>20)
		}
	}()
	attack(n)
}

func (n node) connect(t *testing.T, u secured.User, options ...nats.Option) conn {
	t.Helper()
	return conn{n.Connect(t, u, append(options, nats.NoReconnect(), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))...), u.Name}
}

// concurrently calls f count times at once.
func concurrently(count int, f func()) {
	var calls sync.WaitGroup
	for range count {
		calls.Go(f)
	}
	calls.Wait()
}

// sendList sends body to a subject or, if target starts with a slash, to an HTTP path. It returns the reply.
func (n node) sendList(t *testing.T, target string, body []byte) []byte {
	t.Helper()
	if target[0] != '/' {
		return n.conn.reply(t, target, body)
	}
	_, reply, err := n.web.send(t, http.MethodPost, target, body)
	if err != nil {
		t.Errorf("%s: got %v, want a response", target, err)
	}
	return reply
}

func TestCost_LongListsAreRefusedCheaply(t *testing.T) {
	for name, c := range map[string]struct{ target, field string }{
		"Registration": {clientwire.SubjectRegister, "subscriptions"},
		"Functions":    {clientwire.SubjectRegister, "functions"},
		"Start":        {clientwire.SubjectExecutionStart + "a", "input"},
		"Skip":         {clientwire.SubjectExecutionSkip + "a", "message_ids"},
		"HTTPBatch":    {"/api/v1/messages", "messages"},
		"HTTPStart":    {"/api/v1/executions", "input"},
	} {
		t.Run(name, func(t *testing.T) {
			attackNode(t, func(n node) {
				wantRefusal(t, c.target, n.sendList(t, c.target, listBody(c.field, listSize)), protocol.CodePayloadTooLarge)
				if t.Failed() {
					return
				}
				// Each of these floods is sent at once. The shorter lists pass the limit of one request.
				for size, count := range map[int]int{listSize: 24, 256 << 10: 32, 72 << 10: 100} {
					body := listBody(c.field, size)
					concurrently(count, func() { n.sendList(t, c.target, body) })
				}
			})
		})
	}
	t.Run("EveryEndpoint", func(t *testing.T) {
		attackNode(t, func(n node) {
			body := listBody("x", listSize)
			for _, subject := range jsonSubjects(t, n.connect(t, n.Service)) {
				wantRefusal(t, subject, n.conn.reply(t, subject, body), protocol.CodePayloadTooLarge)
			}
			for _, r := range n.web.jsonRoutes(t) {
				_, reply, err := n.web.send(t, r.method, r.path, body)
				check(t, err)
				wantRefusal(t, r.path, reply, protocol.CodePayloadTooLarge)
			}
		})
	})
}

func TestCost_MessagesWithoutEndpointAreBounded(t *testing.T) {
	t.Run("Headers", func(t *testing.T) {
		attackNode(t, func(n node) {
			header := nats.Header{}
			for i := range int64(listSize / 8) {
				header[strconv.FormatInt(i, 36)] = []string{""}
			}
			concurrently(8, func() {
				reply, err := n.conn.RequestMsgWithContext(meshtest.Context(t), &nats.Msg{Subject: n.conn.own(clientwire.PublishQueueSubject("a", "r")), Header: header})
				if err != nil || protocol.ParseErrorBody(reply.Data) == nil {
					t.Errorf("got a receipt or the error %v, want a refusal", err)
				}
			})
		})
	})
	t.Run("WorkerReports", func(t *testing.T) {
		attackNode(t, func(n node) {
			// A new connection of the worker makes the router request a report.
			reports := n.conn.tap(t, n.conn.own(clientwire.SubjectWorker+"w.*"))
			w := startWorker(t, n.conn, "w", clientwire.SubscriptionSpec{Execution: "a", Route: "r"})
			d, body := w.hold(t), listBody("completed", listSize)
			check(t, n.conn.Publish(n.conn.own(clientwire.SubjectKeepalive+"w"), []byte(`{"revision":1,"reconnects":1}`)))
			subject := receive(t, reports).Reply
			for range 4 {
				check(t, n.conn.Publish(subject, body))
				check(t, n.conn.Publish(n.conn.own(clientwire.SubjectKeepalive+"w"), body))
			}
			w.acknowledge(t, n.conn, d)
		})
	})
}

// awaited is a result that requests can wait for.
type awaited struct {
	subject string
	request []byte // waits for it
	path    string // likewise, over HTTP
	finish  func()
}

// awaitedResult starts an execution, whose only message stays in flight. Both can be awaited.
func (n node) awaitedResult(t *testing.T, kind string) awaited {
	t.Helper()
	spec := clientwire.SubscriptionSpec{Execution: "a", Route: "r"}
	check(t, spec.Set("result_ttl_ms", json.RawMessage("600000")))
	a := awaited{subject: clientwire.SubjectExecutionStatus + "a", request: []byte(`{"wait_ms":10000,"result":true}`), path: "/api/v1/executions/a/status?wait_ms=25000&include=result"}
	if kind == "Execution" {
		request[protocol.ExecutionStatus](t, n.conn, clientwire.SubjectExecutionStart+"a", clientwire.ExecutionStartRequest{Input: []protocol.StageMessage{{Route: "r"}}})
	}
	w := startWorker(t, n.conn, "w", spec)
	if kind == "Message" {
		id := request[protocol.PublishAck](t, n.conn, clientwire.PublishQueueSubject("a", "r"), "x").MessageID
		handle := scope.Handle(scope.ScopedName("a", "r"), id)
		a = awaited{subject: clientwire.SubjectMessageStatus, request: fmt.Appendf(nil, `{"wait_ms":10000,"handle":%q}`, handle), path: "/api/v1/handles/" + handle + "?wait_ms=25000"}
	}
	d := w.next(t)
	a.finish = func() {
		// A request without a wait is answered after those that were queued before it have started to wait.
		n.conn.reply(t, a.subject, bytes.Replace(a.request, []byte("10000"), []byte("0"), 1))
		check(t, n.conn.Publish(d.Reply, bytes.Repeat([]byte("x"), resultSize)))
	}
	return a
}

func TestCost_WokenWaitsSlowOnlyTheirSender(t *testing.T) {
	for _, kind := range []string{"Execution", "Message"} {
		for name, wait := range map[string]func(*testing.T, node, awaited){"NATS": waitOverNATS, "FrozenNATS": waitWithoutReading, "HTTP": waitOverHTTP} {
			t.Run(kind+"/"+name, func(t *testing.T) {
				attackNode(t, func(n node) { wait(t, n, n.awaitedResult(t, kind)) })
			})
		}
	}
}

// waitOverNATS reads the replies on ten connections. NATS may close one that cannot keep up.
func waitOverNATS(t *testing.T, n node, a awaited) {
	t.Helper()
	const connections = 10
	var replies, results [connections]atomic.Int64
	all := make([]conn, connections)
	for i := range all {
		all[i] = n.connect(t, n.user)
		sub, err := all[i].Subscribe(all[i].NewInbox(), func(m *nats.Msg) {
			if len(m.Data) > resultSize {
				results[i].Add(1)
			}
			replies[i].Add(1)
		})
		check(t, err)
		check(t, sub.SetPendingLimits(-1, -1))
		for range waits / connections {
			check(t, all[i].PublishRequest(all[i].own(a.subject), sub.Subject, a.request))
		}
		all[i].flush(t)
	}
	a.finish()
	total := int64(0)
	for i, c := range all {
		harness.Await(t, "every wait has a reply", func() bool { return replies[i].Load() == waits/connections || c.IsClosed() })
		total += results[i].Load()
	}
	t.Logf("%d of %d waits got the result", total, waits)
	if total == 0 {
		t.Error("got no result, want some")
	}
}

// waitWithoutReading spreads the waits over connections that each stay below the limit of NATS for unread output.
func waitWithoutReading(t *testing.T, n node, a awaited) {
	t.Helper()
	const connections = 30
	sockets := make([]*freezer, connections)
	user := n.AddUser(t, "frozen", wire.RoleProducer, only("a"))
	last := n.connect(t, user)
	for i := range sockets {
		sockets[i] = &freezer{thawed: t.Context().Done()}
		c := n.connect(t, user, nats.SetCustomDialer(sockets[i]))
		inbox := c.NewInbox()
		c.tap(t, inbox)
		for range waits / connections {
			check(t, c.PublishRequest(c.own(a.subject), inbox, a.request))
		}
		c.flush(t)
		sockets[i].frozen.Store(true)
	}
	a.finish()
	// This user's requests take turns with its woken waits.
	for range 3 {
		last.reply(t, a.subject, a.request)
	}
}

// waitOverHTTP reads no response until the first has arrived and a second has passed.
func waitOverHTTP(t *testing.T, n node, a awaited) {
	t.Helper()
	const streams = 60 // of one HTTP/2 connection
	var sent, requests sync.WaitGroup
	var results atomic.Int64
	pause := sync.OnceFunc(func() { mesh.Sleep(t.Context(), time.Second) })
	for range waits / streams {
		web := gateway{n.HTTPClient(t), n.web.url, n.web.token}
		transport := web.client.Transport.(*http.Transport)
		transport.ForceAttemptHTTP2, transport.HTTP2 = true, &http.HTTP2Config{MaxReceiveBufferPerStream: 64 << 10}
		_, _, err := web.send(t, http.MethodGet, "/healthz", nil)
		check(t, err)
		for range streams {
			sent.Add(1)
			requests.Go(func() {
				wrote := sync.OnceFunc(sent.Done)
				defer wrote()
				ctx := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{WroteHeaders: wrote})
				request, _ := http.NewRequestWithContext(ctx, http.MethodGet, web.url+a.path, http.NoBody) // the URL is valid
				request.Header.Set("Authorization", "Bearer "+web.token)
				if response, err := web.client.Do(request); err == nil {
					defer response.Body.Close()
					pause()
					if size, _ := io.Copy(io.Discard, response.Body); size > resultSize {
						results.Add(1)
					}
				}
			})
		}
	}
	sent.Wait()
	_, _, err := n.web.send(t, http.MethodGet, regexp.MustCompile(`wait_ms=\d+`).ReplaceAllString(a.path, "wait_ms=0"), nil)
	check(t, err)
	a.finish()
	requests.Wait()
	t.Logf("%d of %d waits got the result", results.Load(), waits)
	if results.Load() == 0 {
		t.Error("got no result, want some")
	}
}

func TestCost_AcceptsApplicationWith500Jobs(t *testing.T) {
	m := secured.Start(t)
	q := clientwire.RegisterRequest{WorkerID: "w", Name: "w", Namespace: "shop", Revision: 1, Jobs: true, Application: &clientwire.Application{Name: "shop", Queues: map[string]protocol.QueueOptions{}}}
	for job := range 500 {
		q.Functions = append(q.Functions, clientwire.DeclaredFunction{Namespace: "shop", ID: fmt.Sprint("job", job)})
		q.Application.Queues[fmt.Sprint("shop.job", job)] = protocol.QueueOptions{}
	}
	worker := connect(t, m, m.AddUser(t, "shop", wire.RoleWorker, wire.Restrictions{Applications: []string{"shop"}}))
	if got := request[clientwire.RegisterReply](t, worker, clientwire.SubjectRegister, q); len(got.Functions) != 500 {
		t.Errorf("got %d functions, want 500", len(got.Functions))
	}
}
