package sdk_test

import (
	"context"
	"log/slog"
	"os"
	"strconv"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

// securedMesh is a real mesh with authentication. The user alice is a worker that may use only the
// execution, topic and namespace "mine" and the default named queue.
type securedMesh struct {
	*secured.Mesh

	alice secured.User
}

// logRecorder is a slog.Handler that sends the message of each warning and error to the channel.
type logRecorder chan string

func (logRecorder) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelWarn }
func (l logRecorder) WithAttrs([]slog.Attr) slog.Handler             { return l }
func (l logRecorder) WithGroup(string) slog.Handler                  { return l }

func (l logRecorder) Handle(_ context.Context, r slog.Record) error {
	l <- r.Message
	return nil
}

// count removes the recorded messages and returns how many contain text.
func (l logRecorder) count(text string) (n int) {
	for len(l) > 0 {
		if strings.Contains(<-l, text) {
			n++
		}
	}
	return n
}

func newLogRecorder() logRecorder { return make(logRecorder, 4096) }

func connectTo(t *testing.T, url string, opts ...client.Option) *client.Client {
	t.Helper()
	c, err := client.Connect(testContext(t), url, opts...)
	wantNoError(t, err)
	t.Cleanup(func() { c.Close(context.Background()) })
	return c
}

func (m *securedMesh) client(t *testing.T, u secured.User, opts ...client.Option) *client.Client {
	t.Helper()
	return connectTo(t, m.NATS(), append(opts, client.Auth(u.Auth))...)
}

func testContext(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	return ctx
}

func wantNoError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantForbidden(t *testing.T, err error, texts ...string) {
	t.Helper()
	wantCode(t, err, protocol.CodeForbidden)
	for _, text := range texts {
		if !strings.Contains(err.Error(), text) {
			t.Errorf("got error %q, want it to contain %q", err, text)
		}
	}
}

func sendTo(received chan<- string) client.Handler {
	return func(_ context.Context, d *client.Delivery) error {
		received <- string(d.Data)
		return nil
	}
}

func echoTo(received chan<- string) client.FunctionHandler {
	return func(_ context.Context, input []byte) ([]byte, error) {
		received <- string(input)
		return input, nil
	}
}

func TestSecuredMesh(t *testing.T) {
	t.Parallel()
	m := &securedMesh{Mesh: secured.Start(t)}
	mine := []string{"mine"}
	m.alice = m.AddUser(t, "alice", wire.RoleWorker, wire.Restrictions{
		Executions: mine, Topics: mine, Namespaces: mine, Queues: []string{protocol.DefaultQueue},
	})
	for name, test := range map[string]func(*testing.T){
		"ConnectExplainsRefusals":           m.connectExplainsRefusals,
		"DeniedOperationsAreForbidden":      m.deniedOperationsAreForbidden,
		"RoleLimitsOperations":              m.roleLimitsOperations,
		"DeniedPublishKeepsOrderOfOthers":   m.deniedPublishKeepsOrderOfOthers,
		"DeniedJobDoesNotFailItsSuccessors": m.deniedJobDoesNotFailItsSuccessors,
		"ForbiddenRegistrationKeepsOthers":  m.forbiddenRegistrationKeepsOthers,
		"ForbiddenSubscriptionsLogNothing":  m.forbiddenSubscriptionsLogNothing,
		"WorkerAnswersUsersAndServices":     m.workerAnswersUsersAndServices,
		"WorkerDropsCallsWithForeignReply":  m.workerDropsCallsWithForeignReply,
		"WorkAllServesPermittedExecutions":  m.workAllServesPermittedExecutions,
		"RevocationStopsClient":             m.revocationStopsClient,
		"RotationStopsClientDespiteNewFile": m.rotationStopsClientDespiteNewFile,
	} {
		t.Run(name, test)
	}
}

func (m *securedMesh) connectExplainsRefusals(t *testing.T) {
	unknown, _ := m.NewCredential(t, "unknown")
	for want, opts := range map[string][]client.Option{
		"requires credentials":    {client.Auth(natsauth.Options{CA: m.alice.Auth.CA})},
		"is not trusted":          {client.Auth(natsauth.Options{NKey: m.alice.Auth.NKey})},
		"check that they are":     {client.Auth(unknown.Auth)},
		"may not act as user bob": {client.User("bob"), client.Auth(m.alice.Auth)},
		"without naming a user":   {client.Auth(m.alice.Auth), client.User(protocol.LocalUser)},
	} {
		_, err := client.Connect(testContext(t), m.NATS(), opts...)
		wantForbidden(t, err, want)
	}
	_, err := client.Connect(testContext(t), m.NATS(), client.User("a.>"))
	wantCode(t, err, protocol.CodeInvalidName)
}

