//go:build integration

package chaos_test

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// Every confirmed message must be delivered once, at attempt 1 and not before its due time.
func TestScheduledMessages_SurviveMeshKillAndAreNotEarly(t *testing.T) {
	t.Parallel()
	const kills = 3
	m := harness.Start(t)
	c := m.Connect()
	var mu sync.Mutex
	due, deliveries := map[string]time.Time{}, map[string]int{} // by payload
	_, err := c.Work(t.Context(), "later", "q", func(_ context.Context, d *client.Delivery) error {
		mu.Lock()
		defer mu.Unlock()
		deliveries[string(d.Data)]++
		if early := time.Until(due[string(d.Data)]); early > 0 || d.Attempt != 1 {
			t.Errorf("message %s came %v early, at attempt %d", d.Data, early, d.Attempt)
		}
		return nil
	}, client.Concurrency(200))
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	var publishers sync.WaitGroup
	confirmed := make(chan string, 1<<20)
	for p := range 8 {
		publishers.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				name, at := strconv.Itoa(p)+"."+strconv.Itoa(i), time.Now().Add(time.Duration(i*7919%4000)*time.Millisecond)
				mu.Lock()
				due[name] = at
				mu.Unlock()
				if _, err := c.Publish(ctx, client.Queue("later", "q"), []byte(name), client.DeliverAt(at)); err == nil {
					confirmed <- name
				}
			}
		})
	}
	for range kills {
		n := len(confirmed)
		harness.Await(t, "more scheduled messages", func() bool { return len(confirmed) > n+300 })
		m.Kill()
		m.Restart()
	}
	stop()
	publishers.Wait()
	close(confirmed)
	m.AwaitIdle("later", harness.Timeout)
	mu.Lock()
	defer mu.Unlock()
	for name := range confirmed {
		if deliveries[name] != 1 {
			t.Errorf("confirmed message %s was delivered %d times, want 1", name, deliveries[name])
		}
	}
}
