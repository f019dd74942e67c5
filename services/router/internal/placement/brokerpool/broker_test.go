package brokerpool

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// hungBroker is connected but never replies to a depth request.
type hungBroker struct{ broker.Remote }

func (hungBroker) Health() driver.Health { return driver.Health{} }

func (hungBroker) Depth(ctx context.Context, _ string, _ []int64) (driver.Depth, error) {
	<-ctx.Done()
	return driver.Depth{}, ctx.Err()
}

func TestCircuitBreaker_IgnoresNearlyExpiredRequests(t *testing.T) {
	for timeout, wantOpen := range map[time.Duration]bool{10 * time.Millisecond: false, QueryTimeout: true} {
		synctest.Test(t, func(t *testing.T) {
			r := &Broker{Remote: hungBroker{}}
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			if _, err := r.Depth(ctx, "q", nil); err == nil {
				t.Fatal("Depth succeeded, want an error")
			}
			if open := r.QueryError() != nil; open != wantOpen {
				t.Errorf("after a timeout of %v: open = %v, want %v", timeout, open, wantOpen)
			}
			r.breaker.record(nil)
			if err := r.QueryError(); err != nil {
				t.Errorf("after a successful request: got %v, want nil", err)
			}
		})
	}
}
