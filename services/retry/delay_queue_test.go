package retry

import (
	"context"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/shard/shardhost/shardhosttest"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"

	"github.com/nats-io/nats.go/jetstream"
)

// clock drives a delayQueue with times that the test chooses.
type clock struct{ shard *shardhost.Shard[*delayQueue] }

// at calls Tick with the given time and returns the number of remaining messages and the delay
// until the next Tick.
func (c clock) at(t *testing.T, now time.Time) (left int, next time.Duration) {
	t.Helper()
	type respond struct {
		left int
		next time.Time
	}
	a, err := shardhost.Query(meshtest.Context(t), c.shard, func(s *delayQueue) respond {
		next := s.Tick(now)
		return respond{s.soon.size + s.later.size, next}
	})
	if err != nil {
		t.Fatal(err)
	}
	return a.left, a.next.Sub(now)
}

// openFrozen returns a shard with one message that is due a minute after start. The ledger's own clock
// is frozen, so only the times passed to Tick have an effect.
func openFrozen(t *testing.T, start time.Time) (*shardhosttest.Mesh, *shardhost.Shard[*delayQueue]) {
	t.Helper()
	m := shardhosttest.Start(t)
	m.StartRouter(2)
	ctx := meshtest.Context(t)

	conn, err := mesh.Connect(ctx, mesh.ConnectOptions{URL: m.URL, NoBuffer: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(conn.Close)
	js, err := jetstream.New(conn)
	if err != nil {
		t.Fatal(err)
	}
	var shards shardhost.RouterShards
	if err := shards.Discover(ctx, js); err != nil {
		t.Fatal(err)
	}
	if _, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: "WAYBILL_RETRY", Subjects: []string{"wb.log.retry.*"}, AllowDirect: true}); err != nil {
		t.Fatal(err)
	}
	var set shardhost.Set[*delayQueue]
	shard, err := set.Open(ctx, ledger.Options{
		Conn: conn, Stream: "WAYBILL_RETRY", Name: "retry-00", Now: func() time.Time { return start },
	}, newDelayQueue(&shards, nil))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), meshtest.Timeout)
		defer cancel()
		if err := shard.Stop(ctx); err != nil {
			t.Error(err)
		}
	})

	m.HandOver(shardhosttest.TestMessage{
		Dest:    "retry-00",
		Message: shardhosttest.Message(nil, nil),
		Meta:    message.Meta{Queue: "/queue/e/r", Attempt: 2, Due: start.Add(time.Minute).UnixNano()},
	})
	return m, shard
}

func TestCancel_ReportsMessageInHandover(t *testing.T) {
	start := time.Now()
	_, shard := openFrozen(t, start)
	got, err := shardhost.Await(meshtest.Context(t), shard, func(s *delayQueue, respond func(shardhost.AdminBatchResult)) {
		e := s.later.peek()
		s.Tick(start.Add(time.Minute))
		selected := &selection{Action: shardhost.OpCancel, ID: e.ID, Until: e.Key}
		selected.offer(e)
		s.applyBatch(selected, respond)
	})
	if err != nil || got.Count != 0 || got.Refused != 1 {
		t.Errorf("got %+v and %v, want none cancelled and one refused", got, err)
	}
}

func TestTick_HandlesClockJumps(t *testing.T) {
	start := time.Now()
	m, shard := openFrozen(t, start)
	for _, step := range []struct {
		name      string
		now, next time.Duration
		left      int
	}{
		{"long before the due time: wakes after maxSleep", 0, time.Second, 1},
		{"just before the due time: wakes when due", time.Minute - time.Millisecond, time.Millisecond, 1},
		{"clock set back an hour: keeps the message", -time.Hour, time.Second, 1},
		{"just before again", time.Minute - 1, 1, 1},
	} {
		left, next := clock{shard}.at(t, start.Add(step.now))
		if left != step.left || next != step.next {
			t.Errorf("%s: %d remaining, next tick in %v; want %d and %v", step.name, left, next, step.left, step.next)
		}
	}
	if left, _ := (clock{shard}).at(t, start.Add(time.Minute)); left != 0 {
		t.Error("due message was not released")
	}
	m.Await(1)
}
