package remote

import (
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

var errFull = driverutil.Identity{}.FullError("is full")

// tryPublish publishes a message whose body is the name of its queue.
func (f *fixture) tryPublish(queue string) error {
	defer f.advance(0)
	return f.Publish(broker.Publish{Queue: queue, Message: &message.Message{Body: []byte(queue)}})
}

// allowTransfers makes the shard store every refused copy at once.
func (f *fixture) allowTransfers() {
	f.shard.transfer = func(e *broker.Entry) bool {
		return f.Transfer(e, func(persisted func()) bool { return f.shard.Post(persisted) })
	}
}

func TestBackpressure_ProbesOnlyTheFullQueue(t *testing.T) {
	run(t, func(f *fixture) {
		want(f, "first publish", f.tryPublish("q"), nil)
		f.finish(0, errFull)
		f.wantEvents(unavailable)
		want(f, "publish before the probe", f.tryPublish("q"), errFull)
		want(f, "publish to another queue", f.tryPublish("o"), nil)
		want(f, "warnings", strings.Join(f.broker.Health().Warnings, "|"), protocol.AsError(errFull).Message)
		f.advance(minProbeInterval)
		want(f, "probe", f.tryPublish("q"), nil)
		want(f, "publish during the probe", f.tryPublish("q"), errFull)
		f.finish(2, nil)
		want(f, "publish after the probe", f.tryPublish("q"), nil)
		f.wantWritten("qoqq")
		want(f, "warnings", len(f.broker.Health().Warnings), 0)
	})
}

func TestBackpressure_StillDeduplicates(t *testing.T) {
	run(t, func(f *fixture) {
		f.publishOnce(1)
		f.finish(0, nil)
		want(f, "publish", f.tryPublish("q"), nil)
		f.finish(1, errFull)
		f.publishOnce(2)
		f.wantEvents("stored", unavailable, "stored")
	})
}

func TestBackpressure_PartlyStoredPublishKeepsItsID(t *testing.T) {
	run(t, func(f *fixture) {
		f.publishOnce(1)
		f.finish(0, driverutil.PartlyStored(errFull))
		f.wantEvents(timedOut)
		want(f, "code of another publish", protocol.CodeOf(f.tryPublish("q")), protocol.CodeUnavailable)
		f.publishOnce(2)
		f.wantWritten("12")
		want(f, "ID of the repeated publish", f.conn.written[1].Message.ID, protocol.MessageID{1})
	})
}

// logBuffer is a log that a test can read while timers write to it.
type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *logBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

func TestBackpressure_LogsStartAndEndOnce(t *testing.T) {
	t.Parallel()
	for name, last := range map[string]error{"Recovered": nil, "Unused": errFull} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				var log logBuffer
				f.broker.log = slog.New(slog.NewTextHandler(&log, nil))
				for i, result := range []error{errFull, errFull, nil, errFull, nil, errFull, last} {
					want(f, "publish", f.tryPublish("q"), nil)
					f.finish(i, result)
					f.advance(2 * maxProbeInterval)
				}
				want(f, "ends logged early", strings.Count(log.String(), "has stopped refusing"), 0)
				f.advance(recoveryPeriod)
				if last != nil {
					f.advance(refusalTTL)
				}
				want(f, "starts logged", strings.Count(log.String(), "is refusing"), 1)
				want(f, "ends logged", strings.Count(log.String(), "has stopped refusing"), 1)
				want(f, "warnings", len(f.broker.Health().Warnings), 0)
			})
		})
	}
}

func TestCopy_MovesToMeshWhenRefused(t *testing.T) {
	forEachCopy(t, own(1), func(f *fixture, session *fakeSession) {
		f.allowTransfers()
		f.finish(0, errFull)
		f.advance(copyRetryDelay)
		f.wantCopies(session, 1, 1)
		f.wantEvents("started", "done")
	})
}

func TestCopy_WaitsForSpaceIfMeshCannotStoreIt(t *testing.T) {
	forEachCopy(t, own(1), func(f *fixture, session *fakeSession) {
		f.shard.transfer = func(*broker.Entry) bool { return false }
		f.finish(0, errFull)
		f.wantCopies(session, 1, 0)
		f.advance(copyRetryDelay)
		f.finish(1, nil)
		f.wantCopies(session, 2, 1)
	})
}

func TestCopy_RefusedAfterConnectionLossIsResent(t *testing.T) {
	forEachCopy(t, own(1), func(f *fixture, session *fakeSession) {
		f.lose(session)
		f.finish(0, errFull)
		f.advance(time.Second)
		f.wantCopies(f.deliver(own(1)), 2, 0)
		f.wantEvents("lost", "leaving")
	})
}

func TestCopy_IsNotWrittenToFullBroker(t *testing.T) {
	run(t, func(f *fixture) {
		f.addQueue("q")
		f.allowTransfers()
		f.conn.err = errFull
		session := f.deliver(own(1))
		want(f, "dead letter accepted", f.DeadLetter(f.shard.entry, message.Meta{}), true)
		f.advance(0)
		f.wantCopies(session, 0, 1)
	})
}
