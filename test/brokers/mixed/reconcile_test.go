//go:build integration

package mixed_test

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// purgeable is a broker whose messages a test deletes directly.
type purgeable struct {
	kind
	config string
	purge  func() // deletes every message
}

func purgeableRabbitMQ(t *testing.T, options string) purgeable {
	t.Helper()
	server := live.SharedRabbitMQ(t)
	address := server.VirtualHost(t)
	return purgeable{kinds[1], fmt.Sprintf("{name: rabbitmq, config: {%samqp_url: %q}}", options, address), func() {
		var queues []struct{ Name string }
		api := "/api/queues/" + path.Base(address)
		server.Admin(t, http.MethodGet, api, nil, &queues)
		for _, q := range queues {
			server.Admin(t, http.MethodDelete, api+"/"+q.Name+"/contents", nil, nil)
		}
	}}
}

func purgeableArtemis(t *testing.T) purgeable {
	t.Helper()
	server := sharedArtemis(t)
	return purgeable{kinds[2], fmt.Sprintf("{name: artemis, config: {url: %q}}", server.URL()), func() {
		for name := range server.Queues(t) {
			if strings.Contains(name, kinds[2].name) {
				server.Purge(t, name)
			}
		}
	}}
}

func purgeablePulsar(t *testing.T) purgeable {
	t.Helper()
	server := live.SharedPulsar(t)
	namespace := server.Namespace(t)
	config := fmt.Sprintf("{name: pulsar, config: {url: %q, admin_url: %q, tenant: %s, namespace: %s, negative_ack_redelivery_delay_ms: %d}}",
		server.URL(), server.AdminURL(), live.Tenant, namespace, time.Hour.Milliseconds())
	return purgeable{kinds[3], config, func() {
		server.Admin(t, http.MethodPost, "namespaces/"+live.Tenant+"/"+namespace+"/clearBacklog", nil, nil)
	}}
}

// The mesh writes a run's lost messages again if it has kept them. With the configuration smallStorage, it has no room to
// keep the payload unkept.
const smallStorage = "limits: {storage_bytes: 4194304}\n"

var unkept = strings.Repeat("x", 400<<10)

// fill stores two messages in each of four queues: ready messages, delayed messages, dead letters
// and the backlog of a durable topic subscriber. It returns the names of the four queues.
func fill(t *testing.T, m *harness.Mesh, k kind) []string {
	t.Helper()
	c, offline, e := m.Connect(), m.Connect(), k.execution()
	fail := func(context.Context, *client.Delivery) error { return errFails }
	harness.Work(t, c, e, "delayed", fail, client.Backoff(time.Hour))
	harness.Work(t, c, e, "dead", fail, client.MaxRetries(1))
	observe(t, offline, k.topic(), fail, client.ObserverID("offline"))
	if err := offline.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		for _, to := range []client.Destination{client.Queue(e, "ready"), client.Queue(e, "delayed"), client.Queue(e, "dead"), client.Topic(k.topic())} {
			publish(t, c, to, unkept)
		}
	}
	harness.Await(t, "delayed messages and dead letters", func() bool {
		return m.Queue(e, "delayed").Delayed == 2 && m.Queue(e, "dead").Dead == 2
	})
	return []string{"/queue/" + e + "/ready", "/queue/" + e + "/delayed", "/queue/" + e + "/dead", k.topic() + "::observer:offline"}
}

func wantReconcile(t *testing.T, m *harness.Mesh, code int, missing map[string]int64) admin.Reconciliation {
	t.Helper()
	r, gotCode := m.Reconcile()
	got := make(map[string]int64)
	for _, b := range r.Brokers {
		if b.Status == wire.AuditMissing {
			got[b.Queue] = b.Missing
		}
	}
	if gotCode != code || r.Balanced || len(r.Gaps) > 0 || !maps.Equal(got, missing) {
		t.Fatalf("got exit code %d and missing %v, want %d and %v: %+v", gotCode, got, code, missing, r)
	}
	return r
}

func wantOutput(t *testing.T, got harness.CommandResult, code int, text string) {
	t.Helper()
	if got.Code != code || !strings.Contains(got.Stdout+got.Stderr, text) {
		t.Fatalf("got %+v, want exit code %d and %q", got, code, text)
	}
}

