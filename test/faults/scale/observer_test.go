//go:build integration

package scale_test

import (
	"context"
	"errors"
	"io/fs"
	"path/filepath"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// logSlack is the number of bytes by which the on-disk log may exceed twice the size of its
// unsettled messages. It covers the garbage that compaction tolerates and the data written before
// the next compaction finishes.
const logSlack = (64 + 192) * mebibyte

// While one observer (durable topic subscriber) is stuck, the log may hold at most twice its
// backlog plus logSlack. After the observer catches up, the log must shrink.
func TestStuckObserver_DiskUseIsBounded(t *testing.T) {
	parallelUnlessSoak(t)
	const size = 16 << 10
	n := soakOr(t, 1<<30/size, 16*mebibyte/size)
	m := harness.Start(t)
	c := m.Connect()
	released := make(chan struct{})
	slow := newDeliveryCounter(t, n)
	observe(t, c, "slow", func(ctx context.Context, d *client.Delivery) error {
		select {
		case <-released:
			return slow.handle(ctx, d)
		case <-ctx.Done():
			return ctx.Err()
		}
	}, client.Timeout(handlerTimeout))
	quick := [2]*deliveryCounter{newDeliveryCounter(t, n), newDeliveryCounter(t, n)}
	observe(t, c, "quick-0", quick[0].handle)
	observe(t, c, "quick-1", quick[1].handle)
	p := startPublishing(t, m.Connect(), size)
	publishing := timed(func() {
		for i := range n {
			p.publish(client.Topic("news"), i)
		}
		p.finish()
		for _, b := range quick {
			b.await(n, harness.Timeout)
		}
	})
	full := logSize(t, m)
	checkBound(t, "log size with a stuck observer", full, 2*int64(n*size)+logSlack)
	close(released)
	waking := timed(func() { slow.await(n, 5*time.Minute) })
	for _, b := range append(quick[:], slow) {
		b.wantOnce(all)
	}
	var after int64
	harness.Await(t, "the log to shrink", func() bool { after = logSize(t, m); return after <= logSlack })
	memory := m.Process().Memory()
	logResultf(t, "%d MiB published with a stuck observer: log %d MiB, %d MiB after catch-up; memory %d MiB (peak %d); two other observers finished in %v, catch-up took %v",
		n*size/mebibyte, full/mebibyte, after/mebibyte, memory.Now/mebibyte, memory.Peak/mebibyte, publishing, waking)
}

func observe(t *testing.T, c *client.Client, id string, h client.Handler, opts ...client.WorkOption) {
	t.Helper()
	if _, err := c.Observe(t.Context(), "news", h, append(opts, client.ObserverID(id))...); err != nil {
		t.Fatal(err)
	}
}

// logSize returns the total size of the mesh's data directory.
func logSize(t *testing.T, m *harness.Mesh) (bytes int64) {
	t.Helper()
	err := filepath.WalkDir(m.Data, func(_ string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return ignoreNotExist(err)
		}
		info, err := d.Info()
		if err == nil {
			bytes += info.Size()
		}
		return ignoreNotExist(err)
	})
	if err != nil {
		t.Fatal(err)
	}
	return bytes
}

// ignoreNotExist returns nil for files that were deleted during the walk.
func ignoreNotExist(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
