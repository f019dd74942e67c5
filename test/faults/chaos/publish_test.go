//go:build integration

package chaos_test

import (
	"context"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestMeshKill_LosesNoConfirmedPublish(t *testing.T) {
	t.Parallel()
	const kills = 3
	m := harness.Start(t)
	c := m.Connect()
	confirmed, tried := &sync.Map{}, 0 // payload by message id
	for range kills {
		tried += publishUntilKilled(t, m, c, confirmed)
		m.Restart()
	}
	stored := m.Queue("count", "q").Ready
	n := 0
	confirmed.Range(func(any, any) bool { n++; return true })
	t.Logf("%d attempted, %d confirmed, %d stored", tried, n, stored)
	if stored < int64(n) || stored > int64(tried) || n == 0 {
		t.Errorf("%d stored, %d confirmed, %d attempted", stored, n, tried)
	}
	handleAll(t, m, c, stored, confirmed)
}

// publishUntilKilled publishes at full speed, kills the mesh and returns the number of attempted
// publishes.
func publishUntilKilled(t *testing.T, m *harness.Mesh, c *client.Client, confirmed *sync.Map) (tried int) {
	t.Helper()
	p, err := c.NewPublisher()
	if err != nil {
		t.Fatal(err)
	}
	ctx, killed := context.WithCancel(t.Context())
	defer killed()
	var got atomic.Int64
	for ctx.Err() == nil {
		data := strconv.Itoa(tried)
		err := p.PublishFunc(ctx, client.Message{To: client.Queue("count", "q"), Data: []byte(data)}, func(r *client.Receipt, err error) {
			if err != nil {
				return // the message may still have been stored
			}
			confirmed.Store(r.MessageID, data)
			if got.Add(1) == 2000 {
				go func() { m.Kill(); killed() }()
			}
		})
		if err == nil {
			tried++
		}
	}
	p.Close(t.Context())
	return tried
}

// handleAll consumes the stored messages and compares them with the confirmed ones.
func handleAll(t *testing.T, m *harness.Mesh, c *client.Client, stored int64, confirmed *sync.Map) {
	t.Helper()
	var handled atomic.Int64
	var seen sync.Map
	_, err := c.Work(t.Context(), "count", "q", func(_ context.Context, d *client.Delivery) error {
		handled.Add(1)
		if _, duplicate := seen.LoadOrStore(d.ID, true); duplicate {
			t.Errorf("%s was delivered twice", d.ID)
		}
		if data, was := confirmed.LoadAndDelete(d.ID); was && data != string(d.Data) {
			t.Errorf("%s: got payload %q, want %q", d.ID, d.Data, data)
		}
		return nil
	}, client.Concurrency(200))
	if err != nil {
		t.Fatal(err)
	}
	m.AwaitIdle("count", harness.Timeout)
	if handled.Load() != stored {
		t.Errorf("%d stored, %d handled", stored, handled.Load())
	}
	confirmed.Range(func(id, _ any) bool { t.Errorf("confirmed message %v was never delivered", id); return true })
}
