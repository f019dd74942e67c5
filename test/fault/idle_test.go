package fault_test

import (
	"context"
	"fmt"
	"maps"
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
		work(t, c, "e", fmt.Sprintf("r.%d", i), func(context.Context, *client.Delivery) error { return nil })
	}
	publish(t, c, "e", "r.1", nil)
	m.AwaitIdle("e", harness.Timeout)
	all := countTraffic(t, m)
	harness.Wait(t, 2*time.Second) // lets startup traffic subside

	// A scrape requests the state of every stream. That is not idle traffic, so it is not counted.
	cpu := m.Metric("process_cpu_seconds_total")
	all.reset()
	began := time.Now()
	harness.Wait(t, length)
	total, report := all.report(time.Since(began))
	used := (m.Metric("process_cpu_seconds_total") - cpu) / length.Seconds()
	t.Logf("%.1f messages/s, %.1f %% of a core\n%s", total, 100*used, report)
	if total > maxPerSec {
		t.Errorf("%.1f messages/s", total)
	}
	if used > maxCPU {
		t.Errorf("%.0f %% of a core", 100*used)
	}
	if all.saw("wb.v1.deliver.") || all.saw("wb.log.") || all.saw("$JS.API.STREAM.MSG.GET.") || all.saw("$JS.API.CONSUMER.MSG.NEXT.") {
		t.Error("idle mesh delivered messages or accessed its log")
	}
}

// trafficCounter counts all NATS messages by subject family.
type trafficCounter struct {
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
	e := &trafficCounter{count: make(map[string]int)}
	if _, err := nc.Subscribe(">", func(msg *nats.Msg) {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.count[subjectFamily(msg.Subject)]++
	}); err != nil {
		t.Fatal(err)
	}
	if err := nc.Flush(); err != nil {
		t.Fatal(err)
	}
	return e
}

// subjectFamily strips the parts of a subject that vary between messages of the same type.
func subjectFamily(subject string) string {
	if strings.HasPrefix(subject, "_INBOX.") {
		return "_INBOX.>"
	}
	parts := strings.Split(subject, ".")
	return strings.Join(parts[:min(len(parts), 4)], ".")
}

func (e *trafficCounter) reset() {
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

func (e *trafficCounter) saw(prefix string) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	for subject := range e.count {
		if strings.HasPrefix(subject, prefix) {
			return true
		}
	}
	return false
}
