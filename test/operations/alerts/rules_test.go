//go:build integration

package alerts_test

import (
	"context"
	"io"
	"net/url"
	"regexp"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestAlertRules_EvaluateAndFireWithTwoGateways(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	second := harness.Service(t, "gateway", "--nats", m.URL, "--name", "second", "--http", "127.0.0.1:0")
	p := startPrometheus(t, m.HTTP, second.AwaitOutput(regexp.MustCompile(`http://[\d.:]+`))[0])
	// Each gateway has reported all shards, and has the two samples that the function increase needs.
	p.await(`count(waybill_queues) == 6 and count(increase(waybill_failovers_total{service="router"}[15m])) == 2`)
	p.checkRules()

	run := func(args ...string) {
		t.Helper()
		if r := m.Run(args...); r.Code != 0 {
			t.Fatalf("%v: %+v", args, r)
		}
	}
	reject := func(context.Context, *client.Delivery) error { return client.Reject(io.ErrUnexpectedEOF) }
	if _, err := m.Connect().Work(t.Context(), "order-1", "shop.charge", reject); err != nil {
		t.Fatal(err)
	}
	run("execution", "start", "shop.charge", "{}", "--id", "order-1", "--resumable", "1h")
	run("schedule", "add", "busy", "* * * * * *", "--queue", "report/idle", "--skip-if-pending")
	for _, condition := range []string{
		`count(waybill_route_last_dead_letter_timestamp_seconds{route="shop.charge"}) == 2`,
		`count(ALERTS{alertstate="firing", alertname="WaybillDeadLetters", route="shop.charge"}) == 2`,
		`count(waybill_runs{application="shop", state="failed"} == 1) == 2`,
		`count(ALERTS{alertstate="firing", alertname="WaybillRunFailed", application="shop"}) == 1`,
		`count(ALERTS{alertstate="firing", alertname="WaybillRunExpiring", application="shop"}) == 1`,
		`count(ALERTS{alertstate="firing", alertname="WaybillScheduleSkipping", schedule="busy"}) == 1`,
	} {
		p.await(condition)
	}
	p.checkRules()
}

// checkRules evaluates each rule's expression now, and checks that the server's own last evaluation has not failed.
func (p *prometheus) checkRules() {
	p.t.Helper()
	var data struct {
		Groups []struct {
			Rules []struct{ Name, Query, Health, LastError string }
		}
	}
	p.get("rules", nil, &data)
	if len(data.Groups) == 0 {
		p.t.Fatal("got no rules, want those of waybill.rules.yaml")
	}
	for _, group := range data.Groups {
		for _, rule := range group.Rules {
			p.get("query", url.Values{"query": {rule.Query}}, new(any)) // fails the test for an error
			if rule.Health != "ok" {
				p.t.Errorf("%s: got the health %q and the error %q, want ok", rule.Name, rule.Health, rule.LastError)
			}
		}
	}
}
