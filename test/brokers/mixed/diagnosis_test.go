//go:build integration

package mixed_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/url"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/gateway/diagnose"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// The diagnostic sends each probe message through the broker that holds the probed queue, so an
// outage fails only the report lines of that broker's queues. No probe queue may remain afterward.
func TestDiagnostic_FailsOnlyRoutesOnUnavailableBroker(t *testing.T) {
	t.Parallel()
	server := live.SharedRabbitMQ(t)
	at, err := url.Parse(server.VirtualHost(t))
	if err != nil {
		t.Fatal(err)
	}
	vhost := strings.TrimPrefix(at.Path, "/")
	link := harness.NewProxy(t, at.Host)
	at.Host = link.Address()
	m := harness.Start(t, "--config", harness.WriteConfig(t, fmt.Sprintf(`adapter: {name: builtin}
brokers: {far: {name: rabbitmq, config: {amqp_url: %q}}}
routes: [{pattern: /queue/far/**, broker: far}, {pattern: /topic/far.**, broker: far}]`, at)))
	c := m.Connect()
	handle := func(context.Context, *client.Delivery) error { t.Error("a handler was called"); return nil }
	for _, at := range [][2]string{{"far", "away"}, {"far", "both"}, {"near", "both"}, {"near", "here"}} {
		harness.Work(t, c, at[0], at[1], handle)
	}
	if _, err := c.Observe(t.Context(), "far.orders", handle, client.ObserverID("audit")); err != nil {
		t.Fatal(err)
	}
	diagnosed := func(want map[string]string, failed ...string) {
		t.Helper()
		harness.Await(t, fmt.Sprint("a diagnosis in which exactly these fail: ", failed), func() bool {
			report := &diagnose.Report{}
			if err := json.Unmarshal([]byte(m.Run("mesh", "diagnose", "--json").Stdout), report); err != nil {
				t.Fatal(err)
			}
			var bad []string
			for _, l := range report.Lines {
				name := l.Route + l.Topic
				if on := strings.Join(l.On, ", "); on != want[name] {
					t.Fatalf("%s is on %q, want %q", name, on, want[name])
				}
				if !l.OK {
					bad = append(bad, name)
					t.Logf("%s: %v", name, l.Error)
				}
				if !l.OK && l.Error.Code != protocol.CodeUnavailable && l.Error.Code != protocol.CodeTimeout {
					t.Fatalf("%s has failed with %v", name, l.Error)
				}
			}
			return len(report.Lines) == len(want) && fmt.Sprint(bad) == fmt.Sprint(failed) && report.OK == (len(failed) == 0)
		})
	}
	want := map[string]string{"away": "far", "both": "far", "here": "", "far.orders": "far"}
	diagnosed(want)
	if text := m.Run("mesh", "diagnose").Stdout; !strings.Contains(text, "1 queue on 1 shard, on far") || !strings.Contains(text, "2 queues on") {
		t.Errorf("as text:\n%s", text)
	}
	link.Partition()
	diagnosed(want, "away", "both", "far.orders")
	if queues := m.Run("queue", "ls").Stdout; !strings.Contains(queues, "/queue/far/away") || strings.Contains(queues, "waybill-diagnosis") {
		t.Errorf("got these queues after a diagnostic during the outage, want no diagnostic queue:\n%s", queues)
	}
	link.Heal()
	diagnosed(want)
	harness.Await(t, "the diagnostic queues to be deleted from the broker", func() bool {
		var queues []struct{ Name string }
		server.Admin(t, "GET", "/api/queues/"+url.PathEscape(vhost), nil, &queues)
		for _, q := range queues {
			if strings.Contains(q.Name, "waybill-diagnosis") {
				t.Log(q.Name)
				return false
			}
		}
		return true
	})
}
