//go:build integration

package mixed_test

import (
	"context"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// A large dead letter whose transfer is cut off or exceeds the broker's idle timeout must not be
// mistaken for the end of the DLQ.
func TestDLQ_SlowOrCutLinkIsNotEndOfQueue(t *testing.T) {
	t.Parallel()
	const size, kilobytesASecond = 1_000_000, 90
	for _, k := range kinds[1:] {
		t.Run(k.name, func(t *testing.T) {
			t.Parallel()
			address, via := k.startForProxy(t)
			link := harness.NewLink(t, address)
			m := harness.Start(t, via(link.Address())...)
			c := m.Connect()
			w := harness.Work(t, c, "bad", "link", func(context.Context, *client.Delivery) error { return client.Reject(errFails) })
			for i, data := range []string{"small", strings.Repeat("x", size)} {
				publish(t, c, client.Queue("bad", "link"), data)
				m.AwaitDead("bad", "link", int64(i+1))
			}
			if err := w.Stop(t.Context()); err != nil {
				t.Fatal(err)
			}
			large := m.DeadLetters("/queue/bad/link")[1].MessageID

			link.CutAfter(size / 2)
			if r := m.Run("dlq", "show", large); r.Code == 0 || strings.Contains(r.Stderr, string(protocol.CodeNotFound)) {
				t.Errorf("dlq show over a cut link exited with code %d, want an error other than NOT_FOUND: %s", r.Code, r.Stderr)
			}
			link.Restore()
			m.AwaitDead("bad", "link", 2)

			link.Throttle(kilobytesASecond)
			retryTransient(t, "the redrive", func() error {
				_, err := m.Redrive(wire.DLQOpRequest{Queue: "/queue/bad/link"})
				return err
			})
			link.Restore()
			if left := m.DeadLetters("/queue/bad/link"); len(left) > 0 {
				t.Errorf("redrive succeeded but left %d dead letters", len(left))
			}
		})
	}
}

// Without a router to query the broker, its dead letters must be reported as unknown, not as
// absent.
func TestDLQ_IsUnknownWithoutRouter(t *testing.T) {
	t.Parallel()
	rabbit := kinds[1]
	m := harness.StartSeparate(t, nil)
	m.Apply("adapter: " + rabbit.start(t))
	left := m.NewOutageFixture(rabbit.name, "alone", true)
	router := m.Instance("router-1")
	router.End()
	left.CheckWithoutRouter()
	router.Start()
	m.AwaitReady()
	left.CheckRecovered()
}
