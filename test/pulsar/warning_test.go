//go:build integration

package pulsar_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/apache/pulsar-client-go/pulsar"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/services/router/broker/brokertest/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// warned waits until a broker is warned of with these words, or not any more.
func warned(t *testing.T, m *harness.Mesh, name, of string, is bool) {
	t.Helper()
	harness.Await(t, "whether there is a warning of "+of, func() bool {
		return strings.Contains(strings.Join(m.Brokers()[name].Warnings, "\n"), of) == is
	})
}

// TestSetWhileItRuns: what somebody sets on the namespace, and a topic that somebody makes
// in partitions, while the mesh runs, are told by name, and when that is over.
func TestSetWhileItRuns(t *testing.T) {
	t.Parallel()
	server := live.SharedPulsar(t)
	space := server.Namespace(t)
	m := harness.Start(t, harness.OnPulsar(t, server, space, 100)...)
	c := m.Connect()
	taken, _ := harness.Take(t, c, "set", "tasks")
	at := "namespaces/" + live.Tenant + "/" + space + "/messageTTL"
	server.Admin(t, http.MethodPost, at, 3600, nil)
	warned(t, m, "pulsar", "a message TTL", true)
	if said := m.Run("broker", "ls"); !strings.Contains(said.Stdout+said.Stderr, "a message TTL") {
		t.Errorf("broker ls says %+v", said)
	}
	if said := m.Run("diagnose"); !strings.Contains(said.Stdout+said.Stderr, "a message TTL") {
		t.Errorf("diagnose says %+v", said)
	}
	server.Admin(t, http.MethodDelete, at, nil, nil)
	warned(t, m, "pulsar", "a message TTL", false)

	topic := "persistent/" + live.Tenant + "/" + space + "/queue:set:tasks"
	harness.Await(t, "the worker's topic", func() bool { return server.Subscriptions(t, space, "queue:set:tasks") != nil })
	server.Admin(t, http.MethodDelete, topic+"?force=true", nil, nil)
	harness.Await(t, "partitions", func() bool { // unless the mesh was there first
		if err := server.Try(http.MethodPut, topic+"/partitions", 3, nil); err == nil {
			return true
		}
		_ = server.Try(http.MethodDelete, topic+"?force=true", nil, nil)
		return false
	})
	warned(t, m, "pulsar", "queue:set:tasks is there with 3 partitions", true)
	server.Admin(t, http.MethodDelete, topic+"/partitions?force=true", nil, nil)
	warned(t, m, "pulsar", "queue:set:tasks", false)
	harness.Publish(t, c, client.Queue("set", "tasks"), "x")
	harness.Receive(t, "a delivery", taken).End <- nil
}

// TestThrownAway: what Pulsar's client takes for damaged does not go without a word, and
// holds up nothing.
func TestThrownAway(t *testing.T) {
	t.Parallel()
	p := on(t, live.SharedPulsar(t), delayMs)
	taken, _ := p.work("empty", "tasks")
	producer, err := p.stranger().CreateProducer(pulsar.ProducerOptions{Topic: p.topic("queue:empty:tasks"), SendTimeout: -1, DisableBatching: true})
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	for _, payload := range []string{"", "next"} {
		if _, err := producer.Send(t.Context(), &pulsar.ProducerMessage{Payload: []byte(payload)}); err != nil {
			t.Fatal(err)
		}
	}
	d := harness.Receive(t, "a delivery", taken)
	d.End <- nil
	if string(d.Data) != "next" {
		t.Fatalf("%q came: the client reads it now, and the guide says that it does not", d.Data)
	}
	warned(t, p.mesh, "pulsar", "the last from "+p.topic("queue:empty:tasks"), true)
}
