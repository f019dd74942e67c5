//go:build integration

package pulsar_test

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	adapter "github.com/waybill-mq/waybill/services/router/broker/pulsar"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// putFromPython sends messages to the route "tasks" with Pulsar's Python client, and returns the hashes of their
// payloads. testdata/producer.py lists the kinds.
func (p *fixture) putFromPython(execution, kind string, count, size int, args ...string) []string {
	p.Helper()
	return p.runProducer("queue:"+execution+":tasks", kind, count, size, args...)
}

// runProducer is like putFromPython for any topic.
func (p *fixture) runProducer(topic, kind string, count, size int, args ...string) []string {
	p.Helper()
	args = append([]string{"testdata/producer.py", p.server.URL(), p.topic(topic), kind, strconv.Itoa(count), strconv.Itoa(size)}, args...)
	cmd := exec.CommandContext(p.Context(), harness.Python(p, "pulsar-client==3.13.0"), args...)
	cmd.Stderr = p.Output()
	out, err := cmd.Output()
	if err != nil {
		p.Fatalf("the Python producer failed: %v\n%s", err, out)
	}
	return strings.Fields(string(out))
}

// wantPayloads acknowledges one delivery for each of the hashes, and checks that the payloads have them.
func (p *fixture) wantPayloads(deliveries <-chan harness.ManualDelivery, hashes []string) {
	p.Helper()
	for len(hashes) > 0 {
		d := harness.Receive(p, "a foreign message", deliveries)
		d.End <- nil
		i := slices.Index(hashes, fmt.Sprintf("%x", sha256.Sum256(d.Data)))
		if i < 0 || d.Attempt != 1 {
			p.Fatalf("got attempt %d of an altered or repeated payload of %d bytes", d.Attempt, len(d.Data))
		}
		hashes = slices.Delete(hashes, i, i+1)
	}
}

func TestForeign_PayloadsArriveUnchanged(t *testing.T) {
	t.Parallel()
	p := newFixture(t, live.SharedPulsar(t), delayMs)
	for i, c := range []struct {
		kind        string
		count, size int
	}{
		{"plain", 1, 1 << 20}, {"headers", 1, 10}, {"headers", 1, 0}, {"batched", 150, 10}, {"batched", 3, 0},
		{"lz4", 2, 1000}, {"zlib", 2, 1000}, {"snappy", 2, 1000}, {"zstd", 20, 1000}, {"schema", 2, 10},
	} {
		execution := c.kind + strconv.Itoa(i)
		deliveries, _ := p.work(execution, "tasks")
		p.wantPayloads(deliveries, p.putFromPython(execution, c.kind, c.count, c.size))
		harness.Await(t, execution+" to be drained", func() bool { return p.backlog("queue:"+execution+":tasks", "waybill") == 0 })
	}
}

func TestForeign_UnreadableMessagesAreKeptAndNamed(t *testing.T) {
	t.Parallel()
	p, key := newFixture(t, live.SharedPulsar(t), delayMs), writePublicKey(t)
	for _, c := range []struct {
		kind                 string
		count, size, entries int
	}{{"chunked", 1, 6 << 20, 2}, {"encrypted", 30, 10, 30}, {"empty", 30, 0, 30}} {
		topic := "queue:" + c.kind + ":tasks"
		p.putFromPython(c.kind, c.kind, c.count, c.size, key)
		ordinary := p.putFromPython(c.kind, "plain", 20, 10)
		deliveries, _ := p.work(c.kind, "tasks")
		p.wantPayloads(deliveries, ordinary)
		warning := p.topic(topic) + " is " + c.kind
		awaitWarning(t, p.mesh, "pulsar", warning, true)
		harness.Await(t, "only the unreadable messages to remain", func() bool { return p.backlog(topic, "waybill") == int64(c.entries) })

		p.skip(topic, "waybill", c.entries)
		awaitWarning(t, p.mesh, "pulsar", warning, false)
	}
}

// skip removes the oldest entries of a subscription, as pulsar-admin topics skip does.
func (p *fixture) skip(topic, subscription string, entries int) {
	p.Helper()
	p.server.Admin(p, http.MethodPost, fmt.Sprintf("persistent/%s/%s/%s/subscription/%s/skip/%d", live.Tenant, p.namespace, topic, subscription, entries), nil, nil)
}

