//go:build sim

package sim

import (
	"context"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// placeAllOn routes all queues to b.
func (f *fixture) placeAllOn(b backend) {
	change, err := json.Marshal(map[string]any{"routes": b.routes()})
	f.must(err)
	_, err = mesh.Call(f.Context(), f.admin, wire.OpConfigEdit, wire.ConfigEdit{Change: change})
	f.must(err)
	time.Sleep(10 * time.Second)
}

func TestJoin_StaysOnBuiltinWhenPlacementChanges(t *testing.T) {
	withRemoteQueue(t, func(f *fixture) {
		f.placeAllOn(builtinBroker)
		input := []client.Message{{To: client.Queue("e", "r"), Data: []byte("r")}, {To: client.Queue("e", "r"), Data: []byte("unused")}}
		_, err := f.producer.StartExecution(f.Context(), "e", client.Start{Input: input, Final: &client.Message{To: client.Queue("e", "sum")}, MaxFailed: 1})
		f.must(err)
		f.placeAllOn(remoteBroker)
		f.crashAndRestart()
		if got := harness.Publish(f, f.producer, client.Queue("other", "r"), "x").Broker; got != string(remoteBroker) {
			f.Fatalf("another execution uses broker %s, want %s", got, remoteBroker)
		}
		worker := f.connect(f.newHost("worker"))
		_, err = worker.Work(f.Context(), "e", "r", func(_ context.Context, d *client.Delivery) error {
			d.SetResult([]byte("1"))
			if len(d.Data) == 0 {
				return nil
			}
			return d.Emit(string(d.Data), nil)
		})
		f.must(err)
		_, err = worker.Work(f.Context(), "e", "sum", func(_ context.Context, d *client.Delivery) error {
			if d.ResultCount() != 2 {
				f.Errorf("got %d results, want 2", d.ResultCount())
			}
			return nil
		})
		f.must(err)
		if got := f.wantOutcome(protocol.ExecutionSucceeded).Failures; len(got) != 1 || !strings.Contains(got[0].Error, "need the builtin broker") {
			f.Errorf("got the failures %+v, want the refusal of the follow-up for a new remote route", got)
		}
	})
}
