//go:build integration

package config_test

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// A mesh does not start while an active broker is unreachable. The error explains how to set the
// broker to draining while the mesh is stopped.
func TestOfflineConfig_DrainsUnreachableBroker(t *testing.T) {
	t.Parallel()
	const noPlace = "amqp://127.0.0.1:1"
	m := harness.Start(t)
	if _, err := m.Connect().Publish(t.Context(), client.Queue("e", "r"), []byte("before")); err != nil {
		t.Fatal(err)
	}
	m.Terminate()
	m.Exit(harness.Timeout)
	stopped := func(code int, args ...string) harness.CommandResult {
		t.Helper()
		result := m.Run(append([]string{"config", "--data", m.Data}, args...)...)
		if result.Code != code {
			t.Errorf("config %v: got exit code %d, want %d: %s", args, result.Code, code, result.Stderr)
		}
		return result
	}

	stopped(0, "apply", write(t, `{brokers: {gone: {name: rabbitmq, config: {amqp_url: "`+noPlace+`"}}}, routes: [{pattern: /queue/elsewhere/**, broker: gone}]}`))
	failing := harness.Up(t, m.Data)
	if code := failing.Exit(harness.Timeout); code != 4 {
		t.Errorf("unexpected exit code %d", code)
	}
	for _, part := range []string{"broker gone at", "127.0.0.1:1", "set it to drain", "waybill config apply, with --data"} {
		if got := failing.Output(); !strings.Contains(got, part) {
			t.Errorf("output does not contain %q: %s", part, got)
		}
	}
	if shown := stopped(0, "show"); !strings.Contains(shown.Stdout, noPlace) {
		t.Errorf("config show lacks the broker address: %s", shown.Stdout)
	}
	if refused := stopped(2, "apply", write(t, "brokers: {gone: {state: draining}}")); !strings.Contains(refused.Stderr, "routes") {
		t.Errorf("draining a broker that has a route: %s", refused.Stderr)
	}
	if refused := stopped(4, "apply", write(t, "queue_configs: {some: {max_retries: 7}}")); !strings.Contains(refused.Stderr, "queue_configs") {
		t.Errorf("a definition: %s", refused.Stderr)
	}
	stopped(0, "apply", write(t, "{brokers: {gone: {state: draining}}, routes: []}"))

	m.RestartWith()
	if running := stopped(3, "show"); !strings.Contains(running.Stderr, "CONFLICT") {
		t.Errorf("offline access to a running mesh: got %s, want CONFLICT", running.Stderr)
	}
	if q := m.Queue("e", "r"); q.Ready != 1 {
		t.Errorf("got %+v, want the earlier message to be ready", q)
	}
	if brokers := m.Run("broker", "ls"); !strings.Contains(brokers.Stdout, "draining") {
		t.Errorf("the brokers: %s", brokers.Stdout)
	}
}

// The command runs twice to show that the first failure does not create a configuration.
func TestOfflineConfig_FailsOnEmptyDataDir(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	m := harness.Start(t)
	for range 2 {
		if result := m.Run("config", "show", "--data", dir); result.Code != 6 || !strings.Contains(result.Stderr, dir) {
			t.Errorf("got %+v, want exit code 6 and the directory name", result)
		}
	}
}
