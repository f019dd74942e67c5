//go:build integration

package skew_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"flag"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/tools/baseline"
)

// savedData holds a data directory that the baseline wrote, and the throwaway keys of its users. The
// comment in its gzip header is the baseline's commit.
const savedData = "testdata/saved-data.tar.gz"

var update = flag.Bool("update", false, "write "+savedData+" with the baseline's program")

// Nothing in the saved data may expire. The mesh has no certificates, its users and subscribers have no
// time limit, and its audit log is kept for 100 years. Only the scheduled message becomes due, after ten
// years, and the test accepts that.
func TestSavedData_OpensAndYieldsMessages(t *testing.T) {
	release, err := baseline.Read()
	must(t, err)
	if *update {
		pack(t, createSavedData(t, harness.Baseline(t)), release.Commit)
	}
	dir, _ := unpack(t)
	checkSavedData(t, dir)
}

// checkSavedData opens a directory of createSavedData with the working tree, and consumes its messages.
func checkSavedData(t *testing.T, dir string) {
	t.Helper()
	b := harness.Current
	url, _ := startSecured(t, b, dir)

	expect(t, b, url, "activation_timeout_ms: 12345", "config", "show")
	expect(t, b, url, "session", "queue", "show", "turns", "--json")
	expect(t, b, url, "https://hook.invalid/saved", "webhook", "show", "hook", "--json")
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

// createSavedData fills a new mesh of b with one of everything, stops it and returns its directory.
func createSavedData(t *testing.T, b *harness.Build) (dir string) {
	t.Helper()
	dir, site := t.TempDir(), t.TempDir()
	run(t, b, "", "init", "--dir", site)
	for _, name := range []string{"users.json", "admin.nk"} {
		must(t, os.Rename(filepath.Join(site, name), filepath.Join(dir, name)))
	}
	config := "auth: {users_file: users.json}\nshards: 2\nobservers: {activation_timeout_ms: 12345}\n"
	must(t, os.WriteFile(filepath.Join(dir, "waybill.yaml"), []byte(config), 0o600))
	url, process := startSecured(t, b, dir, "--audit-retention", "876000h", "--shards", "2") // the harness would override the file's count
	do := func(command string, args ...string) { run(t, b, url, append(strings.Fields(command), args...)...) }

	do("user add worker --role worker --dir", dir)
	do("webhook add hook https://hook.invalid/saved --queue saved/hook")
	do("pub queue saved/ready ready-1 --header x-saved=header --dedup-id first")
	do("pub queue saved/ready ready-2")
	do("pub queue saved/fifo settled")
	do("work saved/fifo --type fifo --count 1")
	for _, payload := range []string{"fifo-1", "fifo-2", "fifo-3"} {
		do("pub queue saved/fifo --group g", payload)
	}
	do("pub queue saved/delayed delayed --delay 87600h")
	do("pub queue saved/dead dead")
	do("work saved/dead --count 1 --exec", "exit 65")
	do("pub queue closed/ready closed")
	do("execution close closed")
	do("queue define turns --group-field session")
	do(`pub job turns turn {"session":"s","n":1}`)
	do(`pub job turns turn {"session":"s","n":2}`)

	// The worker's name lets the test reclaim the observer's id within the grace period.
	t.Setenv("NATS_NKEY", filepath.Join(dir, "worker.nk"))
	var subscribers []*harness.Process
	for _, identity := range []string{"--id=billing", "--consumer-group=mailers"} {
		subscribers = append(subscribers, b.Spawn(t, url, "observe", "orders", identity, "--name=saved", "--retention=forever", "--concurrency=0"))
	}
	t.Setenv("NATS_NKEY", filepath.Join(dir, "admin.nk"))
	harness.Await(t, "both subscribers are bound", func() bool {
		queues := run(t, b, url, "queue", "ls", "--json")
		return strings.Contains(queues, "orders::observer:worker:billing") && strings.Contains(queues, "orders::@mailers")
	})
	do("pub topic orders event-1")
	do("pub topic orders event-2")
	harness.Await(t, "the dead letter is stored", func() bool { return strings.Contains(run(t, b, url, "dlq", "ls", "--json"), "rejected") })
	terminate(t, append(subscribers, process)...)
	return dir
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
func startSecured(t *testing.T, b *harness.Build, dir string, args ...string) (url string, p *harness.Process) {
	t.Helper()
	p = b.Up(t, filepath.Join(dir, "data"), append(args, "--config", filepath.Join(dir, "waybill.yaml"))...)
	url = p.AwaitOutput(regexp.MustCompile(`nats://127\.0\.0\.1:\d+`))[0]
	t.Setenv("NATS_NKEY", filepath.Join(dir, "admin.nk"))
	run(t, b, url, "mesh", "ready", "--wait", harness.Timeout.String())
	return url, p
}

// pack writes dir to savedData.
func pack(t *testing.T, dir, commit string) {
	t.Helper()
	var packed bytes.Buffer
	compressor := gzip.NewWriter(&packed)
	compressor.Comment = commit
	archive := tar.NewWriter(compressor)
	must(t, errors.Join(archive.AddFS(os.DirFS(dir)), archive.Close(), compressor.Close()))
	must(t, os.WriteFile(savedData, packed.Bytes(), 0o644))
}

// unpack extracts savedData into a temporary directory.
func unpack(t *testing.T) (dir, commit string) {
	t.Helper()
	packed, err := os.ReadFile(savedData)
	must(t, err)
	decompressor, err := gzip.NewReader(bytes.NewReader(packed))
	must(t, err)
	dir = t.TempDir()
	for archive := tar.NewReader(decompressor); ; {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return dir, decompressor.Comment
		}
		must(t, err)
		path := filepath.Join(dir, header.Name)
		if header.FileInfo().IsDir() {
			must(t, os.MkdirAll(path, 0o700))
			continue
		}
		content, err := io.ReadAll(archive)
		must(t, err)
		must(t, os.WriteFile(path, content, 0o600))
	}
}
