//go:build sim

package sim

import (
	"context"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/test/harness"
)

// The broker never receives the acknowledgment of the cancelled job, and so delivers it to the next router.
func TestCancel_OfRemoteJobSurvivesCrash(t *testing.T) {
	withRemoteQueue(t, func(f *fixture) {
		worker, inputs := f.connect(f.newHost("worker")), make(chan string, 3)
		_, err := worker.Handle(f.Context(), worker.Namespace(), "send", func(ctx context.Context, input []byte) ([]byte, error) {
			inputs <- string(input)
			if string(input) == "1" {
				<-ctx.Done()
			}
			return nil, nil
		})
		f.must(err)
		receipt, err := f.producer.Enqueue(f.Context(), "default", "send", []byte("1"))
		f.must(err)
		harness.Receive(f, "the first job", inputs)

		f.each("router", func(i *instance) { i.current.Load().link.Stall(time.Hour) })
		_, err = mesh.Call(f.Context(), f.admin, wire.OpCancel, wire.CancelRequest{MessageID: receipt.MessageID, Queue: "/jobs/default"})
		f.must(err)
		f.crashAndRestart()
		time.Sleep(aftermath)

		_, err = f.producer.Enqueue(f.Context(), "default", "send", []byte("2"))
		f.must(err)
		if got := harness.Receive(f, "the next job", inputs); got != "2" {
			f.Errorf("got the job %s, want only the new job 2", got)
		}
	})
}
