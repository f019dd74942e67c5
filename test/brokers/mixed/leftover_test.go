//go:build integration

package mixed_test

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

const (
	runsPerKill    = 25
	shortRunPrefix = "short-"
)

// Every fifth run fails, and two in five retry an item. Half of the failed runs are redriven, and the others are cancelled.
func TestShortRuns_LeaveNothingOnBrokerAcrossKills(t *testing.T) {
	t.Run("rabbitmq", func(t *testing.T) {
		server := live.StartRabbitMQ(t)
		url := server.VirtualHost(t)
		checkShortRuns(t, server, harness.OnRabbitMQ(t, url), func() (names []string) {
			for _, kind := range []string{"queues", "exchanges"} {
				var all []struct{ Name string }
				server.Admin(t, http.MethodGet, "/api/"+kind+"/"+path.Base(url)+"?disable_stats=true", nil, &all)
				for _, object := range all {
					names = append(names, object.Name)
				}
			}
			return names
		})
	})
	t.Run("artemis", func(t *testing.T) {
		server := live.StartArtemis(t)
		checkShortRuns(t, server, harness.OnArtemis(t, server.URL()), func() []string { return slices.Collect(maps.Keys(server.Queues(t))) })
	})
	t.Run("pulsar", func(t *testing.T) {
		server := live.StartPulsar(t)
		namespace := server.Namespace(t)
		config := fmt.Sprintf("adapter: {name: pulsar, config: {url: %q, admin_url: %q, tenant: %s, namespace: %s, negative_ack_redelivery_delay_ms: 100}}",
			server.URL(), server.AdminURL(), live.Tenant, namespace)
		checkShortRuns(t, server, []string{"--config", harness.WriteConfig(t, config)}, func() []string { return server.Topics(t, namespace) })
	})
}

func checkShortRuns(t *testing.T, server killableBroker, args []string, list func() []string) {
	t.Helper()
	kills := 1
	if os.Getenv("WAYBILL_KILLS") != "" {
		kills = harness.Kills(t)
	}
	m := harness.Start(t, args...)
	c, isRepaired := m.Connect(), new(atomic.Bool)
	serveShortRuns(t, c, isRepaired)
	awaitObjects := func(what string, isAllowed func(name string) bool) {
		t.Helper()
		var left []string
		defer func() { t.Logf("%s: %d other objects %q", what, len(left), left) }()
		harness.AwaitWithin(t, 2*harness.Timeout, what, func() bool {
			left = slices.DeleteFunc(list(), func(name string) bool { return !strings.Contains(name, shortRunPrefix) || isAllowed(name) })
			return len(left) == 0
		})
	}
	for kill := range kills {
		first := kill * runsPerKill
		for n := first; n < first+runsPerKill; n++ {
			startShortRun(t, c, n)
		}
		awaitOutcome(t, c, shortRunID(first+1)) // the other runs are now being handled or deleted
		harness.Wait(t, time.Duration(harness.Random(t).IntN(100))*time.Millisecond)
		brokerKill(t, m, server)()
	}
	var failed []string
	for n := range kills * runsPerKill {
		got := awaitOutcome(t, c, shortRunID(n))
		if n%5 == 0 && got.State == protocol.ExecutionFailed {
			failed = append(failed, got.Execution)
		} else if n%5 == 0 || got.State != protocol.ExecutionSucceeded {
			t.Fatalf("got %+v, want only every fifth run to fail", got)
		}
	}
	awaitObjects("only dead-letter queues to remain", func(name string) bool { return strings.Contains(strings.ToLower(name), "dlq") })
	isRepaired.Store(true)
	for i, id := range failed {
		if i%2 == 1 {
			wantOutput(t, m.Run("execution", "cancel", id, "--yes"), 0, "")
			continue
		}
		wantOutput(t, m.Run("dlq", "redrive", "--execution", id), 0, "")
		harness.Await(t, id+" to succeed", func() bool { return awaitOutcome(t, c, id).State == protocol.ExecutionSucceeded })
	}
	awaitObjects("no object to remain", func(string) bool { return false })
}

// shortRunID returns an id that is as varied as those that the SDKs generate. After a crash, RabbitMQ can forget queues whose
// names differ only in a counter; see docs/design/broker-behavior.md#queues-with-similar-names.
func shortRunID(n int) string {
	return fmt.Sprint(shortRunPrefix, uuid.NewSHA1(uuid.Nil, fmt.Append(nil, n)))
}

func serveShortRuns(t *testing.T, c *client.Client, isRepaired *atomic.Bool) {
	t.Helper()
	for route, handler := range map[string]client.Handler{
		"split": func(_ context.Context, d *client.Delivery) error { return d.Emit("item", d.Data) },
		"total": harness.ListResults,
		"item": func(_ context.Context, d *client.Delivery) error {
			switch {
			case string(d.Data) == "reject" && !isRepaired.Load():
				return client.Reject(errFails)
			case string(d.Data) == "retry" && d.Attempt == 1:
				return errFails
			default:
				return nil
			}
		},
	} {
		if _, err := c.WorkAll(t.Context(), route, handler); err != nil {
			t.Fatal(err)
		}
	}
}

func startShortRun(t *testing.T, c *client.Client, n int) {
	t.Helper()
	id, script := shortRunID(n), []string{"reject", "succeed", "retry", "succeed", "retry"}[n%5]
	start := client.Start{
		Input: []client.Message{{To: client.Queue(id, "split"), Data: []byte(script)}}, Final: &client.Message{To: client.Queue(id, "total")},
	}
	retryTransient(t, "the start of "+id, func() error {
		_, err := c.StartExecution(t.Context(), id, start)
		return err
	})
}
