package lease

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

func TestRunner_DelaysReopening(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		err   error
		want  []time.Duration
		exact bool
	}{
		"transient": {errors.New("timeout"), []time.Duration{100 * ms, 200 * ms, 400 * ms, 800 * ms, 1600 * ms, 3200 * ms, 5000 * ms, 5000 * ms}, false},
		"fenced":    {ledger.ErrStale, []time.Duration{2000 * ms, 2000 * ms}, true},
		"corrupt":   {&ledger.CorruptionError{}, []time.Duration{corruptionRetryDelay}, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			attempts := make(chan time.Time, 1)
			open := func(context.Context, string) (Handle, error) { attempts <- time.Now(); return nil, c.err }
			r := newRunner("s-0", Options{Open: open, Lease: DefaultTTL, Logger: slog.New(slog.DiscardHandler)}, func() {})
			last := <-attempts
			for _, want := range c.want {
				now := <-attempts
				if got := now.Sub(last); (got-want).Abs() > want/4+1 || c.exact && got != want {
					t.Errorf("%s: got a delay of %v, want %v", name, got, want)
				}
				last = now
			}
			synctest.Wait()
			if isOpen, err := r.status(); isOpen || !errors.Is(err, c.err) {
				t.Errorf("%s: got open %t and %v, want false and %v", name, isOpen, err, c.err)
			}
			r.release(t.Context())
			<-r.done
		})
	}
}
