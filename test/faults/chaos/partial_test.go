//go:build integration

package chaos_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// While one instance of a service is unresponsive and has not failed over yet, listings must show
// the other instance's data and report how many shards are missing.
func TestListings_ReportUnresponsiveShards(t *testing.T) {
	t.Parallel()
	m := harness.StartSeparate(t, map[string]int{"router": 2, "retry": 2, "dlq": 2})
	c := m.Connect()
	const runs = 40 // enough for both routers to own some
	for n := range runs {
		harness.Publish(t, c, client.Queue(fmt.Sprintf("run-%d", n), "tasks"), "x")
	}
	for service, half := range map[string]string{"router": "8 of its 16", "retry": "2 of its 4", "dlq": "2 of its 4"} {
		want := "the " + service + " service did not respond for " + half + " shards"
		harness.Await(t, want, func() bool {
			silent := m.Instance(service + "-2")
			silent.Pause()
			outputs := queryAll(t, m)
			silent.Resume()
			m.AwaitReady()
			if service != "router" { // these executions have never used another service
				delete(outputs, "execution ls")
				delete(outputs, "/api/v1/executions")
			}
			for what, text := range outputs {
				if !strings.Contains(text, "missing") {
					return false // the failover has already happened, so the listing is complete
				}
				if !strings.Contains(text, want) {
					t.Errorf("with one %s instance paused, %s printed %s", service, what, text)
				}
			}
			if n := strings.Count(outputs["queue ls"], "/queue/run-"); n == 0 || (n == runs) == (service == "router") {
				t.Errorf("with one %s instance paused, got %d of %d queues", service, n, runs)
			}
			return true
		})
	}
	if r := m.Run("queue", "ls"); strings.Count(r.Stdout, "/queue/run-") != runs || strings.Contains(r.Stdout, "missing") {
		t.Errorf("incomplete listing after all instances resumed: %+v", r)
	}
}

// queryAll concurrently runs the commands and HTTP requests that cover all shards and returns their
// output.
func queryAll(t *testing.T, m *harness.Separate) map[string]string {
	t.Helper()
	outputs := make(map[string]string)
	var mu sync.Mutex
	var wg sync.WaitGroup
	query := func(what string, f func() string) {
		wg.Go(func() {
			text := f()
			mu.Lock()
			defer mu.Unlock()
			outputs[what] = text
		})
	}
	for _, command := range []string{"queue ls", "execution ls", "mesh stats"} {
		query(command, func() string {
			r := m.Run(strings.Fields(command)...)
			if want := map[bool]int{true: harness.ExitUnreachable}[strings.Contains(r.Stdout, "missing: ")]; r.Code != want {
				t.Errorf("%s: got exit code %d, want %d: %s%s", command, r.Code, want, r.Stdout, r.Stderr)
			}
			return r.Stdout
		})
	}
	for _, path := range []string{"/api/v1/queues", "/api/v1/executions"} {
		query(path, func() string { return m.Get(path) })
	}
	wg.Wait()
	return outputs
}
