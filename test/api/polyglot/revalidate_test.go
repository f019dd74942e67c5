//go:build integration

package polyglot_test

import (
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestResumedWorker_AbandonsReassignedDeliveries(t *testing.T) {
	t.Parallel()
	forEachLanguage(t, func(t *testing.T, l *language) {
		m := harness.Start(t)
		c, jobs := m.Connect(), client.Queue(l.name, "jobs")
		d := l.start(t, m.URL, nil)
		d.work(l.name, "jobs", quickRetries)
		publish(t, c, jobs, instruction{Do: "hold", Name: "running"})
		d.awaitStart("running", 1)
		d.Pause()
		publish(t, c, jobs, instruction{Do: "ok", Name: "buffered"})
		harness.Await(t, "both deliveries to be in flight", func() bool { return m.Queue(l.name, "jobs").InFlight == 2 })
		m.Spawn("work", l.name, "jobs", "--count", "2").Exit(harness.Timeout)
		d.Resume()
		d.awaitHandler("cancelled", "running", 1)
		publish(t, c, jobs, instruction{Do: "ok", Name: "new"})
		d.awaitEnd("new", 1)
		d.checkStarts("buffered", 0)
	})
}
