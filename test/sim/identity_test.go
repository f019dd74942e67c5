//go:build sim

package sim

import (
	"errors"
	"os"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestRequeuedHandler_SurvivesMeshKill(t *testing.T) {
	withQueue(t, func(f *fixture) {
		first, id := f.work(client.FIFO()), f.publish()
		first.next(id, 1)
		first.client.Close(f.Context())
		result := f.work(client.FIFO()).next(id, 1)
		f.work(client.FIFO())
		f.crashAndRestart()
		time.Sleep(longestFault)
		result <- nil
		f.wantTotals(totals{acknowledged: 1})
	})
}

// The shortened log assigns the keys and the epochs that the worker has already seen.
func TestWorker_SurvivesShortenedLog(t *testing.T) {
	for _, restarts := range []int{0, 3} {
		withQueue(t, func(f *fixture) {
			k, synced := f.work(), f.TempDir()
			handle := func() {
				for range 20 {
					k.next(f.publish(), 1) <- nil
				}
				f.wantTotals(totals{acknowledged: 20})
			}
			f.crash()
			f.must(os.CopyFS(synced, os.DirFS(f.nats.dir)))
			f.start()
			for range restarts {
				f.crashAndRestart()
			}
			handle()
			f.crash()
			f.must(errors.Join(os.RemoveAll(f.nats.dir), os.CopyFS(f.nats.dir, os.DirFS(synced))))
			f.start()
			handle()
		})
	}
}

func TestPurge_KeepsMessageThatRunsAcrossRestart(t *testing.T) {
	withQueue(t, func(f *fixture) {
		k := f.work(client.FIFO(), client.Concurrency(2))
		result := k.next(f.publish(), 1)
		f.publish()
		k.cut(10 * time.Second)
		f.crashAndRestart()
		if reply, err := admin.PurgeQueues(f.Context(), f.admin, wire.QueuePurgeRequest{Queue: fixtureQueue}); reply.Ready != 1 {
			f.Errorf("purged %d messages (error %v), want only the ready one", reply.Ready, err)
		}
		successor := f.publish()
		time.Sleep(longestFault)
		k.wantNone()
		result <- nil
		k.next(successor, 1) <- nil
	})
}

func TestPriority_HoldsDuringRecovery(t *testing.T) {
	withQueue(t, func(f *fixture) {
		publish := func(priority uint8) string {
			return harness.Publish(f, f.producer, client.Queue("e", "r"), "x", client.Priority(priority)).MessageID
		}
		dead, running := f.work(client.MaxPriority(9)), publish(8)
		dead.next(running, 1)
		waiting := publish(8)
		dead.cut(time.Minute)
		f.crashAndRestart()
		k := f.work(client.MaxPriority(9))
		low, high := publish(0), publish(9)
		for _, id := range []string{high, running, waiting, low} {
			k.next(id, 1) <- nil
		}
	})
}
