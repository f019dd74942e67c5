//go:build integration

package security_test

import (
	"fmt"
	"net"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

// freezer dials one connection, which stops reading once frozen is set.
type freezer struct {
	net.Conn

	frozen atomic.Bool
	thawed <-chan struct{}
}

func (f *freezer) Dial(network, address string) (_ net.Conn, err error) {
	f.Conn, err = net.Dial(network, address)
	return f, err
}

func (f *freezer) Read(p []byte) (int, error) {
	if f.frozen.Load() {
		<-f.thawed
	}
	return f.Conn.Read(p)
}

func TestOverload_FanOutToFrozenWorkerLeavesOthersWorking(t *testing.T) {
	const limit, size, window = 1000, 256 << 10, 128 // the default limits are 1,000 observers and 32 MiB
	m := secured.Start(t)
	attacker := tenant(t, m, "a", nil)
	a, admin := connect(t, m, attacker), connect(t, m, m.Admin)
	b := connect(t, m, m.AddUser(t, "b", wire.RoleWorker, wire.Restrictions{Executions: []string{"b*"}}))
	victim := startWorker(t, b, "w", clientwire.SubscriptionSpec{Execution: executionOnShardOf(t, b, "b", "a"), Route: "r"})

	wantLimit(t, register(t, a, clientwire.RegisterRequest{WorkerID: "all", Subscriptions: observers("a", "o", 3*limit)}), "a", wire.LimitObservers)
	for first := 0; first < limit; first += 100 {
		w := startWorker(t, a, fmt.Sprint("w", first), clientwire.SubscriptionSpec{Execution: "a", Route: "idle"})
		w.registration.Subscriptions = observers("a", fmt.Sprint(first, "-"), 100)
		request[clientwire.RegisterReply](t, a, clientwire.SubjectRegister, w.registration)
	}
	socket := &freezer{thawed: t.Context().Done()}
	deaf := conn{m.Connect(t, attacker, nats.NoReconnect(), nats.SetCustomDialer(socket)), "a"}
	deaf.tap(t, wire.DeliverSubject("a", ">"))
	socket.frozen.Store(true)

	request[protocol.PublishAck](t, a, clientwire.PublishTopicSubject("a"), strings.Repeat("x", size))
	for range 20 {
		victim.acknowledge(t, b, victim.hold(t))
		if got := inFlight(t, admin, "a"); got > window {
			t.Fatalf("got %d deliveries in flight to the frozen worker, want at most %d", got, window)
		}
	}
}

// The test changes the memory limit of the process, so it must not run in parallel with others.
func TestOverload_ManyQueuesLeaveQuotaForOthers(t *testing.T) {
	m := func() *secured.Mesh {
		defer debug.SetMemoryLimit(debug.SetMemoryLimit(8 << 20)) // the services read it at startup
		return secured.Start(t)
	}()
	executions := []string{"a1", "a2", "a3"} // one execution cannot have enough routes
	a := connect(t, m, m.AddUser(t, "a", wire.RoleWorker, only(executions...)))
	b := connect(t, m, tenant(t, m, "b", nil))
	const enough = 4096 // queues of 1 KiB fill the budget of 4 MiB
	var refusal error
	for i := range enough {
		_, err := mesh.Request[protocol.PublishAck](meshtest.Context(t), a.Conn, clientwire.PublishQueueSubject(executions[i%len(executions)], fmt.Sprint("r", i)), "x")
		if refusal = err; protocol.CodeOf(err) != protocol.CodeQuotaExceeded {
			check(t, err)
		}
	}
	for range 20 {
		request[protocol.PublishAck](t, b, clientwire.PublishQueueSubject("b", "r"), "x")
	}
	if protocol.CodeOf(refusal) != protocol.CodeQuotaExceeded || !strings.Contains(refusal.Error(), "data of user a") {
		t.Errorf("got %v, want QUOTA_EXCEEDED with the backlog of user a", refusal)
	}
}
