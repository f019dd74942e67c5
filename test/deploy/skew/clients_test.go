//go:build integration

package skew_test

import (
	"crypto/rand"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
)

// checkCLI uses the CLI of b to publish, consume and administer. It leaves no message in the mesh.
func checkCLI(t *testing.T, b *harness.Build, url string) {
	t.Helper()
	name := "cli-" + rand.Text()
	queue := name + "/tasks"
	id := publish(t, b, url, "pub", "queue", queue, "payload", "--delay", "1h")
	harness.Await(t, "message delayed ls lists the message", func() bool { return strings.Contains(run(t, b, url, "message", "delayed", "ls", queue, "--json"), id) })
	expect(t, b, url, name, "queue", "ls", "--json")
	expect(t, b, url, name, "execution", "ls", "--json")
	run(t, b, url, "message", "delayed", "release", id)
	expect(t, b, url, "payload", "work", queue, "--count", "1")
	expect(t, b, url, id, "message", "history", id, "--json")
	run(t, b, url, "execution", "close", name)
	run(t, b, url, "queue", "define", name, "--max-retries", "7")
	expect(t, b, url, name, "config", "show")
	run(t, b, url, "queue", "rm", name)
	expect(t, b, url, name, "mesh", "audit", "--json")
	expect(t, b, url, "standard0", "worker", "subscriptions", "--json")
	expect(t, b, url, "observer", "observer", "ls", "--json")
	expect(t, b, url, webhookName, "webhook", "ls", "--json")
	expect(t, b, url, "builtin", "broker", "ls", "--json")
	// The command omits a service that replies late, as the loaded router may.
	harness.Await(t, "stats lists the router", func() bool {
		r := b.Run(t, url, "mesh", "stats", "--json")
		return r.Code == 0 && strings.Contains(r.Stdout, "router")
	})
	for _, command := range []string{"mesh ready --wait 1m", "worker ls", "dlq ls", "dlq redrive --all", "mesh upgrade status"} {
		run(t, b, url, strings.Fields(command)...)
	}
	backup := filepath.Join(t.TempDir(), "backup.tar.zst")
	run(t, b, url, "backup", backup)
	run(t, b, url, "restore", backup, "--verify")
}

const webhookName = "probe"

// gatewayProbe sends traffic through a gateway, which an SDK workload does not use.
type gatewayProbe struct {
	t        *testing.T
	received sync.Map // the payloads that the webhook has received
}

// newGatewayProbe adds a webhook with the CLI of b.
func newGatewayProbe(t *testing.T, b *harness.Build, url string) *gatewayProbe {
	t.Helper()
	p := &gatewayProbe{t: t}
	receiver := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		p.received.Store(string(body), true)
	}))
	t.Cleanup(receiver.Close)
	run(t, b, url, "webhook", "add", webhookName, receiver.URL, "--queue", "gateway/hook")
	return p
}

// check publishes a message over HTTP and waits until the webhook has received it. It then requests
// listings, which the gateway collects from the instances of all services.
func (p *gatewayProbe) check(gateway string) {
	p.t.Helper()
	payload := rand.Text()
	p.expect(p.request(http.MethodPost, gateway+"/api/v1/queues/gateway/hook/messages", payload), "message_id")
	harness.Await(p.t, "the webhook receives the message", func() bool { _, ok := p.received.Load(payload); return ok })
	for path, want := range map[string]string{
		"/api/v1/queues": "/queue/gateway/hook", "/api/v1/subscriptions": "standard0", "/api/v1/webhooks": webhookName,
		"/api/v1/dead-letters": "total", "/api/v1/delayed": "total", "/metrics": "waybill_",
	} {
		var r reply
		harness.Await(p.t, path+" is available", func() bool { // unlike a publish, a listing can fail or be partial while a shard moves
			r = p.request(http.MethodGet, gateway+path, "")
			return r.status != http.StatusServiceUnavailable && r.status != http.StatusGatewayTimeout && !strings.Contains(r.body, "service did not respond")
		})
		p.expect(r, want)
	}
}

type reply struct {
	url, body string
	status    int
}

func (p *gatewayProbe) request(method, url, body string) reply {
	p.t.Helper()
	request, err := http.NewRequestWithContext(p.t.Context(), method, url, strings.NewReader(body))
	must(p.t, err)
	request.Close = true // an idle connection would be reported as a goroutine leak
	response, err := http.DefaultClient.Do(request)
	must(p.t, err)
	defer response.Body.Close()
	got, err := io.ReadAll(response.Body)
	must(p.t, err)
	return reply{url: url, body: string(got), status: response.StatusCode}
}

func (p *gatewayProbe) expect(r reply, want string) {
	p.t.Helper()
	if r.status/100 != 2 || !strings.Contains(r.body, want) {
		p.t.Fatalf("got %+v, want success and %q", r, want)
	}
}
