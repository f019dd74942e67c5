//go:build integration

package router_test

import (
	"encoding/json"
	"slices"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// publishScheduled publishes a message that is due after one millisecond.
func (f *fixture) publishScheduled(route string) (ack protocol.PublishAck) {
	f.Helper()
	reply, err := f.nc.RequestMsgWithContext(f.timeoutContext(), &nats.Msg{
		Subject: clientwire.PublishQueueSubject(splitRoute(route)), Header: nats.Header{protocol.HeaderDelayMs: {"1"}},
	})
	f.must(err)
	f.must(json.Unmarshal(reply.Data, &ack))
	return ack
}

// awaitScheduled waits until the retry service has received a message of route, and returns the queues of all messages
// that it has received.
func (f *fixture) awaitScheduled(route string) (queues []string) {
	f.Helper()
	f.await("the handover to the retry service", func() bool {
		return slices.ContainsFunc(f.receivedBy("retry"), func(m message.Meta) bool { return m.Queue == queueOf(route) })
	})
	for _, m := range f.receivedBy("retry") {
		queues = append(queues, m.Queue)
	}
	return queues
}

func TestSchedule_DueMessageDoesNotOvertakeAfterCrash(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", withOneShard)
	published := f.publishScheduled("before").Seq
	frames := f.readLog()[:published] // without the handover

	f = newFixture(t)
	f.restoreLog(frames)
	f.startRouter("b", withOneShard)
	f.publishScheduled("after")
	if got, want := f.awaitScheduled("after"), []string{queueOf("before"), queueOf("after")}; !slices.Equal(got, want) {
		t.Errorf("the retry service received messages of %v, want %v", got, want)
	}
}

func TestSchedule_RunningMessageStaysInShardAfterCrash(t *testing.T) {
	t.Parallel()
	f := newFixtureWithoutSinks(t) // the shard delays the message itself
	f.startRouter("a", withOneShard)
	worker := f.startWorker(queueOf("before"), nil)
	f.publishScheduled("before")
	running := worker.next()
	frames := f.readLog()
	worker.reply(running, protocol.Acknowledged)

	f = newFixture(t)
	f.restoreLog(frames)
	f.startRouter("b", withOneShard)
	f.publishScheduled("after")
	if got, want := f.awaitScheduled("after"), []string{queueOf("after")}; !slices.Equal(got, want) {
		t.Errorf("the retry service received messages of %v, want %v", got, want)
	}
}