func (m *securedMesh) deniedOperationsAreForbidden(t *testing.T) {
	log := newLogRecorder()
	ctx, c := testContext(t), m.client(t, m.alice, client.Logger(slog.New(log)))
	for name, to := range map[string]client.Destination{
		"/queue/other/a.b":                  client.Queue("other", "a.b"),
		"/topic/other":                      client.Topic("other"),
		"namespace other in /jobs/default":  client.Job(protocol.DefaultQueue, "other", "f"),
		"namespace mine in /jobs/other.one": client.Job("other.one", "mine", "f"),
	} {
		_, err := c.Publish(ctx, to, nil)
		wantForbidden(t, err, "user alice", name, "nothing was stored")
	}
	_, err := c.Call(ctx, "other", "f", nil)
	wantForbidden(t, err, "user alice", "call function f in namespace other")
	_, err = c.Call(ctx, protocol.DefaultNamespace, protocol.FunctionEnqueue, []byte("{}"))
	wantForbidden(t, err, "user alice", protocol.FunctionEnqueue)
	_, err = c.Handle(ctx, "other", "f", echoTo(nil))
	wantForbidden(t, err, "user alice", "serve function f in namespace other")
	wantNoError(t, c.Close(ctx))
	if got := log.count(""); got != 0 {
		t.Errorf("got %d log entries, want 0 because the callers received the errors", got)
	}
}

func (m *securedMesh) roleLimitsOperations(t *testing.T) {
	ctx, c := testContext(t), m.client(t, m.AddUser(t, "vera", wire.RoleViewer, wire.Restrictions{}))
	_, err := c.Publish(ctx, client.Queue("mine", "r"), nil)
	wantForbidden(t, err, "user vera", "/queue/mine/r")
	_, err = c.Define(ctx, "mail")
	wantForbidden(t, err, "user vera", `"mail"`)
	_, err = c.Work(ctx, "mine", "r", sendTo(nil))
	wantForbidden(t, err, "user vera", "/queue/mine/r")
	_, err = c.Call(ctx, "mine", "f", nil)
	wantForbidden(t, err, "user vera", "call function f")
	_, err = c.Call(ctx, protocol.DefaultNamespace, clientwire.FunctionListTopics, []byte("{}"))
	wantNoError(t, err)
}

func (m *securedMesh) deniedPublishKeepsOrderOfOthers(t *testing.T) {
	const n = 20
	ctx, c := testContext(t), m.client(t, m.alice)
	p, err := c.NewPublisher(client.MaxPending(4), client.AckTimeout(testTimeout))
	wantNoError(t, err)
	var futures [n][2]*client.Future
	for i := range futures {
		for j, execution := range []string{"other", "mine"} {
			futures[i][j], err = p.Publish(ctx, client.Message{To: client.Queue(execution, "ordered"), Data: []byte(strconv.Itoa(i)), Group: "g"})
			wantNoError(t, err)
		}
	}
	wantForbidden(t, p.Flush(ctx))
	received := make(chan string, n)
	_, err = c.Work(ctx, "mine", "ordered", sendTo(received), client.Concurrency(1))
	wantNoError(t, err)
	for i, pair := range futures {
		_, err = pair[0].Wait(ctx)
		wantForbidden(t, err)
		_, err = pair[1].Wait(ctx)
		wantNoError(t, err)
		if got := receive(t, received); got != strconv.Itoa(i) {
			t.Fatalf("got message %s, want %d", got, i)
		}
	}
}

func (m *securedMesh) deniedJobDoesNotFailItsSuccessors(t *testing.T) {
	namespaces := []string{"other", "mine", "other", "other", "third", "mine", "mine"}
	var jobs []client.Message
	for _, namespace := range namespaces {
		jobs = append(jobs, client.Message{To: client.Job(protocol.DefaultQueue, namespace, "unserved")})
	}
	results, _ := m.client(t, m.alice).PublishMany(testContext(t), jobs)
	for i, namespace := range namespaces {
		if namespace == "mine" {
			wantNoError(t, results[i].Err)
		} else {
			wantForbidden(t, results[i].Err, namespace)
		}
	}
}

func (m *securedMesh) forbiddenRegistrationKeepsOthers(t *testing.T) {
	ctx, c := testContext(t), m.client(t, m.alice)
	received := make(chan string, 1)
	_, err := c.Work(ctx, "mine", "kept", sendTo(received))
	wantNoError(t, err)
	_, err = c.Work(ctx, "other", "r", sendTo(nil))
	wantForbidden(t, err, "alice", "other")
	_, err = c.Observe(ctx, "other", sendTo(nil))
	wantForbidden(t, err, "alice", "other")
	_, err = c.Observe(ctx, "mine", sendTo(received))
	wantNoError(t, err)
	for _, to := range []client.Destination{client.Queue("mine", "kept"), client.Topic("mine")} {
		_, err = c.Publish(ctx, to, []byte("x"))
		wantNoError(t, err)
		receive(t, received)
	}
}

