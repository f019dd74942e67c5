//go:build integration

package polyglot_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// checkBacklogRunsOnce publishes perExecution handlers of 1 s to the route in each execution and then subscribes. It
// reports an error unless each message is acknowledged after one run.
func (d *driver) checkBacklogRunsOnce(route, action string, executions, perExecution int, subscribe func()) {
	d.t.Helper()
	messages := make([]object, executions*perExecution)
	for i := range messages {
		data := instruction{Do: action, Name: strconv.Itoa(i), DelayMs: 1000}.String()
		messages[i] = object{"to": queue(route+strconv.Itoa(i%executions), route), "data": data}
	}
	d.must("publish_many", object{"messages": messages})
	subscribe()
	for i := range executions {
		status := d.must("wait", object{"execution": route + strconv.Itoa(i), "timeout_ms": harness.Timeout.Milliseconds()})
		if got, want := status.Routes[route], [3]int64{int64(perExecution), int64(perExecution), 0}; got != want {
			d.t.Errorf("execution %d: got %v published, acknowledged and dead messages, want %v", i, got, want)
		}
	}
	for i := range messages {
		d.checkStarts(strconv.Itoa(i), 1)
	}
}

// Each of the three routers sends the subscription's full concurrency.
func TestFlowControl_SurplusOfSeveralRoutersDoesNotTimeOut(t *testing.T) {
	t.Parallel()
	cluster := harness.StartNodes(t, harness.NodeOptions{})
	cluster.AwaitReplicated()
	forEachLanguage(t, func(t *testing.T, l *language) {
		d := l.start(t, cluster.All[0].URL, nil)
		d.checkBacklogRunsOnce(l.name, "sleep", 10, 3, func() {
			d.must("subscribe", object{"ref": "all", "kind": "work_all", "route": l.name, "options": object{"concurrency": 2, "timeout_ms": 2000}})
		})
	})
}

func TestFlowControl_DeliveriesBehindBlockingHandlerDoNotTimeOut(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		d, action := l.start(t, m.URL, nil), "compute"
		if l.name == "python-sync" {
			action = "sleep" // all ten handlers start at once on threads, so a wait for the GIL is part of their time
		}
		d.checkBacklogRunsOnce(l.name, action, 1, 10, func() { d.work(l.name+"0", l.name, object{"timeout_ms": 3000, "max_retries": 1}) })
	})
}

// peakConcurrency returns the highest number of handlers that have run at once. No handler may have failed.
func (d *driver) peakConcurrency() int {
	running, peak := 0, 0
	for _, e := range d.events() {
		switch e.Event {
		case "start":
			running++
			peak = max(peak, running)
		case "end":
			running--
		}
	}
	return peak
}

func TestFlowControl_PrefetchKeepsConcurrencyAndIsNotCountedAsLost(t *testing.T) {
	t.Parallel()
	const concurrency, count = 2, 1000
	m := harness.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		m := m.For(t)
		proxy := harness.NewProxy(t, m.URL)
		remote, successor := l.start(t, proxy.URL(), nil), l.start(t, m.URL, nil)
		messages := make([]object, count)
		for i := range messages {
			data := instruction{Do: "sleep", Name: strconv.Itoa(i), DelayMs: 1}.String()
			messages[i] = object{"to": queue(l.name, "jobs"), "data": data}
		}
		successor.must("publish_many", object{"messages": messages})
		proxy.Delay(20 * time.Millisecond)
		remote.work(l.name, "jobs", object{"concurrency": concurrency})

		harness.Await(t, "prefetched deliveries", func() bool {
			q := m.Queue(l.name, "jobs")
			return q.InFlight > 2*concurrency && q.Counters["acknowledged"] >= 10*concurrency
		})
		proxy.Stall(harness.ToMesh) // keeps the deliveries in flight until the worker is dead
		remote.Kill()
		held := m.Queue(l.name, "jobs").InFlight
		proxy.Cut()
		if got := remote.peakConcurrency(); got > concurrency {
			t.Errorf("got %d handlers at once, want at most %d", got, concurrency)
		}

		successor.work(l.name, "jobs", nil)
		awaitCounters(t, m, l.name, "jobs", map[string]uint64{"acknowledged": count, "failed": 0})
		if got := m.Queue(l.name, "jobs").Counters["worker_lost"]; got > concurrency {
			t.Errorf("got %d of %d deliveries counted as lost, want at most %d", got, held, concurrency)
		}
	})
}

func TestFlowControl_BlockedPythonLoopLeavesDeliveriesToIdleWorker(t *testing.T) {
	t.Parallel()
	m, l := harness.Start(t), language{"python", pythonDriver}
	c, blocked := m.Connect(), l.start(t, m.URL, nil)
	blocked.work("E1", "jobs", nil)
	publish(t, c, client.Queue("E1", "jobs"), instruction{Do: "block", Name: "blocking"})
	blocked.awaitStart("blocking", 1)
	publish(t, c, client.Queue("E1", "jobs"), instruction{Do: "ok", Name: "next"})
	idle := l.start(t, m.URL, nil)
	idle.work("E1", "jobs", nil)
	idle.awaitEnd("next", 1)
	blocked.release("blocking")
	awaitCounters(t, m, "E1", "jobs", map[string]uint64{"acknowledged": 2, "failed": 0})
	blocked.checkStarts("next", 0)
}
