package security_test

import (
	"encoding/json"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// rawWorker is a worker without the SDK, so that a test can see and hold its deliveries.
type rawWorker struct {
	conn

	registration clientwire.RegisterRequest
	subscription clientwire.RegisteredSubscription
	deliveries   <-chan *nats.Msg

	mu   sync.Mutex
	held []string // the tokens that in-flight reports list
}

// delivery identifies a message that a worker holds.
type delivery struct {
	*nats.Msg

	shard, token string
}

// startWorker registers a worker with one subscription and keeps it registered until the test ends.
// Every such worker has the same name.
func startWorker(t *testing.T, c conn, id string, spec clientwire.SubscriptionSpec) *rawWorker {
	t.Helper()
	spec.Ref = "only"
	w := &rawWorker{conn: c, registration: clientwire.RegisterRequest{WorkerID: id, Name: "host/program", Revision: 1, Subscriptions: []clientwire.SubscriptionSpec{spec}}}
	_, err := c.Subscribe(c.own(clientwire.SubjectWorker+id+".*"), w.report)
	check(t, err)
	reply := request[clientwire.RegisterReply](t, c, clientwire.SubjectRegister, w.registration)
	if len(reply.Subscriptions) != 1 {
		t.Fatalf("registration of %s/%s: got %+v, want one subscription", c.user, id, reply)
	}
	w.subscription = reply.Subscriptions[0]
	w.deliveries = c.tap(t, w.subscription.Deliver)
	var keepalives sync.WaitGroup
	keepalives.Go(func() {
		for tick := time.Tick(time.Second); ; {
			_ = c.Publish(c.own(clientwire.SubjectKeepalive+id), []byte(`{"revision": 1}`)) // fails once the user is removed
			select {
			case <-tick:
			case <-t.Context().Done():
				return
			}
		}
	})
	t.Cleanup(func() {
		keepalives.Wait()
		if !c.IsClosed() {
			request[protocol.Empty](t, c, clientwire.SubjectDeregister, clientwire.DeregisterRequest{WorkerID: id, Revision: w.registration.Revision})
		}
	})
	return w
}

// report answers probes and in-flight requests.
func (w *rawWorker) report(m *nats.Msg) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if body, err := json.Marshal(clientwire.InFlightReport{Running: w.held}); err == nil {
		_ = m.Respond(body) // the router repeats its request
	}
}

// next waits for a delivery and holds it.
func (w *rawWorker) next(t *testing.T) delivery {
	t.Helper()
	return w.keep(receive(t, w.deliveries))
}

// keep holds a delivery.
func (w *rawWorker) keep(m *nats.Msg) delivery {
	d := delivery{Msg: m}
	d.shard, d.token, _ = clientwire.SplitOutcome(d.Reply)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.held = append(w.held, d.token)
	return d
}

// hold publishes a message to the worker's queue and holds its delivery.
func (w *rawWorker) hold(t *testing.T) delivery {
	t.Helper()
	spec := &w.registration.Subscriptions[0]
	request[protocol.PublishAck](t, w.conn, clientwire.PublishQueueSubject(spec.Execution, spec.Route), "held")
	return w.next(t)
}

// owns reports whether the router considers d to be assigned to the worker.
func (w *rawWorker) owns(t *testing.T, d delivery) bool {
	t.Helper()
	var reply clientwire.RevalidateReply
	meshtest.Eventually(t, "the router decides on the delivery", func() bool {
		var err error
		reply, err = revalidate(t, w.conn, w.registration.WorkerID, d)
		check(t, err)
		return len(reply.Valid)+len(reply.Revoked) > 0
	})
	return slices.Contains(reply.Valid, d.token)
}

func (w *rawWorker) wantOwns(t *testing.T, d delivery) {
	t.Helper()
	if !w.owns(t, d) {
		t.Errorf("the delivery was revoked, want it to remain with %s", w.user)
	}
}

// acknowledge sends the outcome of d from the connection c, and waits until it has taken effect.
func (w *rawWorker) acknowledge(t *testing.T, c conn, d delivery) {
	t.Helper()
	check(t, c.Publish(d.Reply, nil))
	meshtest.Eventually(t, "the delivery is settled", func() bool { return !w.owns(t, d) })
}

func revalidate(t *testing.T, c conn, worker string, d delivery) (clientwire.RevalidateReply, error) {
	t.Helper()
	q := clientwire.RevalidateRequest{WorkerID: worker, Tokens: []string{d.token}}
	return mesh.Request[clientwire.RevalidateReply](meshtest.Context(t), c.Conn, clientwire.SubjectRevalidate+d.shard, q)
}

// workerIDs returns the qualified ids of the registered workers.
func workerIDs(t *testing.T, viewer conn) []string {
	t.Helper()
	page := request[wire.WorkersPage](t, viewer, wire.OpWorkers.Subject, wire.WorkersRequest{})
	ids := make([]string, len(page.Workers))
	for i := range page.Workers {
		ids[i] = page.Workers[i].ID
	}
	return ids
}
