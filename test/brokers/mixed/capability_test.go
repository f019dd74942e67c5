//go:build integration

package mixed_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// A routing change moves subscribers and named queues to brokers that lack features they requested.
// The change and later listings must warn about this and show the effective values.
func TestRouting_WarnsOfUnsupportedFeatures(t *testing.T) {
	t.Parallel()
	brokers := fmt.Sprintf("adapter: {name: builtin}\nbrokers:\n  far: %s\n  live: %s\n", kinds[len(kinds)-1].start(t), redis.start(t))
	m := harness.Start(t, "--config", harness.WriteConfig(t, brokers))
	c := m.Connect()
	handle := func(context.Context, *client.Delivery) error { return nil }
	harness.Work(t, c, "led", "tasks", handle, client.MaxRetries(7))
	observe(t, c, "prices", handle, client.ObserverID("audit"), client.MaxRetries(5))
	m.Run("queue", "define", "mail", "--backoff", "70s", "--max-priority", "9")
	led := m.Apply(brokers + "routes:\n  - {pattern: /queue/led/**, broker: far}\n  - {pattern: /jobs/mail, broker: far}\n  - {pattern: /topic/prices, broker: live}\n")
	const (
		urgent  = "max_priority 9 on /jobs/mail has no effect: broker "
		retries = "prices::observer:audit: broker %s does not support retries"
	)
	run := func(args ...string) string {
		t.Helper()
		out := m.Run(args...)
		if out.Code != 0 {
			t.Errorf("waybill %v: %+v", args, out)
		}
		return out.Stdout
	}
	on := func(text, broker string) string { return fmt.Sprintf(text, broker) }
	for what, c := range map[string]struct {
		output string
		want   []string
	}{
		"the change":                  {led.Stderr, []string{on(retries, "live"), urgent + "far"}},
		"the log":                     {m.Process().Output(), []string{on(retries, "live")}},
		"a list of subscribers":       {run("worker", "subscriptions"), []string{on(retries, "live"), backoff.String() + " fixed"}},
		"a list of observers":         {run("observer", "ls"), []string{on(retries, "live")}},
		"an observer":                 {run("observer", "show", "prices::observer:audit"), []string{on(retries, "live")}},
		"a named queue":               {run("queue", "show", "mail"), []string{"1m10s", urgent + "far", "broker            far"}},
		"the diagnosis":               {run("mesh", "diagnose"), []string{on(retries, "live")}},
		"a definition on that broker": {m.Run("queue", "define", "mail", "--options", `{"backoff_ms": null}`, "--max-priority", "9").Stderr, []string{urgent + "far"}},
	} {
		for _, want := range c.want {
			if !strings.Contains(c.output, want) {
				t.Errorf("%s does not contain %q:\n%s", what, want, c.output)
			}
		}
	}
	if text := run("worker", "subscriptions"); !strings.Contains(text, " 1 ") || !strings.Contains(text, " none ") {
		t.Errorf("unexpected listing for a broker without retries:\n%s", text)
	}
}