// A FIFO observer reads its own Pulsar topic first. An unreadable message there must not hide the shared topic.
func TestForeign_UnreadableMessageDoesNotBlockFIFOObserver(t *testing.T) {
	t.Parallel()
	p := newFixture(t, live.SharedPulsar(t), delayMs)
	const own = "observer:orders@audit"
	p.runProducer(own, "chunked", 1, 6<<20)
	want := p.runProducer(own, "plain", 5, 10)
	received := make(chan string, 10)
	if _, err := p.client.Observe(t.Context(), "orders", func(_ context.Context, d *client.Delivery) error {
		received <- fmt.Sprintf("%x", sha256.Sum256(d.Data))
		return nil
	}, client.ObserverID("audit"), client.FIFO()); err != nil {
		t.Fatal(err)
	}
	p.publish(client.Topic("orders"), "new")
	for i, hash := range append(want, fmt.Sprintf("%x", sha256.Sum256([]byte("new")))) {
		if got := harness.Receive(t, "the observer's next message", received); got != hash {
			t.Fatalf("message %d: got the hash %s, want %s", i, got, hash)
		}
	}
	awaitWarning(t, p.mesh, "pulsar", p.topic(own)+" is chunked", true)
}

// An unbound queue receives no later messages, although its subscription must stay. Publishes to the topic wait for the
// first attempt, so it must be short.
func TestForeign_UnbindKeepsUnreadableMessages(t *testing.T) {
	t.Parallel()
	server := live.SharedPulsar(t)
	p := &fixture{T: t, server: server, namespace: server.Namespace(t)}
	options := fmt.Appendf(nil, `{"url": %q, "admin_url": %q, "tenant": %q, "namespace": %q}`, server.URL(), server.AdminURL(), live.Tenant, p.namespace)
	d, err := adapter.New(driver.Config{ID: adapter.Name, Options: options})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := d.Close(context.WithoutCancel(t.Context())); err != nil {
			t.Error(err)
		}
	})
	name, err := scope.Ledger{}.Format(scope.GroupName("orders", "audit"))
	if err := errors.Join(err, d.Open(t.Context())); err != nil {
		t.Fatal(err)
	}
	q, err := d.Connect(t.Context()).Queue(name)
	if err == nil {
		err = q.Declare(t.Context(), driver.QueueSpec{}, "orders")
	}
	if err != nil {
		t.Fatal(err)
	}
	p.runProducer("topic:orders", "chunked", 1, 6<<20)
	p.runProducer("topic:orders", "empty", 1, 0)
	p.runProducer("topic:orders", "plain", 5, 10)
	harness.Await(t, "the readable messages to be moved", func() bool {
		start := time.Now()
		if err := q.Unbind(t.Context(), "orders"); err == nil || time.Since(start) > 15*time.Second {
			t.Fatalf("got %v after %v, want an error well before the timeout of 30 s", err, time.Since(start))
		}
		return p.backlog("group:orders@audit", "waybill") == 5 && p.backlog("topic:orders", "@audit") == 3
	})
	if got := strings.Join(d.Health().Warnings, "\n"); !strings.Contains(got, "subscription @audit cannot be deleted") {
		t.Errorf("got the warnings %q, want the subscription named", got)
	}

	p.runProducer("topic:orders", "plain", 2, 10)
	harness.Await(t, "the later messages to be skipped", func() bool {
		return q.Unbind(t.Context(), "orders") != nil && p.backlog("topic:orders", "@audit") == 3
	})

	p.runProducer("topic:orders", "plain", 1, 10)
	p.skip("topic:orders", "@audit", 3)
	if err := q.Unbind(t.Context(), "orders"); err != nil || len(d.Health().Warnings) > 0 || p.backlog("group:orders@audit", "waybill") != 5 {
		t.Errorf("after skipping: got %v, the warnings %q and %d moved messages, want 5", err, d.Health().Warnings, p.backlog("group:orders@audit", "waybill"))
	}
}

func writePublicKey(t *testing.T) string {
	t.Helper()
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	der, err := x509.MarshalPKIXPublicKey(&key.PublicKey)
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "public.pem")
	if err := os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der}), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestForeign_PurgeDeletesWholeBatches(t *testing.T) {
	t.Parallel()
	p := newFixture(t, live.SharedPulsar(t), delayMs)
	p.publish(client.Queue("purged", "tasks"), "own")
	p.putFromPython("purged", "batched", 500, 10)
	if out := p.mesh.Run("queue", "purge", "purged/tasks", "--yes"); out.Code != 0 || !strings.Contains(out.Stdout, "501") {
		t.Errorf("got %+v, want 501 deleted messages", out)
	}
	harness.Await(t, "the topic to be empty", func() bool { return p.backlog("queue:purged:tasks", "waybill") == 0 })

	deliveries, _ := p.work("busy", "tasks", client.Concurrency(50))
	p.putFromPython("busy", "batched", 1000, 10)
	for range 50 {
		harness.Receive(t, "a running handler", deliveries)
	}
	if out := p.mesh.Run("queue", "purge", "busy/tasks", "--yes"); out.Code != 0 || !strings.Contains(out.Stdout, "950") {
		t.Errorf("with running handlers: got %+v, want 950 deleted messages", out)
	}
}
