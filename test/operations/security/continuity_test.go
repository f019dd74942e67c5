package security_test

import (
	"context"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/waybill-mq/waybill/cmd/waybill/setup"
	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

// flow records which messages of one queue the mesh has accepted, and which workers have handled.
type flow struct {
	sent, acceptedCount atomic.Int64
	accepted, handled   sync.Map // keyed by payload
}

// start connects a client that handles messages, and publishes them until stop is called.
func (f *flow) start(t *testing.T, m *secured.Mesh, u secured.User) (c *client.Client, stop func()) {
	t.Helper()
	c, err := client.Connect(meshtest.Context(t), m.NATS(), client.Auth(u.Auth))
	check(t, err)
	t.Cleanup(func() { c.Close(context.Background()) })
	_, err = c.Work(meshtest.Context(t), "a", "tasks", func(_ context.Context, d *client.Delivery) error {
		f.handled.Store(string(d.Data), true)
		return nil
	})
	check(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	var publisher sync.WaitGroup
	publisher.Go(func() {
		for ctx.Err() == nil && c.Err() == nil {
			payload := strconv.FormatInt(f.sent.Add(1), 10)
			if _, err := c.Publish(ctx, client.Queue("a", "tasks"), []byte(payload)); err == nil {
				f.accepted.Store(payload, true)
				f.acceptedCount.Add(1)
			}
		}
	})
	stop = func() { cancel(); publisher.Wait() }
	t.Cleanup(stop)
	return c, stop
}

func (f *flow) awaitProgress(t *testing.T) {
	t.Helper()
	want := f.acceptedCount.Load() + 20
	meshtest.Eventually(t, "more messages are accepted", func() bool { return f.acceptedCount.Load() >= want })
}

func (f *flow) awaitAllHandled(t *testing.T) {
	t.Helper()
	meshtest.Eventually(t, "every accepted message is handled", func() bool {
		for payload := range f.accepted.Range {
			if _, ok := f.handled.Load(payload); !ok {
				return false
			}
		}
		return true
	})
}

func TestRestart_SecuredMeshLosesNothing(t *testing.T) {
	m := secured.Start(t, func(o *up.Options) { o.Listen = porttest.Address(t) })
	var f flow
	_, stop := f.start(t, m, m.AddUser(t, "alice", wire.RoleWorker, only("a")))
	f.awaitProgress(t)
	o, err := setup.Read(m.Dir)
	check(t, err)
	o.Listen = strings.TrimPrefix(m.NATS(), "tls://")
	check(t, m.Stop(meshtest.Context(t)))
	restarted, err := up.Start(meshtest.Context(t), o)
	check(t, err)
	m.Mesh = restarted
	f.awaitProgress(t)
	stop()
	f.awaitAllHandled(t)
}

func TestRotation_UnderLoadLosesNothing(t *testing.T) {
	m := secured.Start(t)
	var f flow
	old, _ := f.start(t, m, m.AddUser(t, "alice", wire.RoleWorker, only("a")))
	rotated, credential := m.NewCredential(t, "alice")
	m.AsAdmin(t, wire.OpUserRotate.Subject, wire.UserRotateRequest{Name: "alice", Credential: credential, GraceMs: 300})
	_, stop := f.start(t, m, rotated)
	receive(t, old.Done())
	f.awaitProgress(t)
	stop()
	f.awaitAllHandled(t)
}
