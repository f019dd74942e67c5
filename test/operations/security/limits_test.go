package security_test

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/security/natslogin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

// tenant adds a worker that may use only the names that equal its own, and the application of that name.
func tenant(t *testing.T, m *secured.Mesh, name string, limits wire.Limits) secured.User {
	t.Helper()
	u, credential := m.NewCredential(t, name)
	r := only(name)
	r.Applications = []string{name}
	m.AsAdmin(t, wire.OpUserAdd.Subject, wire.UserAddRequest{Name: name, Role: wire.RoleWorker, Restrictions: r, Limits: limits, Credential: credential})
	return u
}

func setLimit(t *testing.T, m *secured.Mesh, user string, limit wire.Limit, value int) {
	t.Helper()
	m.AsAdmin(t, wire.OpUserLimits.Subject, wire.UserLimitsRequest{Name: user, Limits: wire.Limits{limit: value}})
}

// wantLimit fails the test unless err names the limit and the command that raises it.
func wantLimit(t *testing.T, err error, user string, limit wire.Limit) {
	t.Helper()
	remedy := fmt.Sprintf("waybill user limits %s %s=N", user, limit)
	if protocol.CodeOf(err) != protocol.CodeLimitExceeded || !strings.Contains(err.Error(), remedy) {
		t.Fatalf("got %v, want LIMIT_EXCEEDED with %q", err, remedy)
	}
}

func register(t *testing.T, c conn, q clientwire.RegisterRequest) error {
	t.Helper()
	q.Name, q.Revision = q.WorkerID, 1
	_, err := mesh.Request[clientwire.RegisterReply](meshtest.Context(t), c.Conn, clientwire.SubjectRegister, q)
	return err
}

// observers returns n observers of a topic, whose ids start with prefix.
func observers(topic, prefix string, n int) []clientwire.SubscriptionSpec {
	all := make([]clientwire.SubscriptionSpec, n)
	for i := range all {
		id := fmt.Sprint(prefix, i)
		all[i] = clientwire.SubscriptionSpec{Ref: id, Kind: protocol.KindObserve, Topic: topic, ObserverID: id, TimeoutMs: protocol.MaxObserverTimeoutMs}
	}
	return all
}

func TestLimits_RefuseOnlyTheUserThatExceedsThem(t *testing.T) { //nolint:tparallel // the subtests share one mesh
	t.Parallel()
	m := secured.Start(t)
	// Each function uses one more unit of its limit in the name of c's user.
	for limit, use := range map[wire.Limit]func(t *testing.T, c conn, id string) error{
		wire.LimitWorkers: func(t *testing.T, c conn, id string) error {
			t.Helper()
			return register(t, c, clientwire.RegisterRequest{WorkerID: id})
		},
		wire.LimitSubscriptions: func(t *testing.T, c conn, id string) error {
			t.Helper()
			return register(t, c, clientwire.RegisterRequest{WorkerID: id, Subscriptions: []clientwire.SubscriptionSpec{{Ref: "r", Execution: c.user, Route: id}}})
		},
		wire.LimitFunctions: func(t *testing.T, c conn, id string) error {
			t.Helper()
			return register(t, c, clientwire.RegisterRequest{WorkerID: id, Functions: []clientwire.DeclaredFunction{{Namespace: c.user, ID: id}}})
		},
		wire.LimitObservers: func(t *testing.T, c conn, id string) error { // the queue outlives its worker
			t.Helper()
			worker := fmt.Sprint(id, "-", c.Stats().OutMsgs)
			err := register(t, c, clientwire.RegisterRequest{WorkerID: worker, Subscriptions: []clientwire.SubscriptionSpec{
				{Ref: "r", Kind: protocol.KindObserve, Topic: c.user, Group: id, Retention: protocol.RetentionForever},
			}})
			request[protocol.Empty](t, c, clientwire.SubjectDeregister, clientwire.DeregisterRequest{WorkerID: worker})
			return err
		},
		wire.LimitQueues: func(t *testing.T, c conn, id string) error {
			t.Helper()
			_, err := mesh.Request[protocol.DefineReply](meshtest.Context(t), c.Conn, clientwire.SubjectDefine, protocol.DefineRequest{Queue: c.user + "." + id})
			return err
		},
	} {
		t.Run(string(limit), func(t *testing.T) {
			a := connect(t, m, tenant(t, m, "a-"+string(limit), wire.Limits{limit: 2}))
			b := connect(t, m, tenant(t, m, "b-"+string(limit), wire.Limits{limit: 1}))
			check(t, errors.Join(use(t, a, "one"), use(t, a, "two")))
			wantLimit(t, use(t, a, "three"), a.user, limit)
			check(t, use(t, b, "one"))
			setLimit(t, m, a.user, limit, 1)
			check(t, use(t, a, "two")) // a lowered limit does not take away what the user has
			setLimit(t, m, a.user, limit, 3)
			check(t, use(t, a, "three"))
		})
	}
}

