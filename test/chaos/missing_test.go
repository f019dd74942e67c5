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

// TestMissing: a service of which one instance does not answer, and nobody knows yet: what
// the others have is listed, and it is said of which part nothing is.
func TestMissing(t *testing.T) {
	t.Parallel()
	m := harness.StartSeparate(t, map[string]int{"router": 2, "retry": 2, "dlq": 2})
	c := m.Connect()
	const runs = 40 // so that both routers have some
	for n := range runs {
		harness.Publish(t, c, client.Queue(fmt.Sprintf("run-%d", n), "tasks"), "x")
	}
	for service, half := range map[string]string{"router": "8 of its 16", "retry": "2 of its 4", "dlq": "2 of its 4"} {
		want := "nobody of the " + service + " service has answered for " + half + " ledgers"
		harness.Await(t, want, func() bool {
			silent := m.Instance(service + "-2")
			silent.Pause()
			said := askAll(t, m)
			silent.Resume()
			m.AwaitReady()
			for what, text := range said {
				if !strings.Contains(text, "missing") {
					return false // it took so long that the other has taken over: all is there
				}
				if !strings.Contains(text, want) {
					t.Errorf("without half of %s %s says %s", service, what, text)
				}
			}
			if n := strings.Count(said["queue ls"], "/queue/run-"); n == 0 || (n == runs) == (service == "router") {
				t.Errorf("without half of %s there are %d queues of %d", service, n, runs)
			}
			return true
		})
	}
	if r := m.Run("queue", "ls"); strings.Count(r.Stdout, "/queue/run-") != runs || strings.Contains(r.Stdout, "missing") {
		t.Errorf("with all there again: %+v", r)
	}
}

// askAll is what commands and pages say that are about all ledgers, asked at once.
func askAll(t *testing.T, m *harness.Separate) map[string]string {
	t.Helper()
	said := make(map[string]string)
	var mu sync.Mutex
	var asking sync.WaitGroup
	ask := func(what string, f func() string) {
		asking.Go(func() {
			text := f()
			mu.Lock()
			defer mu.Unlock()
			said[what] = text
		})
	}
	for _, command := range []string{"queue ls", "execution ls", "stats"} {
		ask(command, func() string {
			r := m.Run(strings.Fields(command)...)
			if r.Code != 0 {
				t.Errorf("%s ends with %d, and says %s", command, r.Code, r.Stderr)
			}
			return r.Stdout
		})
	}
	for _, path := range []string{"/api/v1/queues", "/api/v1/executions"} {
		ask(path, func() string { return m.Page(path) })
	}
	asking.Wait()
	return said
}
