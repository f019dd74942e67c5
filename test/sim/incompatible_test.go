//go:build sim

package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/x/testseed"
	"github.com/waybill-mq/waybill/test/harness"
)

var errUnknownField = client.Incompatible(errors.New("unknown field locale"))

// fleet runs workers of two versions. Old workers refuse the payloads that start with "new".
type fleet struct {
	*fixture

	options  []client.WorkOption
	mu       sync.Mutex
	handled  []string
	refusals int
}

func withFleet(t *testing.T, scenario func(*fleet), options ...client.WorkOption) {
	for _, b := range backends {
		t.Run(fmt.Sprint(b), func(t *testing.T) {
			simulate(t, testseed.Seed(t), b, func(w *world) {
				all := append([]client.WorkOption{client.MaxRetries(1), client.Concurrency(1)}, options...)
				scenario(&fleet{fixture: &fixture{w, w.connect(w.newHost("producer"))}, options: all})
			})
		})
	}
}

// deploy starts n workers. The handler of a new one takes 10 ms.
func (f *fleet) deploy(n int, isNew bool) {
	handle := func(_ context.Context, d *client.Delivery) error {
		if isNew {
			time.Sleep(10 * time.Millisecond)
		}
		f.mu.Lock()
		defer f.mu.Unlock()
		if !isNew && strings.HasPrefix(string(d.Data), "new") {
			f.refusals++
			return errUnknownField
		}
		f.handled = append(f.handled, string(d.Data))
		return nil
	}
	for range n {
		if _, err := f.connect(f.newHost("worker")).Work(f.Context(), "e", "r", handle, f.options...); err != nil {
			f.Fatal(err)
		}
	}
}

func (f *fleet) send(version string, n int, options ...client.PublishOption) (payloads []string) {
	for i := range n {
		payloads = append(payloads, fmt.Sprint(version, i))
		harness.Publish(f, f.producer, client.Queue("e", "r"), payloads[i], options...)
	}
	return payloads
}

// after waits for d, checks the number of handled messages, and returns them with the number of refusals.
func (f *fleet) after(d time.Duration, want int) (handled []string, refusals int) {
	f.Helper()
	time.Sleep(d)
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.handled) != want {
		f.Errorf("got %d handled messages after %v and %d refusals, want %d", len(f.handled), d, f.refusals, want)
	}
	return slices.Clone(f.handled), f.refusals
}

// wantState checks the current numbers of incompatible and dead messages.
func (f *fleet) wantState(incompatible, dead int64) {
	f.Helper()
	q, got := f.awaitQueue("the queue", func(wire.QueueInfo) bool { return true }), int64(0)
	if s := q.Incompatible; s != nil {
		if got = s.Count; s.Error != errUnknownField.Error() {
			f.Errorf("got the error %q, want %q", s.Error, errUnknownField)
		}
	}
	if got != incompatible || q.Dead != dead || q.Stall != nil {
		f.Errorf("got %d incompatible and %d dead messages and the stall %+v, want %d, %d and none", got, q.Dead, q.Stall, incompatible, dead)
	}
}

func TestIncompatible_FIFOGroupDrainsAmongOldWorkers(t *testing.T) {
	withFleet(t, func(f *fleet) {
		f.deploy(20, false)
		want := f.send("new", 200, client.MessageGroup("a"))
		f.send("old", 5, client.MessageGroup("b"))
		f.after(time.Second, 5)
		f.deploy(1, true)
		if got, _ := f.after(5*time.Second, 205); !slices.Equal(got[5:], want) {
			f.Errorf("got the order %v, want %v", got[5:], want)
		}
		f.wantState(0, 0)
	}, client.FIFO())
}

// The backlog exceeds the prefetch window of a remote broker.
func TestIncompatible_BacklogBacksOffAndBlocksNothing(t *testing.T) {
	const n = 400
	withFleet(t, func(f *fleet) {
		f.deploy(2, false)
		f.send("new", n)
		f.send("old", 10)
		f.after(2*time.Second, 10)
		if _, refusals := f.after(90*time.Second, 10); refusals > 9*n {
			f.Errorf("got %d refusals of %d messages, want at most %d", refusals, n, 9*n)
		}
		f.wantState(n, 0)
		f.crashAndRestart()
		time.Sleep(10 * time.Second)
		f.wantState(n, 0)
		f.deploy(1, true)
		f.after(n*15*time.Millisecond, n+10)
		f.wantTotals(totals{acknowledged: n + 10})
		f.wantState(0, 0)
	})
}

func TestIncompatible_GracePeriodStartsAtRefusalAndSurvivesCrash(t *testing.T) {
	withFleet(t, func(f *fleet) {
		f.send("new", 1)
		time.Sleep(10 * time.Second)
		f.deploy(2, false)
		end := time.Now().Add(time.Minute)
		time.Sleep(10 * time.Second)
		f.crashAndRestart()
		time.Sleep(time.Until(end) - time.Second)
		f.wantState(1, 0)
		time.Sleep(3 * time.Second)
		f.wantState(0, 1)
		f.wantTotals(totals{dead: 1})
	}, client.IncompatibleGrace(time.Minute))
}

func TestIncompatible_WaitsForBusyWorkerAfterGracePeriod(t *testing.T) {
	withFleet(t, func(f *fleet) {
		k := f.work(f.options...)
		busy := k.next(f.publish(), 1)
		f.deploy(3, false)
		id := harness.Publish(f, f.producer, client.Queue("e", "r"), "new").MessageID
		if _, refusals := f.after(10*time.Second, 0); refusals != 3 {
			f.Errorf("got %d refusals, want one from each of 3 workers", refusals)
		}
		f.wantState(1, 0)
		busy <- nil
		k.next(id, 1) <- nil
		f.wantTotals(totals{acknowledged: 2})
	}, client.IncompatibleGrace(time.Second))
}

func TestIncompatible_DecodingResetsGracePeriod(t *testing.T) {
	withFleet(t, func(f *fleet) {
		f.deploy(1, false)
		id := harness.Publish(f, f.producer, client.Queue("e", "r"), "new").MessageID
		time.Sleep(8 * time.Second)
		k := f.work(f.options...)
		k.next(id, 1)
		k.client.Close(f.Context())
		time.Sleep(8 * time.Second)
		f.wantState(1, 0)
		f.wantTotals(totals{dead: 1})
	}, client.IncompatibleGrace(10*time.Second))
}

func TestIncompatible_UsesNoRateAndStillExpires(t *testing.T) {
	withFleet(t, func(f *fleet) {
		f.deploy(3, false)
		f.send("new", 20, client.TTL(10*time.Second))
		f.send("old", 5)
		f.after(5*time.Second, 5)
		f.wantState(20, 0)
		time.Sleep(7 * time.Second)
		f.wantState(0, 0)
		f.wantTotals(totals{acknowledged: 5})
	}, client.RateLimit("1/1s"))
}
