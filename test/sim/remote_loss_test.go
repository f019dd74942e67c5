//go:build sim

package sim

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// payloadLog records the first word of each payload that a handler receives.
type payloadLog struct {
	mu  sync.Mutex
	all []string
}

func (f *fixture) workAndLog(opts ...client.WorkOption) *payloadLog {
	f.Helper()
	l := new(payloadLog)
	harness.Work(f, f.producer, "e", "r", func(_ context.Context, d *client.Delivery) error {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.all = append(l.all, strings.Fields(string(d.Data))[0])
		return nil
	}, opts...)
	return l
}

// with returns the payloads that start with prefix.
func (l *payloadLog) with(prefix string) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(l.all), func(payload string) bool { return !strings.HasPrefix(payload, prefix) })
}

func numbered(prefix string, from, to int) (all []string) {
	for n := from; n < to; n++ {
		all = append(all, fmt.Sprintf("%s%03d", prefix, n))
	}
	return all
}

// publishAll publishes each payload in the group of its first letter.
func (f *fixture) publishAll(payloads ...string) {
	f.Helper()
	for _, payload := range payloads {
		harness.Publish(f, f.producer, client.Queue("e", "r"), payload, client.MessageGroup(payload[:1]))
	}
}

func (f *fixture) wantBalanced() {
	f.Helper()
	if r, err := admin.Reconcile(f.Context(), f.admin); err != nil || len(r.Gaps) > 0 {
		f.Errorf("got the gaps %+v (error %v), want none", r.Gaps, err)
	}
}

// retireByForce removes the remote broker although it has messages.
func (f *fixture) retireByForce() {
	f.Helper()
	_, err := mesh.Call(f.Context(), f.admin, wire.OpConfigEdit, wire.ConfigEdit{Change: []byte(`{"brokers": {"remote": {"state": "draining"}}, "routes": []}`)})
	f.must(err)
	time.Sleep(5 * time.Second)
	_, err = mesh.Call(f.Context(), f.admin, wire.OpConfigEdit, wire.ConfigEdit{Change: []byte(`{"brokers": {"remote": {"state": "retired"}}}`), Abandon: []string{"remote"}})
	f.must(err)
}

func TestLostMessages_AreWrittenAgain(t *testing.T) {
	for _, name := range variants("during a crash", "while running", "migration to builtin", "forced retirement") {
		t.Run(name, func(t *testing.T) {
			withRemoteQueue(t, func(f *fixture) {
				payloads := numbered("a", 0, 10)
				f.startJoined(payloads...)
				time.Sleep(time.Second) // until the confirmations are committed, a new owner would write the messages anyway
				restore := f.broker.Withdraw(fixtureQueue)
				switch name {
				case "during a crash":
					f.crashAndRestart()
				case "migration to builtin":
					f.routeAllTo(builtinBroker)
				case "forced retirement":
					restore()
					f.retireByForce()
				}
				time.Sleep(aftermath)
				f.crashAndRestart()
				restore() // the late originals must have no effect
				harness.Work(f, f.producer, "e", "r", echoPayload)
				f.wantCounts(f.wantJoined(fmt.Sprint(payloads)), protocol.ExecutionCounts{Published: 11, Acknowledged: 11})
				f.wantBalanced()
			})
		})
	}
}

func TestLostMessages_KeepTheOrderOfTheirGroups(t *testing.T) {
	for _, name := range variants("crash", "no crash", "serial") {
		t.Run(name, func(t *testing.T) {
			withRemoteQueue(t, func(f *fixture) {
				const n = 300 // more than a prefetch window follows the gap
				f.publishAll(slices.Concat(numbered("a", 0, 3), numbered("b", 0, 3), numbered("c", 0, 3))...)
				time.Sleep(time.Second)
				f.broker.Withdraw(fixtureQueue)
				f.publishAll(slices.Concat(numbered("a", 3, n), numbered("b", 3, n), numbered("d", 0, 3))...)
				opts := []client.WorkOption{client.FIFO(), client.Concurrency(4)}
				switch name {
				case "crash":
					f.crashAndRestart()
				case "serial":
					opts = []client.WorkOption{client.FIFO(), client.Serial(true)}
				}
				got := f.workAndLog(opts...)
				f.publishAll(numbered("a", n, 2*n)...)
				f.wantCounts(f.wantOutcome(protocol.ExecutionSucceeded), protocol.ExecutionCounts{Published: 3*n + 6, Acknowledged: 3*n + 6})
				for group, count := range map[string]int{"a": 2 * n, "b": n, "c": 3, "d": 3} {
					if want := numbered(group, 0, count); !slices.Equal(got.with(group), want) {
						f.Errorf("got %v, want %v", got.with(group), want)
					}
				}
			})
		})
	}
}

