//go:build integration

package polyglot_test

import (
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestWorkAll_NamesExecutionOfEachDelivery(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		c, d, route := m.For(t).Connect(), l.start(t, m.URL, nil), l.name
		subscription := object{"ref": "all", "kind": "work_all", "route": "/queue/" + route, "options": object{"type": "fifo"}}
		d.mustFail(protocol.CodeInvalidName, "subscribe", with(subscription, object{"route": "/queue/early/" + route}))

		publish(t, c, client.Queue("early", route), instruction{Do: "ok", Name: "early"})
		d.must("subscribe", subscription)
		publish(t, c, client.Queue("late", route), instruction{Do: "ok", Name: "late"})
		for _, want := range []string{"early", "late"} {
			if got := d.awaitEnd(want, 1).Execution; got != want {
				t.Errorf("got the execution %q, want %q", got, want)
			}
		}
	})
}
