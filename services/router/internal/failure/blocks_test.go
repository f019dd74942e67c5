package failure

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

// A redriven message is invisible in the same way while the broker waits for a failed consumer.
func TestBlocks_WaitForDeadLetterMissingFromRemoteBroker(t *testing.T) {
	const long = time.Duration(unexpectedAbsenceWait)
	for _, c := range []struct {
		name        string
		event       func(f *fixture, b *shardtest.Broker, e *broker.Entry)
		wait        time.Duration
		wantBlocked int
	}{
		{"briefly", nil, long / 2, 1},
		{"for long", nil, long, 0},
		{"after a discard", func(f *fixture, _ *shardtest.Broker, e *broker.Entry) { f.blocks.Recheck("q", true, e.ID) }, 0, 0},
		{"after the discard of another one", func(f *fixture, _ *shardtest.Broker, _ *broker.Entry) {
			f.blocks.Recheck("q", true, protocol.MessageID{9, 9})
		}, 0, 1},
		{"after a failed discard and a redrive", func(f *fixture, _ *shardtest.Broker, e *broker.Entry) {
			f.blocks.Recheck("q", true, e.ID)
			f.blocks.Recheck("q", false, e.ID)
		}, 0, 1},
		{"behind a full window", func(f *fixture, b *shardtest.Broker, e *broker.Entry) { f.fillWindow(b, e) }, 2 * long, 1},
		{"behind a window that was full until now", func(f *fixture, b *shardtest.Broker, e *broker.Entry) {
			f.fillWindow(b, e)
			f.Advance(long)
			f.pollBlocks(t)
			b.Held.Ready = 0
		}, 0, 1},
		{"after a discard with a full window", func(f *fixture, b *shardtest.Broker, e *broker.Entry) {
			f.fillWindow(b, e)
			f.blocks.Recheck("q", true, e.ID)
		}, 0, 0},
		{"with deliveries to a failed connection", func(_ *fixture, b *shardtest.Broker, _ *broker.Entry) { b.Held.Unacked = 2 }, long, 1},
		{"after a discard before the broker's confirmation", func(f *fixture, _ *shardtest.Broker, e *broker.Entry) {
			f.blocks.SetLocation(e, true, false)
			f.blocks.Recheck("q", true, e.ID)
			f.blocks.SetLocation(e, false, true)
			f.blocks.SetLocation(e, false, false)
		}, 0, 0},
		{"after a discard and a redelivery", func(f *fixture, _ *shardtest.Broker, e *broker.Entry) {
			f.blocks.Recheck("q", true, e.ID)
			f.blocks.SetLocation(e, true, false)
			f.blocks.SetLocation(e, false, false)
		}, 0, 1},
		{"after an aborted handover", func(f *fixture, _ *shardtest.Broker, e *broker.Entry) { f.actions.AbortHandover(e) }, 0, 0},
		{"with ready messages", func(_ *fixture, b *shardtest.Broker, _ *broker.Entry) { b.Held.Ready = 1 }, long, 1},
		{"with a failed search", func(f *fixture, b *shardtest.Broker, _ *broker.Entry) {
			b.State.QueryErr = protocol.Errorf(protocol.CodeUnavailable, "down")
			f.pollBlocks(t)
			b.State.QueryErr = nil
		}, long, 1},
	} {
		f, b := newFixture(t), shardtest.NewBroker("remote")
		f.UseBroker(b)
		b.Store.Declared["q"] = true
		f.Subscribe("w", shardtest.FIFO("q", protocol.DeadLetterBlock))
		e := f.NewEntry(b.Store, "q", 1, "dead")
		f.blocks.add(f.Queues.Of(e), e)
		f.blocks.SetLocation(e, false, false)
		f.pollBlocks(t)
		if c.event != nil {
			c.event(f, b, e)
		}
		f.Advance(c.wait)
		f.pollBlocks(t)
		shardtest.Equal(t, "blocks with a dead letter missing "+c.name, len(f.blocks.byGroup), c.wantBlocked)
	}
}

// fillWindow fills the prefetch window of e's queue with messages that are not spilled, and adds one behind it.
func (f *fixture) fillWindow(b *shardtest.Broker, e *broker.Entry) {
	for range f.Queues.Of(e).FifoPrefetch() {
		f.NewEntry(b.Store, "q", 1, "next")
	}
	b.Held.Ready = 1
}

// pollBlocks searches the remote brokers and then the DLQ service, which has no dead letters.
func (f *fixture) pollBlocks(t *testing.T) {
	t.Helper()
	for range 2 {
		f.Advance(wire.LoadInterval)
		f.blocks.Tick()
		f.RunPosted()
		f.blocks.HandleReply(f.blocks.requestID, jsonMsg(t, wire.DLQExistsReply{Exists: []bool{false}}))
	}
}