func TestLostMessage_IsWrittenAgainInQueueThatIsNeverQuiet(t *testing.T) {
	withRemoteQueue(t, func(f *fixture) {
		f.publishAll("lost")
		time.Sleep(time.Second)
		f.broker.Withdraw(fixtureQueue)
		got := f.workAndLog()
		for n := range 200 {
			f.publishAll(strconv.Itoa(n))
			time.Sleep(300 * time.Millisecond)
		}
		if len(got.with("lost")) != 1 || len(got.with("")) != 201 {
			f.Errorf("got %v, want each of 201 messages once", got.with(""))
		}
	})
}

func TestLostMessage_IsWrittenAgainWithBackoff(t *testing.T) {
	withRemoteQueue(t, func(f *fixture) {
		f.publishAll("a")
		writes := 0
		for range 300 { // a policy that expires messages after a second
			time.Sleep(time.Second)
			writes += f.broker.Len(fixtureQueue)
			f.broker.Withdraw(fixtureQueue)
		}
		if want := 5; writes != want { // at 0 s, and after another 15, 30, 60 and 120 s
			f.Errorf("got %d writes in five minutes, want %d", writes, want)
		}
		got := f.workAndLog()
		time.Sleep(10 * time.Second)
		if len(got.with("")) != 1 {
			f.Errorf("got %v after a worker has started, want the message", got.with(""))
		}
	})
}

func TestLostMessages_StayPurged(t *testing.T) {
	withRemoteQueue(t, func(f *fixture) {
		f.publishAll(numbered("a", 0, 3)...)
		time.Sleep(time.Second)
		f.broker.Withdraw(fixtureQueue)
		f.publishAll(numbered("a", 3, 5)...)
		if got, err := mesh.Call(f.Context(), f.admin, wire.OpQueuePurge, wire.QueuePurgeRequest{Queue: fixtureQueue}); err != nil || got.Ready != 5 {
			f.Errorf("got %+v (error %v), want five purged messages", got, err)
		}
		f.crashAndRestart()
		got := f.workAndLog(client.FIFO())
		time.Sleep(aftermath)
		status := f.wantOutcome(protocol.ExecutionFailed)
		isCancelled := func(i protocol.FailedItem) bool { return i.Kind == protocol.FailureCancelled }
		if len(got.with("")) > 0 || status.Failed != 5 || len(slices.DeleteFunc(status.Failures, isCancelled)) > 0 {
			f.Errorf("got the deliveries %v and %+v, want none and five cancelled items", got.with(""), status)
		}
		f.wantBalanced()
	})
}

func TestPurgedRetry_IsNotWrittenAgainWithLostMessage(t *testing.T) {
	withRemoteQueue(t, func(f *fixture) {
		k := f.work(client.Backoff(time.Hour))
		k.next(f.publish(), 1) <- errScripted
		f.awaitQueue("the retry", func(q wire.QueueInfo) bool { return q.Delayed == 1 })
		_, err := admin.PurgeQueues(f.Context(), f.admin, wire.QueuePurgeRequest{Queue: fixtureQueue, Delayed: true})
		f.must(err)
		f.must(k.client.Close(f.Context()))
		lost := f.publish()
		time.Sleep(time.Second)
		f.broker.Withdraw(fixtureQueue)
		f.crashAndRestart()
		time.Sleep(aftermath)
		f.work().next(lost, 1) <- nil
		if got := f.wantOutcome(protocol.ExecutionFailed); got.Acknowledged != 1 || len(got.Failures) != 1 || got.Failures[0].Kind != protocol.FailureCancelled {
			f.Errorf("got %+v, want one acknowledged and one cancelled item", got)
		}
	})
}

