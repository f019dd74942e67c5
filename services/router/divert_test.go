//go:build integration

package router_test

import (
	"context"
	"strconv"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

const successorCount = 1500 // dead-lettering them takes several commits of smallFrames

func withDivertPolicy(s *wire.Subscription) {
	s.Type, s.OnDeadLetter = protocol.TypeFIFO, protocol.DeadLetterDivert
}

// publishInGroup publishes n messages in one group, sequentially.
func (f *fixture) publishInGroup(route string, n int) {
	f.Helper()
	for i := range n {
		m := &nats.Msg{
			Subject: clientwire.PublishQueueSubject("e1", route), Data: []byte(strconv.Itoa(i)),
			Header: nats.Header{protocol.HeaderGroup: {"g"}},
		}
		reply, err := f.nc.RequestMsgWithContext(f.timeoutContext(), m)
		f.must(err)
		if refused := protocol.ParseErrorBody(reply.Data); refused != nil {
			f.Fatal(refused)
		}
	}
}

// When a FIFO message is dead-lettered, the divert policy also dead-letters its successors in the
// group. This diversion takes several commits, and a crash can occur after any of them. If the
// first message was not dead-lettered yet, the shard's next owner redelivers it. Otherwise the next
// owner dead-letters all its successors and delivers none of them.
func TestDivert_ResumesAfterCrash(t *testing.T) {
	t.Parallel()
	f := newFixtureWithMaxPayload(t, smallFrames)
	f.startSink("retry")
	f.startSink("dlq")
	s := f.startRouter("a", withOneShard)
	f.publishInGroup("r", 1+successorCount)
	published := f.readLog()
	p := f.startWorker(queueOf("r"), withDivertPolicy)
	p.reply(p.next(), protocol.Rejected)
	f.await("all messages to be dead-lettered", func() bool {
		return f.queue("r").Counters[wire.CountDeadLettered] == 1+successorCount
	})
	f.must(s.Stop(context.Background()))
	frames := f.readLog()
	cutInside := 0
	for cut := len(published); cut <= len(frames); cut++ {
		inside, whole := checkDiversionResumes(t, frames[:cut])
		if inside {
			cutInside++
		}
		if whole {
			break
		}
	}
	if cutInside < 2 {
		t.Errorf("got %d cuts inside the diversion, want at least 2", cutInside)
	}
}

// checkDiversionResumes starts a router on a truncated log and checks that the diversion completes.
// It reports whether the log ended inside the diversion and whether it contained all of it.
func checkDiversionResumes(t *testing.T, frames []*jetstream.RawStreamMsg) (inside, whole bool) {
	t.Helper()
	f := newFixtureWithMaxPayload(t, smallFrames)
	// The frames may record transfers that the new, empty DLQ has never received. The first instance
	// of a stopped mesh refuses such logs, so the retry service starts before they are restored.
	f.startSink("retry")
	f.restoreLog(frames)
	f.startRouter("b", withOneShard)
	before := f.queue("r") // no DLQ service has started, so no dead letter has left the router yet
	decided := before.Counters[wire.CountDeadLettered] > 0
	p := f.startWorker(queueOf("r"), withDivertPolicy)
	f.startSink("dlq")
	if !decided {
		d := p.next()
		if string(d.Data) != "0" {
			t.Fatalf("%d frames: first delivery is %s, want 0", len(frames), d.Data)
		}
		p.reply(d, protocol.Rejected)
	}
	t.Logf("%d frames: ready %d, in handover %d, dead-lettered %d", len(frames), before.Ready, before.InHandover, before.Counters[wire.CountDeadLettered])
	q := f.awaitEmpty("r")
	if n := q.Counters[wire.CountDeadLettered]; n != 1+successorCount || len(p.deliveries) != 0 {
		t.Errorf("%d frames: %d of %d dead-lettered with %d deliveries, want all with none", len(frames), n, 1+successorCount, len(p.deliveries))
	}
	f.publishInGroup("r", 1)
	p.reply(p.next(), protocol.Acknowledged)
	return decided && before.Ready > 0, decided && before.Ready == 0
}
