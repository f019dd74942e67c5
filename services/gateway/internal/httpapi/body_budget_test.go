package httpapi

import (
	"bytes"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

const testBodySize = 4 * freeBodyBytes

// upload sends the first n bytes of a body. If that is all of it, the request then runs for the time hold.
func upload(t *testing.T, budget *bodyBudget, user string, n int, hold time.Duration) error {
	t.Helper()
	conn, peer := net.Pipe()
	defer peer.Close()
	source := io.LimitReader(io.MultiReader(bytes.NewReader(make([]byte, n)), conn), testBodySize)
	body := &budgetedBody{budget: budget, ctx: t.Context(), source: source, conn: conn, user: user, size: testBodySize}
	defer body.release()
	if _, err := io.Copy(io.Discard, body); err != nil {
		return err
	}
	<-time.After(hold)
	return nil
}

func TestBodyBudget_DelaysRequests(t *testing.T) {
	for name, c := range map[string]struct {
		user            string
		callers, sent   int
		hold, wantDelay time.Duration
		wantRefused     int64
	}{
		"burst":        {callers: 128, sent: testBodySize, hold: time.Second, wantDelay: 16 * time.Second},
		"slow uploads": {callers: 8, sent: testBodySize - 1, wantDelay: slowUploadTime, wantRefused: 4},
		"one user":     {user: "alice", callers: 10, sent: testBodySize, hold: time.Minute, wantRefused: 6},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				budget, began := newBodyBudget(8*testBodySize), time.Now()
				var requests sync.WaitGroup
				var refused atomic.Int64
				for range c.callers {
					requests.Go(func() {
						if p, ok := errors.AsType[*Problem](upload(t, budget, c.user, c.sent, c.hold)); ok && p.Code == protocol.CodeUnavailable {
							refused.Add(1)
						}
					})
				}
				synctest.Wait()
				for range 4 { // half of the budget
					requests.Go(func() {
						err := upload(t, budget, "bob", testBodySize, time.Second)
						if delay := time.Since(began) - time.Second; err != nil || delay != c.wantDelay {
							t.Errorf("got %v after a delay of %v, want success after %v", err, delay, c.wantDelay)
						}
					})
				}
				requests.Wait()
				if got := refused.Load(); got != c.wantRefused {
					t.Errorf("got %d refusals, want %d", got, c.wantRefused)
				}
				if !budget.total.TryAcquire(2*budget.share) || !budget.slow.TryAcquire(budget.share) {
					t.Error("got a remaining reservation, want an unused budget")
				}
			})
		})
	}
}