func TestLostRetry_StaysPurged(t *testing.T) {
	withRemoteQueue(t, func(f *fixture) {
		k := f.work(client.Backoff(aftermath))
		k.next(f.publish(), 1) <- errScripted
		f.awaitQueue("the retry", func(q wire.QueueInfo) bool { return q.Delayed == 1 })
		f.broker.Withdraw(fixtureQueue)
		_, err := admin.PurgeQueues(f.Context(), f.admin, wire.QueuePurgeRequest{Queue: fixtureQueue, Delayed: true})
		f.must(err)
		time.Sleep(3 * aftermath)
		k.wantNone()
		harness.CheckLost(f, f.wantOutcome(protocol.ExecutionFailed), 1)
	})
}

func TestAcceptLoss_WritesOffNoKeptMessage(t *testing.T) {
	withRemoteQueue(t, func(f *fixture) {
		f.publishAll(numbered("a", 0, 3)...)
		time.Sleep(time.Second)
		f.broker.Withdraw(fixtureQueue)
		f.publishAll("b")
		for range 10 {
			_, err := admin.Reconcile(f.Context(), f.admin)
			f.must(err)
			time.Sleep(5 * time.Second)
		}
		_, err := admin.AcceptLoss(f.Context(), f.admin, wire.AcceptLossRequest{})
		f.must(err)
		f.workAndLog()
		time.Sleep(2 * aftermath)
		q := f.awaitQueue("the queue", func(wire.QueueInfo) bool { return true })
		if q.Counters[wire.CountAcknowledged] != 4 || q.Counters[wire.CountWrittenOff] != 0 {
			f.Errorf("got %v, want four acknowledged messages and none written off", q.Counters)
		}
	})
}

// The backlog is larger than the whole storage quota.
func TestLostMessages_FailIfMeshHadNoRoomForThem(t *testing.T) {
	withRemoteQueue(t, func(f *fixture) {
		const n = 50
		f.limits.StorageBytes = 1 << 20
		f.crashAndRestart()
		payloads := numbered("a", 0, n)
		for _, payload := range payloads {
			f.publishAll(payload + strings.Repeat(" ", 8<<10))
		}
		_, err := f.producer.CloseExecution(f.Context(), "e")
		f.must(err)
		time.Sleep(2 * time.Second)
		f.crash()
		f.broker.Withdraw(fixtureQueue)
		f.start()
		log := f.workAndLog(client.Concurrency(1))
		status := f.wantOutcome(protocol.ExecutionFailed)
		got := log.with("")
		harness.CheckLost(f, status, int64(n-len(got)))
		if len(got) == 0 || !slices.Equal(got, payloads[n-len(got):]) {
			f.Errorf("got %v, want the newest messages", got)
		}
		f.skipAllItems()
		if status = f.wantOutcome(protocol.ExecutionSucceeded); status.Skipped+status.Acknowledged != n {
			f.Errorf("got %+v, want %d skipped or acknowledged items", status, n)
		}
	})
}

func TestRefusedFollowUp_IsDeliveredFromMeshInOrder(t *testing.T) {
	withRemoteQueue(t, func(f *fixture) {
		f.broker.SetMaxBody(100)
		want := numbered("a", 0, 7)
		harness.Work(f, f.producer, "e", "split", func(_ context.Context, d *client.Delivery) error {
			for i, payload := range want {
				if err := d.Emit("r", []byte(payload+strings.Repeat(" ", 200*(i%3/2))), client.MessageGroup("a")); err != nil {
					return err
				}
			}
			return nil
		})
		harness.Publish(f, f.producer, client.Queue("e", "split"), "x")
		time.Sleep(aftermath)
		if _, err := f.producer.Publish(f.Context(), client.Queue("e", "other"), make([]byte, 200)); protocol.CodeOf(err) != protocol.CodePayloadTooLarge {
			f.Errorf("got %v for a client's publish, want PAYLOAD_TOO_LARGE", err)
		}
		got := f.workAndLog(client.FIFO())
		f.wantCounts(f.wantOutcome(protocol.ExecutionSucceeded), protocol.ExecutionCounts{Published: 8, Acknowledged: 8})
		if !slices.Equal(got.with(""), want) {
			f.Errorf("got %v, want %v", got.with(""), want)
		}
	})
}
