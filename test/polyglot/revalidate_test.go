//go:build integration

package polyglot_test

import (
	"path/filepath"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestResumedWorker_AbandonsReassignedDeliveries(t *testing.T) {
	t.Parallel()
	forEachLanguage(t, func(t *testing.T, l *language) {
		m := harness.Start(t)
		c, jobs := m.Connect(), client.Queue(l.name, "jobs")
		d := l.start(t, options{NATS: m.URL, Execution: l.name, Topic: l.name + ".events", Observer: l.name, Window: 5})
		publish(t, c, jobs, instruction{Do: "hold", Name: "running", Until: filepath.Join(t.TempDir(), "never")})
		d.awaitStart("running", 1)
		d.Pause()
		publish(t, c, jobs, instruction{Do: "ok", Name: "buffered"})
		harness.Await(t, "both deliveries to be in flight", func() bool { return m.Queue(l.name, "jobs").InFlight == 2 })
		m.Spawn("work", l.name, "jobs", "--count", "2").Exit(harness.Timeout)
		d.Resume()
		d.await("the running handler to be cancelled", func(e event) bool { return e.Event == "cancelled" && e.Name == "running" })
		publish(t, c, jobs, instruction{Do: "ok", Name: "new"})
		d.awaitEnd("new", 1)
		if got := d.starts("buffered"); got != 0 {
			t.Errorf("the reassigned delivery started %d times, want 0", got)
		}
	})
}
