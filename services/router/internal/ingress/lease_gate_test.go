package ingress

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/lease"
)

func TestLeaseGate_WaitsForRenewal(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var gate leaseGate
		for _, c := range []struct {
			after lease.State // the state after one second
			wait  time.Duration
		}{
			{lease.Held, time.Second},
			{lease.NotHeld, time.Second},
			{lease.Expired, lease.DefaultTTL},
			{lease.Expired, 0}, // the rest of the backlog does not wait again
		} {
			start := time.Now()
			got := gate.wait(func() lease.State {
				if time.Since(start) < time.Second {
					return lease.Expired
				}
				return c.after
			})
			if want := c.after == lease.Held; got != want || time.Since(start) != c.wait {
				t.Errorf("state %d: got %t after %v, want %t after %v", c.after, got, time.Since(start), want, c.wait)
			}
		}
	})
}
