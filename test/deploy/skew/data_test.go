//go:build integration

package skew_test

import (
	"context"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/test/harness"
)

// firstArchive holds a second data directory of level 6, and the throwaway keys of its users. It has the queues of plain
// clients, and no backup.
const firstArchive = savedDir + "/level-6-queues.tar.gz"

// Nothing in this data expires. The mesh has no certificates, its users and subscribers have no
// time limit, and its audit log is kept for 100 years. Only the scheduled message becomes due, after ten
// years, and the test accepts that.
func TestSavedData_OpensAndYieldsMessages(t *testing.T) {
	dir := unpack(t, firstArchive)
	b := harness.Current
	url := startSecured(t, b, dir)

	expect(t, b, url, "activation_timeout_ms: 12345", "config", "show")
	expect(t, b, url, "session", "queue", "show", "turns", "--json")
	expect(t, b, url, "https://hook.invalid/xxxxx", "webhook", "show", "hook", "--json")
	expect(t, b, url, "orders::observer:worker:billing", "observer", "ls", "--json")
	expect(t, b, url, "queue.define", "mesh", "audit", "--json")
	expect(t, b, url, "rejected", "dlq", "ls", "saved/dead", "--json")
	if result := b.Run(t, url, "pub", "queue", "closed/ready", "late"); !strings.Contains(result.Stderr, "EXECUTION_CLOSED") {
		t.Errorf("publish to the closed execution: got %+v, want EXECUTION_CLOSED", result)
	}
	run(t, b, url, "pub", "topic", "orders", "event-3") // the subscribers are still bound
	run(t, b, url, "dlq", "redrive", "saved/dead")
	if strings.Contains(run(t, b, url, "message", "delayed", "ls", "--json"), "/queue/saved/delayed") {
		run(t, b, url, "message", "delayed", "release", "saved/delayed")
	}
	consumeSavedData(t, url, dir)
	run(t, b, url, "mesh", "reconcile")
	run(t, b, url, "mesh", "upgrade", "finalize")
}

// consumeSavedData receives the saved messages as the saved user "worker".
func consumeSavedData(t *testing.T, url, dir string) {
	t.Helper()
	c := harness.Connect(t, url, client.Auth(natsauth.Options{NKey: filepath.Join(dir, "worker.nk")}), client.Name("saved"))
	ctx, serial := t.Context(), client.Concurrency(1)
	expectMessages := func(subscribe func(client.Handler) (any, error), want ...string) {
		t.Helper()
		received := make(chan string, 100)
		_, err := subscribe(func(_ context.Context, d *client.Delivery) error {
			received <- strings.TrimSpace(string(d.Data) + " " + d.Group + d.Header("x-saved"))
			return nil
		})
		must(t, err)
		var got []string
		for _, next := range want {
			got = append(got, harness.Receive(t, next, received))
		}
		// A message published after the start may overtake recovered ones, except in a FIFO queue.
		if i := slices.Index(got, "event-3"); i >= 0 {
			got = append(slices.Delete(got, i, i+1), "event-3")
		}
		if !slices.Equal(got, want) {
			t.Errorf("got messages %q, want %q", got, want)
		}
	}
	work := func(execution, route string) func(client.Handler) (any, error) {
		return func(h client.Handler) (any, error) { return c.Work(ctx, execution, route, h, serial) }
	}
	observe := func(identity client.WorkOption) func(client.Handler) (any, error) {
		return func(h client.Handler) (any, error) { return c.Observe(ctx, "orders", h, identity, serial) }
	}
	expectMessages(work("saved", "ready"), "ready-1 header", "ready-2")
	expectMessages(work("saved", "fifo"), "fifo-1 g", "fifo-2 g", "fifo-3 g")
	expectMessages(work("saved", "delayed"), "delayed")
	expectMessages(work("saved", "dead"), "dead")
	expectMessages(work("closed", "ready"), "closed")
	expectMessages(observe(client.ObserverID("billing")), "event-1", "event-2", "event-3")
	expectMessages(observe(client.ConsumerGroup("mailers")), "event-1", "event-2", "event-3")
	expectMessages(func(h client.Handler) (any, error) {
		return c.Handle(ctx, "default", "turn", func(ctx context.Context, _ []byte) ([]byte, error) { return nil, h(ctx, client.JobFromContext(ctx)) })
	}, `{"session":"s","n":1} s`, `{"session":"s","n":2} s`)
	must(t, c.Close(ctx))
}

func terminate(t *testing.T, processes ...*harness.Process) {
	t.Helper()
	for _, p := range processes {
		p.Terminate()
		if code := p.Exit(harness.Timeout); code != 0 {
			t.Fatalf("got exit code %d after SIGTERM, want 0:\n%s", code, p.Output())
		}
	}
}

// startSecured starts the mesh in dir and makes the test's CLI commands log in as its administrator.
func startSecured(t *testing.T, b *harness.Build, dir string) (url string) {
	t.Helper()
	p := b.Up(t, filepath.Join(dir, "data"), "--config", filepath.Join(dir, "waybill.yaml"))
	url = p.AwaitOutput(regexp.MustCompile(`nats://127\.0\.0\.1:\d+`))[0]
	t.Setenv("NATS_NKEY", filepath.Join(dir, "admin.nk"))
	run(t, b, url, "mesh", "ready", "--wait", harness.Timeout.String())
	return url
}
