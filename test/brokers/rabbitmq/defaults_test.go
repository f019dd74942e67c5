//go:build integration

package rabbitmq_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestSubscriberDefaults_FollowTheQueuesBroker(t *testing.T) {
	t.Parallel()
	const broker = "{name: rabbitmq, config: {amqp_url: %q, queue_mode: fifo, max_attempts: 5, prefetch_count: 4}}"
	for name, layout := range map[string]string{
		"NamedBroker": "brokers: {named: " + broker + "}\nroutes: [{pattern: /queue/remote/**, broker: named}]",
		"Adapter":     "adapter: " + broker + "\nroutes: [{pattern: /queue/local/**, broker: builtin}]",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			path := filepath.Join(t.TempDir(), "waybill.yaml")
			if err := os.WriteFile(path, fmt.Appendf(nil, layout, live.SharedRabbitMQ(t).VirtualHost(t)), 0o600); err != nil {
				t.Fatal(err)
			}
			m := harness.Start(t, "--config", path)
			p := &fixture{T: t, mesh: m, client: m.Connect()}
			p.checkDefaults("remote", protocol.TypeFIFO, 5, 4)
			p.checkDefaults("local", "", 3, 10)
		})
	}
}

func (p *fixture) checkDefaults(execution string, kind protocol.QueueType, attempts, concurrency int) {
	deliveries := p.work(execution, "r")
	for n := 1; n <= 4; n++ {
		p.publish(execution, "r", strconv.Itoa(n), client.MessageGroup(strconv.Itoa(n)))
	}
	for n := 1; n <= 4; n++ {
		d := harness.Receive(p, "a delivery", deliveries)
		q := p.mesh.Queue(execution, "r")
		if q.Type != kind || d.MaxRetries != attempts {
			p.Errorf("%s: got type %q and %d attempts, want %q and %d", execution, q.Type, d.MaxRetries, kind, attempts)
		}
		if kind == protocol.TypeFIFO && (string(d.Data) != strconv.Itoa(n) || q.InFlight != 1) {
			p.Errorf("%s: got %s with %d in flight, want %d alone", execution, d.Data, q.InFlight, n)
		}
		d.End <- nil
	}
	want := regexp.MustCompile(fmt.Sprintf(`/queue/%s/r .* %d +%d +1s `, execution, concurrency, attempts))
	if got := p.mesh.Run("worker", "subscriptions").Stdout; !want.MatchString(got) {
		p.Errorf("worker subscriptions = %s, want a match for %s", got, want)
	}
}
