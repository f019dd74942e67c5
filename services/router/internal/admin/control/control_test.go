package control

import (
	"encoding/json"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/remote/outbox"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

func newShard(f *shardtest.Fixture) *Shard {
	fake := fakeShard{&f.Fake.Shard}
	return &Shard{Clock: &f.Clock, Stores: &f.Brokers, Queues: &f.Queues, Caller: fake, Inspector: fake}
}

// fakeShard is a shard in which every queue exists.
type fakeShard struct{ *shardtest.Shard }

func (fakeShard) ListQueues(r wire.QueuesRequest) []wire.QueueInfo {
	return []wire.QueueInfo{{Queue: r.Queue}}
}

func TestPauses_PausedQueueIsNotStalledAndRemovalEndsPause(t *testing.T) {
	f := shardtest.New(t)
	pauses := &Pauses{Shard: newShard(f), Log: f.Log, Ledger: f.Ledger}
	pauses.Restore()
	f.Subscribe("w", wire.Subscription{Queue: "q"})
	q := f.Queues.Of(f.Enqueue("q", 0, "m"))
	q.StalledFor(f.Clock.Now)
	if _, err := pauses.Pause(t.Context(), wire.QueuePauseRequest{Queue: "q"}); err != nil {
		t.Fatal(err)
	}
	f.Advance(time.Hour)
	shardtest.Equal(t, "stalled", q.StalledFor(f.Clock.Now), 0)
	shardtest.Equal(t, "prefetch", q.Demand().Window, 0)
	shardtest.Equal(t, "deliveries", f.Deliveries(), "")
	pauses.Forget("q")
	shardtest.Equal(t, "stalled after the pause", q.StalledFor(f.Clock.Now), 0)
	shardtest.Equal(t, "deliveries after the pause", f.Deliveries(), "m>w")
	pauses.Restore()
	shardtest.Equal(t, "stored pauses", pauses.Count(), 0)
}

type cancelLedger struct{ *shardtest.Ledger }

func (cancelLedger) SetCanceledBy(*ledger.Entry, string) {}

func TestCanceler_KeepsNewestHistories(t *testing.T) {
	f := shardtest.New(t)
	c := &Canceler{Outbox: new(outbox.Outbox), Shard: newShard(f), Log: f.Log, Ledger: cancelLedger{f.Ledger}}
	id := func(i int) protocol.MessageID { return protocol.MessageID{byte(i >> 8), byte(i)} }
	for i := range maxHistories + 1 {
		f.Advance(time.Second)
		c.storeHistory("q", &driver.StoredMessage{Message: &broker.Message{ID: id(i)}}, "alice")
	}
	shardtest.Equal(t, "histories of the oldest message", len(c.Histories(id(0))), 0)
	if got := c.Histories(id(1)); len(got) != 1 || got[0].Events[0].Actor != "alice" {
		t.Errorf("got %+v, want one history with the actor alice", got)
	}
}

func TestPeek_TrimsReplyToMaxPayload(t *testing.T) {
	const maxPayload = 64 << 10
	for size, want := range map[int]string{100: "3 more=false truncated=false", 30 << 10: "1 more=true truncated=false", 60 << 10: "1 more=true truncated=true"} {
		m := wire.ReadyMessage{Payload: make([]byte, size)}
		page := wire.PeekPage{Messages: []wire.ReadyMessage{m, m, m}}
		if err := trimToReply(&page, maxPayload); err != nil {
			t.Fatal(err)
		}
		encoded, _ := json.Marshal(page)
		shardtest.Equal(t, "reply fits", len(encoded) <= maxPayload, true)
		shardtest.Equal(t, "messages, more and truncated", fmt.Sprintf("%d more=%t truncated=%t", len(page.Messages), page.More, page.Messages[0].Truncated), want)
	}
}

func TestCancel_WaitsForHandoverFromRetryService(t *testing.T) {
	nc := meshtest.Connect(t, meshtest.Server(t))
	var requests atomic.Int64 // the handover ends with the third request to the retry service
	meshtest.Respond(t, nc, wire.OpDelayedCancel.Subject, func(wire.DelayedOpRequest) (wire.DelayedOpReply, error) {
		if requests.Add(1) < 3 {
			return wire.DelayedOpReply{InHandover: 1}, nil
		}
		return wire.DelayedOpReply{}, nil
	})
	meshtest.Respond(t, nc, wire.SubjectRouterShard+"*."+VerbCancel, func(CancelStep) (CancelResult, error) {
		if requests.Load() < 3 {
			return CancelResult{}, nil
		}
		return CancelResult{Ready: 1, Queue: "/queue/e/r"}, nil
	})
	c := &Coordinator{Conn: nc, ShardCount: 1}
	got, err := c.cancelEverywhere(meshtest.Context(t), CancelStep{ID: protocol.MessageID{1}})
	if err != nil || got.Ready != 1 {
		t.Errorf("got %+v and %v, want one ready copy", got, err)
	}
}

func TestCancel_ReportsDueMessageThatHasEnteredItsBroker(t *testing.T) {
	for name, first := range map[string]CancelResult{
		"written during the search": {},
		"written unconfirmed":       {Ready: 1, Queue: "/queue/e/r", Joining: true},
	} {
		t.Run(name, func(t *testing.T) {
			nc := meshtest.Connect(t, meshtest.Server(t))
			var steps atomic.Int64
			var isOnBroker atomic.Bool
			isOnBroker.Store(first.Joining)
			meshtest.Respond(t, nc, wire.OpDelayedCancel.Subject, func(wire.DelayedOpRequest) (wire.DelayedOpReply, error) {
				isOnBroker.Store(true)
				return wire.DelayedOpReply{}, nil
			})
			meshtest.Respond(t, nc, wire.SubjectRouterShard+"*."+VerbCancel, func(step CancelStep) (CancelResult, error) {
				switch {
				case steps.Add(1) == 1:
					return first, nil
				case step.Brokers && isOnBroker.Load():
					return CancelResult{Unchecked: []Unchecked{{"/queue/e/r", "inside the broker"}}}, nil
				}
				return CancelResult{}, nil
			})
			c := &Coordinator{Conn: nc, ShardCount: 1}
			got, err := c.cancelEverywhere(meshtest.Context(t), CancelStep{ID: protocol.MessageID{1}})
			if err != nil || got.Ready != first.Ready || len(got.Unchecked) != 1 {
				t.Errorf("got %+v and %v, want the queue to be reported as unchecked", got, err)
			}
		})
	}
}

func TestCancel_RepeatsSearchThatMessageHasOvertaken(t *testing.T) {
	nc := meshtest.Connect(t, meshtest.Server(t))
	var requests atomic.Uint64 // the message is in the shard during the first request to the retry service
	meshtest.Respond(t, nc, wire.OpDelayedCancel.Subject, func(wire.DelayedOpRequest) (wire.DelayedOpReply, error) {
		return wire.DelayedOpReply{Count: int64(requests.Add(1) - 1)}, nil
	})
	meshtest.Respond(t, nc, wire.SubjectRouterShard+"*."+VerbCancel, func(CancelStep) (CancelResult, error) {
		return CancelResult{Version: 1 + min(requests.Load(), 1)}, nil
	})
	c := &Coordinator{Conn: nc, ShardCount: 1}
	got, err := c.cancelEverywhere(meshtest.Context(t), CancelStep{ID: protocol.MessageID{1}})
	if err != nil || got.Delayed != 1 {
		t.Errorf("got %+v and %v, want one delayed copy", got, err)
	}
}

func TestPeek_LimitsPageBelowMaxPayload(t *testing.T) {
	for _, c := range []struct{ payloadBytes, want int }{{200 << 10, 2}, {1 << 20, 1}} {
		m := wire.ReadyMessage{Payload: make([]byte, c.payloadBytes)}
		page := wire.PeekPage{Messages: []wire.ReadyMessage{m, m, m, m}}
		if err := trimToReply(&page, 8<<20); err != nil {
			t.Fatal(err)
		}
		if len(page.Messages) != c.want || !page.More || page.Messages[0].Truncated {
			t.Errorf("payloads of %d bytes: got %d messages (more %t, truncated %t), want %d whole ones and more",
				c.payloadBytes, len(page.Messages), page.More, page.Messages[0].Truncated, c.want)
		}
	}
}