func TestLimits_HoldForConcurrentRegistrations(t *testing.T) {
	t.Parallel()
	m := secured.Start(t)
	a := connect(t, m, tenant(t, m, "a", wire.Limits{wire.LimitWorkers: 3}))
	var accepted atomic.Int64
	var requests sync.WaitGroup
	for i := range 40 {
		requests.Go(func() {
			if register(t, a, clientwire.RegisterRequest{WorkerID: fmt.Sprint("w", i)}) == nil {
				accepted.Add(1)
			}
		})
	}
	requests.Wait()
	if got := accepted.Load(); got != 3 {
		t.Errorf("got %d registered workers, want 3", got)
	}
}

func TestLimits_Connections(t *testing.T) { //nolint:tparallel // the subtests share one mesh
	t.Parallel()
	m := secured.Start(t)
	a, b := tenant(t, m, "a", wire.Limits{wire.LimitConnections: 1}), tenant(t, m, "b", nil)
	first := connect(t, m, a)
	_, err := client.Connect(meshtest.Context(t), m.NATS(), client.Auth(a.Auth))
	wantLimit(t, err, "a", wire.LimitConnections)
	connect(t, m, b)

	t.Run("HTTPCalls", func(t *testing.T) {
		calls, web := first.tap(t, clientwire.FunctionSubject("a", "f")), m.HTTPClient(t)
		call := func() int {
			q, err := http.NewRequestWithContext(meshtest.Context(t), http.MethodPost, m.HTTP()+"/api/v1/functions/a/f", http.NoBody)
			if err != nil {
				return 0
			}
			q.Header.Set("Authorization", "Bearer "+a.Token)
			response, err := web.Do(q)
			if err != nil {
				return 0
			}
			defer response.Body.Close()
			return response.StatusCode
		}
		for range 2 { // a finished call no longer counts
			status := make(chan int, 1)
			go func() { status <- call() }()
			held := receive(t, calls)
			refused := call()
			check(t, held.Respond([]byte("{}")))
			if answered := receive(t, status); answered != http.StatusOK || refused != http.StatusTooManyRequests {
				t.Fatalf("got the statuses %d and %d for two concurrent calls, want 200 and 429", answered, refused)
			}
		}
	})

	first.Close()
	meshtest.Eventually(t, "a closed connection no longer counts", func() bool {
		c, err := client.Connect(meshtest.Context(t), m.NATS(), client.Auth(a.Auth))
		return err == nil && c.Close(t.Context()) == nil
	})
}

func TestLimits_NATSSubscriptions(t *testing.T) {
	t.Parallel()
	m := secured.Start(t)
	a := connect(t, m, tenant(t, m, "a", nil))
	for i := range natslogin.MaxSubscriptions + 1 {
		_, err := a.ChanSubscribe(fmt.Sprint("_INBOX_a.", i), make(chan *nats.Msg))
		check(t, err)
	}
	a.flush(t)
	if err := a.LastError(); !errors.Is(err, nats.ErrMaxSubscriptionsExceeded) {
		t.Errorf("got %v, want %v", err, nats.ErrMaxSubscriptionsExceeded)
	}
}

// inFlight returns the number of unfinished deliveries to a topic's subscribers.
func inFlight(t *testing.T, viewer conn, topic string) (n int64) {
	t.Helper()
	for q := (wire.QueuesRequest{Topic: topic}); ; {
		page := request[wire.QueuesPage](t, viewer, wire.OpQueues.Subject, q)
		for i := range page.Queues {
			n += page.Queues[i].InFlight
			q.After = page.Queues[i].Queue
		}
		if !page.More {
			return n
		}
	}
}

func TestLimits_DeliveriesWaitAtInFlightLimit(t *testing.T) {
	t.Parallel()
	m := secured.Start(t)
	a := connect(t, m, tenant(t, m, "a", wire.Limits{wire.LimitInFlightMiB: 1}))
	const subscribers, window = 6, 2
	w := startWorker(t, a, "w", clientwire.SubscriptionSpec{Execution: "a", Route: "idle"})
	deliveries := a.tap(t, wire.DeliverSubject("a", ">"))
	w.registration.Subscriptions = observers("a", "o", subscribers)
	request[clientwire.RegisterReply](t, a, clientwire.SubjectRegister, w.registration)
	request[protocol.PublishAck](t, a, clientwire.PublishTopicSubject("a"), strings.Repeat("x", 600<<10))

	admin := connect(t, m, m.Admin)
	for range subscribers / window {
		held := []*nats.Msg{w.keep(receive(t, deliveries)).Msg, w.keep(receive(t, deliveries)).Msg}
		if got := inFlight(t, admin, "a"); got != window {
			t.Fatalf("got %d deliveries of 600 KiB in flight, want %d", got, window)
		}
		for _, d := range held {
			check(t, d.Respond(nil))
		}
	}
}
