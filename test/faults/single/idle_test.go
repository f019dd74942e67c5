//go:build integration

package single_test

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// Consumers do not poll, so the only traffic is the heartbeats of services and workers.
func TestIdleMesh_UsesLittleTrafficAndCPU(t *testing.T) {
	const (
		consumers = 200
		maxPerSec = 50.0 // all NATS messages, regardless of the number of consumers
		maxCPU    = 0.25 // fraction of a core, even under the race detector
	)
	length := 10 * time.Second
	if harness.Soak(t) > 0 {
		length = time.Minute
	}
	m := harness.Start(t)
	c := m.Connect()
	for i := range consumers {
		work(t, c, fmt.Sprint("e-", i), "r", func(context.Context, *client.Delivery) error { return nil })
	}
	publish(t, c, "e-1", "r", nil)
	m.AwaitIdle("e-1", harness.Timeout)
	all := countTraffic(t, m)
	harness.Wait(t, 2*time.Second) // lets startup traffic subside

	// A scrape requests the state of every stream. That is not idle traffic, so it is not counted.
	cpu := m.Metric("process_cpu_seconds_total")
	all.reset(t)
	began := time.Now()
	harness.Wait(t, length)
	total, report := all.report(time.Since(began))
	forbidden := all.matching(deliveryOrLogAccess)
	used := (m.Metric("process_cpu_seconds_total") - cpu) / length.Seconds()
	t.Logf("%.1f messages/s, %.1f %% of a core\n%s", total, 100*used, report)
	if total > maxPerSec {
		t.Errorf("%.1f messages/s", total)
	}
	if used > maxCPU {
		t.Errorf("%.0f %% of a core", 100*used)
	}
	if len(forbidden) > 0 {
		t.Errorf("got messages on %q, want no delivery and no access to a ledger's log", forbidden)
	}
}

// deliveryOrLogAccess matches the subjects of deliveries, of commits, and of reads from ledger streams.
var deliveryOrLogAccess = regexp.MustCompile(`^(wb\.v1\.deliver\.|wb\.log\.|` +
	`\$JS\.API\.(DIRECT\.GET|STREAM\.MSG\.GET|CONSUMER\.CREATE|CONSUMER\.MSG\.NEXT)\.WAYBILL_(ROUTER|RETRY|DLQ)_)`)

// trafficCounter counts all NATS messages by subject family.
type trafficCounter struct {
	nc *nats.Conn

	mu    sync.Mutex
	count map[string]int
}

func countTraffic(t *testing.T, m *harness.Mesh) *trafficCounter {
	t.Helper()
	nc, err := nats.Connect(m.URL, nats.Timeout(harness.Timeout))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	e := &trafficCounter{nc: nc, count: make(map[string]int)}
	if _, err := nc.Subscribe(">", func(msg *nats.Msg) {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.count[subjectFamily(msg.Subject)]++
	}); err != nil {
		t.Fatal(err)
	}
	if err := nc.FlushTimeout(harness.Timeout); err != nil {
		t.Fatal(err)
	}
	return e
}

// subjectFamily strips the parts of a subject that vary between messages of the same type. It keeps
// the subjects of the JetStream API whole, because they name the stream.
func subjectFamily(subject string) string {
	if strings.HasPrefix(subject, "$JS.API.") {
		return subject
	}
	if strings.HasPrefix(subject, "_INBOX.") {
		return "_INBOX.>"
	}
	parts := strings.Split(subject, ".")
	return strings.Join(parts[:min(len(parts), 4)], ".")
}

// reset discards the messages so far, including those that the subscription has not handled yet.
func (e *trafficCounter) reset(t *testing.T) {
	t.Helper()
	handled := make(chan struct{})
	requireNoError(t, e.nc.FlushTimeout(harness.Timeout))
	requireNoError(t, e.nc.Barrier(func() { close(handled) }))
	harness.Receive(t, "the earlier messages to be counted", handled)
	e.mu.Lock()
	defer e.mu.Unlock()
	clear(e.count)
}

func (e *trafficCounter) report(length time.Duration) (perSecond float64, table string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	var b strings.Builder
	for _, subject := range slices.Sorted(maps.Keys(e.count)) {
		n := float64(e.count[subject]) / length.Seconds()
		perSecond += n
		fmt.Fprintf(&b, "%8.1f/s %s\n", n, subject)
	}
	return perSecond, b.String()
}

// matching returns the subject families that were counted and match pattern.
func (e *trafficCounter) matching(pattern *regexp.Regexp) []string {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(e.count)), func(subject string) bool { return !pattern.MatchString(subject) })
}
