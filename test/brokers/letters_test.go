//go:build integration

package brokers_test

import (
	"context"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// TestLettersOverABadLink: a dead letter that is cut off on its way from the broker, or
// takes longer than the broker may be silent, is not taken for the end of them.
func TestLettersOverABadLink(t *testing.T) {
	t.Parallel()
	const size, kilobytesASecond = 1_000_000, 90
	for _, k := range kinds[1:] {
		t.Run(k.name, func(t *testing.T) {
			t.Parallel()
			address, via := k.relayed(t)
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
			large := m.Dead("/queue/bad/link")[1].MessageID

			link.CutAfter(size / 2)
			if r := m.Run("dlq", "show", large); r.Code == 0 || strings.Contains(r.Stderr, string(protocol.CodeNotFound)) {
				t.Errorf("of a letter that is cut off, dlq show ends with %d: %s", r.Code, r.Stderr)
			}
			link.Mend()
			m.AwaitDead("bad", "link", 2)

			link.Narrow(kilobytesASecond)
			untilDone(t, "the redrive", func() error {
				_, err := m.Redrive(protocol.DeadActRequest{Queue: "/queue/bad/link"})
				return err
			})
			link.Mend()
			if left := m.Dead("/queue/bad/link"); len(left) > 0 {
				t.Errorf("all are said to be redriven, and %d are left", len(left))
			}
		})
	}
}

// TestLettersWithoutARouter: what a broker holds is not said to be nothing while nobody
// is there to ask it.
func TestLettersWithoutARouter(t *testing.T) {
	t.Parallel()
	rabbit := kinds[1]
	m := harness.StartSeparate(t, nil)
	m.Apply("adapter: " + rabbit.start(t))
	left := m.Leave(rabbit.name, "alone", true)
	router := m.Instance("router-1")
	router.End()
	left.CheckUnasked()
	router.Start()
	m.AwaitReady()
	left.CheckThere()
}
