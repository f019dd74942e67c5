//go:build integration

// Package storage_test damages the files of real nodes, fills their disks, cuts their power and breaks their links.
package storage_test

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"os"
	"path/filepath"
	"regexp"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestMain(m *testing.M) {
	harness.InjectsDamage = true
	harness.Main(m)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// history is a client's record of the messages that were confirmed and handled. It is safe for concurrent use.
type history struct {
	t      *testing.T
	client *client.Client

	mu        sync.Mutex
	confirmed map[[sha256.Size]byte]time.Time // by the hash of the payload; the time is when the publish began
	handled   map[[sha256.Size]byte]bool
}

const (
	// executionPrefix, followed by a route, is the execution of that route. The routes thus use several shards.
	executionPrefix = "storage-"
	// keptRoute has no worker until the end of a test, so its messages must come from storage.
	keptRoute = "kept"
)

func newHistory(t *testing.T, m *harness.Mesh) *history {
	t.Helper()
	return &history{t: t, client: m.Connect(), confirmed: map[[sha256.Size]byte]time.Time{}, handled: map[[sha256.Size]byte]bool{}}
}

// publish publishes size random bytes.
func (h *history) publish(ctx context.Context, route string, size int) error {
	payload, began := make([]byte, size), time.Now()
	rand.Read(payload)
	if _, err := h.client.Publish(ctx, client.Queue(executionPrefix+route, route), payload); err != nil {
		return err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.confirmed[sha256.Sum256(payload)] = began
	return nil
}

// store publishes n messages to keptRoute.
func (h *history) store(n, size int) {
	h.t.Helper()
	ctx, cancel := context.WithTimeout(h.t.Context(), harness.Timeout)
	defer cancel()
	for range n {
		must(h.t, h.publish(ctx, keptRoute, size))
	}
}

func (h *history) work(route string) {
	h.t.Helper()
	harness.Work(h.t, h.client, executionPrefix+route, route, func(_ context.Context, d *client.Delivery) error {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.handled[sha256.Sum256(d.Data)] = true
		return nil
	})
}

// missing counts the confirmed messages that were published after since and have not been handled.
func (h *history) missing(since time.Time) (n int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for hash, began := range h.confirmed {
		if !h.handled[hash] && began.After(since) {
			n++
		}
	}
	return n
}

// finish consumes keptRoute and fails the test unless every confirmed message is handled.
func (h *history) finish() {
	h.t.Helper()
	h.work(keptRoute)
	defer func() { h.t.Logf("%d of %d confirmed messages are missing", h.missing(time.Time{}), len(h.confirmed)) }()
	harness.Await(h.t, "every confirmed message is handled", func() bool { return h.missing(time.Time{}) == 0 })
}

// awaitCommand repeats `waybill cluster COMMAND` until it exits with code and its output matches pattern.
func awaitCommand(t *testing.T, url, command string, code int, pattern string) {
	t.Helper()
	for deadline := time.Now().Add(2 * harness.Timeout); ; harness.Wait(t, 500*time.Millisecond) {
		r := harness.Current.Run(t, url, "cluster", command)
		if r.Code == code && regexp.MustCompile(pattern).MatchString(r.Stdout) {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("cluster %s: got %+v, want exit code %d and %q", command, r, code, pattern)
		}
	}
}

// awaitVerified waits until the guide allows replacing a disk.
func awaitVerified(t *testing.T, m *harness.Mesh) {
	t.Helper()
	awaitCommand(t, m.URL, "status", 0, "healthy")
	awaitCommand(t, m.URL, "verify", 0, "verified")
	awaitCommand(t, m.URL, "status", 0, "healthy")
}

// wasRepaired reports whether n has set its data aside since the last call.
func wasRepaired(t *testing.T, n *harness.Node) bool {
	t.Helper()
	dir := filepath.Join(n.Data, "damaged")
	_, err := os.Stat(dir)
	must(t, os.RemoveAll(dir))
	return err == nil
}