// Reconciliation waits about 15 s before it reports a broker's messages as missing. One mesh uses
// all durable brokers, so that the test does not wait once per broker.
func TestReconcile_ReportsDeletedMessagesUntilAccepted(t *testing.T) {
	t.Parallel()
	brokers := []purgeable{purgeableRabbitMQ(t, ""), purgeableArtemis(t), purgeablePulsar(t)}
	var entries, routes strings.Builder
	for _, b := range brokers {
		fmt.Fprintf(&entries, "  %s: %s\n", b.broker(), b.config)
		fmt.Fprintf(&routes, "  - {pattern: /queue/%[1]s-*/**, broker: %[2]s}\n  - {pattern: /topic/%[1]s.**, broker: %[2]s}\n", b.name, b.broker())
	}
	m := harness.Start(t, "--config", harness.WriteConfig(t, smallStorage+"brokers:\n"+entries.String()+"routes:\n"+routes.String()))
	missing := make(map[string]int64)
	for _, b := range brokers {
		for _, queue := range fill(t, m, b.kind) {
			missing[queue] = 2
		}
	}
	m.Balanced()
	for _, b := range brokers {
		b.purge()
	}
	wantOutput(t, m.Run("config", "apply", "--replace", harness.WriteConfig(t, "adapter: {name: builtin}")), 0, "")

	wantReconcile(t, m, 1, missing)
	wantOutput(t, m.Run("mesh", "reconcile"), 1, "missing: 2 messages of /queue/pulsar-run/dead")
	if page := m.Get("/api/v1/system/reconcile"); !strings.Contains(page, `"missing":24`) {
		t.Errorf("HTTP: got %s, want 24 missing", page)
	}
	if got := m.Metric("waybill_reconcile_missing_messages"); got != 24 {
		t.Errorf("metric: got %v, want 24", got)
	}

	m.Kill()
	m.RestartWith()
	wantReconcile(t, m, 1, missing)
	listed := m.Brokers()
	for _, b := range brokers {
		if got := listed[b.broker()]; got.Missing != 8 {
			t.Errorf("%s: got %+v, want retirement blocked by 8 missing messages", b.broker(), got)
		}
	}

	wantOutput(t, m.Run("mesh", "reconcile", "--accept-loss", "--queue", "unknown"), 6, "no confirmed loss")
	wantOutput(t, m.Run("mesh", "reconcile", "--accept-loss", "--queue", "/queue/pulsar-run/dead"), 0, "accepted 2 missing")
	wantOutput(t, m.Run("mesh", "reconcile", "--accept-loss"), 0, "accepted 22 missing")
	harness.Await(t, "the brokers to be retired", func() bool { return len(m.Brokers()) == 1 })
	m.Balanced()
	if lost, discarded := m.Counter(wire.CountWrittenOff), m.Counter(wire.CountDiscarded); lost != 24 || discarded != 0 {
		t.Errorf("got %d written off and %d discarded, want 24 and 0", lost, discarded)
	}
}

// startWithBacklog starts a mesh that has three ready messages on RabbitMQ.
func startWithBacklog(t *testing.T, options string) (*harness.Mesh, purgeable) {
	t.Helper()
	b := purgeableRabbitMQ(t, options)
	m := harness.Start(t, "--config", harness.WriteConfig(t, smallStorage+"adapter: "+b.config))
	c := m.Connect()
	for range 3 {
		publish(t, c, client.Queue("run", "tasks"), unkept)
	}
	harness.Await(t, "the counts to be committed", func() bool { return m.Counter(wire.CountPublished) == 3 })
	return m, b
}

func TestReconcile_LossAfterCleanStopKeepsClosedExecution(t *testing.T) {
	t.Parallel()
	m, b := startWithBacklog(t, "")
	m.Terminate()
	m.Exit(harness.Timeout)
	b.purge()
	m.Restart()
	wantOutput(t, m.Run("execution", "close", "run"), 0, "")
	wantReconcile(t, m, 1, map[string]int64{"/queue/run/tasks": 3})
	if _, err := m.Close("run", true); err != nil {
		t.Fatal(err)
	}
	harness.Await(t, "the purge to write off the loss", func() bool { return m.Counter(wire.CountWrittenOff) == 3 })
	m.Balanced()
}

func TestReconcile_ExplainedShortfallIsInconclusive(t *testing.T) {
	t.Parallel()
	killed, first := startWithBacklog(t, "")
	shared, second := startWithBacklog(t, "external_consumers: true, ")
	killed.Kill()
	first.purge()
	second.purge()
	killed.Restart()
	meshes := []*harness.Mesh{killed, shared}
	for _, m := range meshes {
		m.Apply("adapter: {name: builtin}")
	}
	for _, m := range meshes {
		wantReconcile(t, m, harness.ExitInconclusive, nil)
		harness.Await(t, "the broker to be retired", func() bool { return len(m.Brokers()) == 1 })
		wantReconcile(t, m, harness.ExitInconclusive, nil)
		wantOutput(t, m.Run("mesh", "reconcile", "--accept-loss"), 0, "accepted 0 missing and 3 unverified")
		m.Balanced()
	}
}
