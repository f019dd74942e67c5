//go:build integration

package chaos_test

import (
	"context"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// The only router is paused for longer than the delivery timeout while the handlers finish in time.
// After it resumes, their buffered outcomes must take precedence over the timeouts.
func TestResumedRouter_AcceptsOutcomesSentInTime(t *testing.T) {
	t.Parallel()
	m := harness.StartSeparate(t, nil)
	for _, limit := range []time.Duration{5 * time.Second, 20 * time.Second, 80 * time.Second} {
		if runPauseRound(t, m, "within-"+limit.String(), limit) {
			return
		}
		t.Logf("a timeout of %v is too short for this machine", limit)
	}
	t.Error("the delivery timeout always expired before the router was paused")
}

// runPauseRound runs the test with one timeout. It returns false if the timeout expired before the
// handlers finished, which can happen on a slow machine.
func runPauseRound(t *testing.T, m *harness.Separate, execution string, limit time.Duration) (inTime bool) {
	t.Helper()
	const messages = 50
	c := m.Connect()
	defer c.Close(t.Context())
	routes := map[string][]client.WorkOption{"plain": nil, "ordered": {client.FIFO()}}
	// Publish before the workers start, so that all deliveries begin together and the first does
	// not time out before the last begins.
	for route := range routes {
		for n := range messages {
			if _, err := c.Publish(t.Context(), client.Queue(execution, route), nil, client.MessageGroup(string(rune('A'+n)))); err != nil {
				t.Fatal(err)
			}
		}
	}
	all := messages * len(routes)
	began, finish, handled := make(chan struct{}, 4*all), make(chan struct{}), make(chan struct{}, 4*all)
	working := time.Now()
	for route, opts := range routes {
		opts = append(opts, client.Timeout(limit), client.Concurrency(messages))
		if _, err := c.Work(t.Context(), execution, route, func(ctx context.Context, _ *client.Delivery) error {
			began <- struct{}{}
			<-finish
			handled <- struct{}{}
			return ctx.Err()
		}, opts...); err != nil {
			t.Fatal(err)
		}
	}
	for range all {
		harness.Receive(t, "a handler begins", began)
	}
	router := m.Instance("router-1")
	router.Pause()
	close(finish)
	for range all {
		harness.Receive(t, "a handler ends", handled)
	}
	if inTime = time.Since(working) < limit; inTime {
		harness.Wait(t, 2*limit)
	}
	router.Resume()
	if !inTime {
		return false
	}
	for route := range routes {
		harness.Await(t, "the messages are settled", func() bool {
			q := m.Queue(execution, route)
			return q.Queue != "" && q.Ready+q.InFlight+q.Delayed+q.InHandover == 0
		})
		if q := m.Queue(execution, route); q.Counters[wire.CountAcknowledged] != messages || q.Counters[wire.CountFailed] != 0 || len(handled) != 0 {
			t.Errorf("%s: %+v, %d handled again", route, q, len(handled))
		}
	}
	return true
}
