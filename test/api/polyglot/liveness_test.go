//go:build integration

package polyglot_test

import (
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestLivenessTimeout_BlockingHandlerRunsOnce(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		m, liveness, options := m.For(t), object{"liveness_timeout_ms": 60_000}, object{"timeout_ms": 120_000}
		blocked, idle := l.start(t, m.URL, liveness), l.start(t, m.URL, liveness)
		blocked.work(l.name, "jobs", options)
		publish(t, m.Connect(), client.Queue(l.name, "jobs"), instruction{Do: "compute_hold", Name: "long", DelayMs: 22_000})
		blocked.awaitStart("long", 1)
		idle.work(l.name, "jobs", options)
		if l.name == "go" { // a handler cannot block a Go process
			blocked.Pause()
			harness.Wait(t, 22*time.Second)
			blocked.Resume()
		}
		blocked.AwaitOutput(regexp.MustCompile("connection to the mesh lost"))
		blocked.release("long")
		awaitCounters(t, m, l.name, "jobs", map[string]uint64{"acknowledged": 1, "failed": 0, "worker_lost": 0})
		blocked.checkStarts("long", 1)
		idle.checkStarts("long", 0)
	})
}

// Without the adjustment, the message would be redelivered until it is dead-lettered.
func TestLivenessTimeout_IsRaisedAfterBlock(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	for _, l := range []language{{"python", pythonDriver}, {"typescript", typescriptDriver}} {
		t.Run(l.name, func(t *testing.T) {
			t.Parallel()
			m := m.For(t)
			d := l.start(t, m.URL, nil)
			d.work(l.name, "jobs", object{"timeout_ms": 120_000})
			publish(t, m.Connect(), client.Queue(l.name, "jobs"), instruction{Do: "compute_hold", Name: "long", DelayMs: 20_000})
			d.AwaitOutput(regexp.MustCompile("the process was blocked.*waybill-worker"))
			starts := 0
			d.await("the second run", func(e event) bool {
				if e.Event == "start" {
					starts++
				}
				return starts == 2
			})
			d.release("long")
			awaitCounters(t, m, l.name, "jobs", map[string]uint64{"acknowledged": 1, "failed": 0, "worker_lost": 1})
			d.checkStarts("long", 2)
		})
	}
}

// At 5.75 s, a worker is in contact for a part of the time. At 8 s, it never is.
func TestSlowWorker_LosesMessagesToHealthyWorker(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		m, roundTrips := m.For(t), map[string]time.Duration{l.name + "-6s": 5750 * time.Millisecond, l.name + "-8s": 8 * time.Second}
		healthy, options := l.start(t, m.URL, nil), object{"timeout_ms": time.Hour.Milliseconds(), "max_retries": 1}
		for name, roundTrip := range roundTrips {
			proxy := harness.NewProxy(t, m.URL)
			l.start(t, proxy.URL(), object{"name": name}).work(name, "jobs", options)
			healthy.work(name, "jobs", options)
			proxy.Delay(roundTrip / 2)
		}
		const count = 20
		c := m.Connect()
		for range count {
			for name := range roundTrips {
				publish(t, c, client.Queue(name, "jobs"), instruction{Do: "ok", Name: "job"})
			}
			harness.Wait(t, time.Second)
		}
		for name := range roundTrips {
			awaitCounters(t, m, name, "jobs", map[string]uint64{"acknowledged": count, "failed": 0, "worker_lost": 0})
			note := regexp.MustCompile("(?m)^worker " + name + " .* is slow")
			harness.Await(t, "worker ls to name "+name, func() bool { return note.MatchString(m.Run("worker", "ls").Stdout) })
		}
	})
}

func TestLivenessTimeout_OutOfRangeIsRefused(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		d := l.launch(t)
		d.mustFail(protocol.CodeInvalidArgs, "connect", object{"url": m.URL, "liveness_timeout_ms": 14_999})
		d.must("connect", object{"url": m.URL, "liveness_timeout_ms": 600_001})
		e := d.mustFail(protocol.CodeInvalidArgs, "subscribe", with(queue(l.name, "jobs"), object{"ref": "r", "kind": "work", "options": object{}}))
		if !strings.Contains(e.Error, "max_liveness_timeout_ms") {
			t.Errorf("got the error %q, want it to name max_liveness_timeout_ms", e.Error)
		}
	})
}

func TestHeartbeat_IsOnlyRoundTripOfIdleWorker(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		var keepalives, pings, revalidations atomic.Int64
		tap := harness.NewTap(t, strings.TrimPrefix(m.URL, "nats://"), func() func(harness.Direction, []byte) {
			return func(dir harness.Direction, data []byte) {
				if dir != harness.ToMesh {
					return
				}
				keepalives.Add(int64(strings.Count(string(data), ".keepalive.")))
				pings.Add(int64(strings.Count(string(data), "PING\r\n")))
				revalidations.Add(int64(strings.Count(string(data), ".revalidate.")))
			}
		})
		d := l.start(t, tap.URL(), nil)
		d.work(l.name, "jobs", object{})
		pings.Store(0)
		keepalives.Store(0)
		harness.Await(t, "three heartbeats", func() bool { return keepalives.Load() >= 3 })
		publish(t, m.For(t).Connect(), client.Queue(l.name, "jobs"), instruction{Do: "ok", Name: "job"})
		d.awaitStart("job", 1)
		// A reply that arrives just after a check of the connection causes one more ping.
		if pings.Load() > 2*keepalives.Load() || revalidations.Load() > 0 {
			t.Errorf("got %d pings for %d keepalives and %d revalidations, want at most two pings each and a lease that never expired",
				pings.Load(), keepalives.Load(), revalidations.Load())
		}
	})
}