// Each failure starts a registration in the background, which overlaps with the next subscription.
func (m *securedMesh) forbiddenSubscriptionsLogNothing(t *testing.T) {
	log := newLogRecorder()
	ctx, c := testContext(t), m.client(t, m.alice, client.Logger(slog.New(log)))
	for range 20 {
		_, err := c.Work(ctx, "other", "r", sendTo(nil))
		wantForbidden(t, err, "alice", "other")
	}
	wantNoError(t, c.Close(ctx))
	if got := log.count("registration failed"); got != 0 {
		t.Errorf("got %d log entries about a failed registration, want 0 because the callers received the errors", got)
	}
}

func (m *securedMesh) workerAnswersUsersAndServices(t *testing.T) {
	ctx, worker := testContext(t), m.client(t, m.alice, client.Namespace("mine"))
	received := make(chan string, 3)
	_, err := worker.Handle(ctx, "mine", "echo", echoTo(received))
	wantNoError(t, err)
	_, err = worker.Enqueue(ctx, protocol.DefaultQueue, "echo", []byte("1"))
	wantNoError(t, err)
	receive(t, received)
	for _, caller := range []*client.Client{m.client(t, m.Admin), m.client(t, m.Service, client.User(protocol.LocalUser))} {
		if got, err := caller.Call(ctx, "mine", "echo", []byte("hi")); string(got) != "hi" || err != nil {
			t.Errorf("got %q, %v; want hi", got, err)
		}
		_, err = caller.Call(ctx, "mine", "missing", nil)
		wantCode(t, err, protocol.CodeFunctionNotFound)
	}
}

// A worker with a service's credentials could publish to every one of these reply subjects.
func (m *securedMesh) workerDropsCallsWithForeignReply(t *testing.T) {
	ctx, attacker := testContext(t), m.Connect(t, m.alice)
	for id, worker := range map[string]*client.Client{"user": m.client(t, m.alice), "service": m.client(t, m.Service, client.User(protocol.LocalUser))} {
		received := make(chan string, 16)
		_, err := worker.Handle(ctx, "mine", id, echoTo(received), client.Concurrency(1))
		wantNoError(t, err)
		const valid = "_CALL.alice.token"
		for _, reply := range []string{"_REPLY.alice._INBOX.a.b", "wb.v1.outcome.router-00.t", "$SRV.PING", "_INBOX.a.b", "_INBOX_admin.a.b", valid} {
			wantNoError(t, attacker.PublishMsg(&nats.Msg{Subject: clientwire.FunctionSubject("mine", id), Reply: reply, Data: []byte(reply)}))
		}
		if got := receive(t, received); got != valid {
			t.Errorf("the %s worker handled a call with the reply subject %s, want only %s", id, got, valid)
		}
	}
}

func (m *securedMesh) revocationStopsClient(t *testing.T) {
	log := newLogRecorder()
	ctx, c := testContext(t), m.client(t, m.AddUser(t, "gone", wire.RoleWorker, wire.Restrictions{}), client.Logger(slog.New(log)))
	w, err := c.Work(ctx, "gone", "r", sendTo(nil))
	wantNoError(t, err)
	m.AsAdmin(t, wire.OpUserRemove.Subject, wire.UserRemoveRequest{Name: "gone"})
	receive(t, c.Done())
	_, publishErr := c.Publish(ctx, client.Queue("gone", "r"), nil)
	_, callErr := c.Call(ctx, "gone", "f", nil)
	_, workErr := c.Work(ctx, "gone", "s", sendTo(nil))
	_, handleErr := c.Handle(ctx, "gone", "f", echoTo(nil))
	for _, err := range []error{c.Err(), publishErr, callErr, workErr, handleErr, w.Ready(ctx)} {
		wantForbidden(t, err, "revoked")
	}
	wantNoError(t, c.Close(ctx))
	if got := log.count("no longer valid"); got != 1 {
		t.Errorf("got %d log entries about the credentials, want 1", got)
	}
}

func (m *securedMesh) rotationStopsClientDespiteNewFile(t *testing.T) {
	old := m.AddUser(t, "rotated", wire.RoleProducer, wire.Restrictions{})
	c := m.client(t, old)
	next, credential := m.NewCredential(t, old.Name)
	wantNoError(t, os.Rename(next.Auth.NKey, old.Auth.NKey))
	m.AsAdmin(t, wire.OpUserRotate.Subject, wire.UserRotateRequest{Name: old.Name, Credential: credential})
	receive(t, c.Done())
	wantForbidden(t, c.Err(), "revoked")
}
