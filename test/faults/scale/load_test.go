//go:build integration

package scale_test

import (
	"context"
	"encoding/binary"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// soakOr returns full if WAYBILL_SOAK is set, and small otherwise.
func soakOr[T any](t *testing.T, full, small T) T {
	t.Helper()
	if harness.Soak(t) > 0 {
		return full
	}
	return small
}

// parallelUnlessSoak marks the test as parallel, except in soak runs, where measurements need an
// idle machine.
func parallelUnlessSoak(t *testing.T) {
	t.Helper()
	if harness.Soak(t) == 0 {
		t.Parallel()
	}
}

// checkBound fails the test if figure exceeds bound. It applies only in soak runs.
func checkBound[T int64 | time.Duration](t *testing.T, what string, figure, bound T) {
	t.Helper()
	if harness.Soak(t) > 0 && figure > bound {
		t.Errorf("%s: %v, want at most %v", what, figure, bound)
	}
}

const (
	mebibyte       = 1 << 20
	handlerTimeout = 30 * time.Minute
)

// loadPublisher publishes payloads that start with a message number.
type loadPublisher struct {
	t         *testing.T
	publisher *client.Publisher
	size      int // payload size in bytes
	failed    atomic.Int64
}

func startPublishing(t *testing.T, c *client.Client, size int) *loadPublisher {
	t.Helper()
	publisher, err := c.NewPublisher(client.MaxPending(window(size)), client.AckTimeout(harness.Timeout))
	if err != nil {
		t.Fatal(err)
	}
	return &loadPublisher{t: t, publisher: publisher, size: size}
}

// window returns the maximum number of unconfirmed publishes. A shard rejects publishes when more
// than 64 MiB are waiting to be written.
func window(size int) int { return min(4096, 16*mebibyte/size) }

func (p *loadPublisher) publish(to client.Destination, number int) {
	p.t.Helper()
	err := p.publisher.PublishFunc(p.t.Context(), client.Message{To: to, Data: numbered(number, p.size)}, func(_ *client.Receipt, err error) {
		if err != nil && p.failed.Add(1) == 1 {
			p.t.Errorf("publish failed: %v", err)
		}
	})
	if err != nil {
		p.t.Fatal(err)
	}
}

// finish waits for all confirmations and fails the test if a publish failed.
func (p *loadPublisher) finish() {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), 2*harness.Timeout)
	defer cancel()
	if err := p.publisher.Flush(ctx); err != nil || p.failed.Load() > 0 {
		p.t.Fatalf("%d publishes failed (%v)", p.failed.Load(), err)
	}
}

func numbered(number, size int) []byte {
	return binary.BigEndian.AppendUint64(make([]byte, 0, size), uint64(number))[:size]
}

func numberOf(data []byte) int { return int(binary.BigEndian.Uint64(data)) }

// deliveryCounter counts the deliveries of each message number.
type deliveryCounter struct {
	t       *testing.T
	times   []atomic.Int32
	handled atomic.Int64
}

func newDeliveryCounter(t *testing.T, numbers int) *deliveryCounter {
	return &deliveryCounter{t: t, times: make([]atomic.Int32, numbers)}
}

func (b *deliveryCounter) handle(_ context.Context, d *client.Delivery) error {
	b.times[numberOf(d.Data)].Add(1)
	b.handled.Add(1)
	return nil
}

// await waits until n deliveries have been handled.
func (b *deliveryCounter) await(n int, within time.Duration) {
	b.t.Helper()
	harness.AwaitWithin(b.t, within, "the messages to be handled", func() bool { return b.handled.Load() >= int64(n) })
}

// wantOnce checks that the expected messages were handled once and the others never.
func (b *deliveryCounter) wantOnce(expected func(number int) bool) {
	b.t.Helper()
	lost, repeated := 0, 0
	for i := range b.times {
		switch n := int(b.times[i].Load()); {
		case n == 0 && expected(i):
			lost++
		case n > 1 || n > 0 && !expected(i):
			repeated++
		}
	}
	if lost+repeated > 0 {
		b.t.Errorf("of %d messages %d are lost and %d were handled too often", len(b.times), lost, repeated)
	}
}

func all(int) bool { return true }

// timed returns the duration of f.
func timed(f func()) time.Duration {
	began := time.Now()
	f()
	return time.Since(began).Round(time.Millisecond)
}

// logResultf logs a test's measurements with the machine's load average.
func logResultf(t *testing.T, format string, args ...any) {
	t.Helper()
	load, err := os.ReadFile("/proc/loadavg")
	if err != nil {
		t.Fatal(err)
	}
	t.Logf(format+" (load %s)", append(args, strings.Fields(string(load))[0])...)
}
