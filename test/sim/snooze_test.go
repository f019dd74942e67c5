//go:build sim

package sim

import (
	"fmt"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/x/testseed"
)

// The message is snoozed more often than an incomplete delivery may be repeated.
func TestSnooze_SurvivesCrashAndKeepsAttemptAndPosition(t *testing.T) {
	for _, b := range backends {
		for _, isFIFO := range []bool{false, true} {
			t.Run(fmt.Sprint(b, " fifo ", isFIFO), func(t *testing.T) {
				simulate(t, testseed.Seed(t), b, func(w *world) {
					f, order := &fixture{w, w.connect(w.newHost("producer"))}, client.Concurrent()
					if isFIFO {
						order = client.FIFO()
					}
					k, first := f.work(order, client.MaxRetries(1)), f.publish()
					for range wire.MaxRedeliveries {
						k.next(first, 1) <- client.Snooze(time.Second)
					}
					k.next(first, 1) <- client.Snooze(time.Minute)
					due, second := time.Now().Add(time.Minute), f.publish()
					if !isFIFO {
						k.next(second, 1) <- nil
					}
					time.Sleep(2 * time.Second)
					f.crashAndRestart()
					time.Sleep(time.Until(due) - time.Millisecond)
					k.wantNone()
					k.next(first, 1) <- nil
					if isFIFO {
						k.next(second, 1) <- nil
					}
					f.wantTotals(totals{acknowledged: 2})
				})
			})
		}
	}
}
