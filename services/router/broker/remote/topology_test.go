package remote

import (
	"strconv"
	"testing"
	"time"
	"uuid"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

func TestUnbind_HoldsPublishesAndResumesAfterFailover(t *testing.T) {
	run(t, func(f *fixture) {
		q := f.addQueue("q")
		f.addQueue("other")
		q.err = driver.ErrUnconfirmed
		f.Unbind("q", "t")
		f.publish("1", "other")
		f.wantWritten("")
		f.advance(0)
		f.wantWritten("1")
		want(f, "topic after a failed unbind", q.topic, "t")
		q.err = nil
		f.failOver()
		f.advance(0)
		want(f, "topic after the failover", q.topic, "")
	})
}

func TestUnbind_RetryDoesNotHoldPublishes(t *testing.T) {
	run(t, func(f *fixture) {
		q := f.addQueue("q")
		f.addQueue("other")
		q.err, q.removeTime = driver.ErrUnconfirmed, time.Second
		f.Unbind("q", "t")
		f.advance(q.removeTime)
		q.err = nil
		f.advance(unbindRetryDelay)
		f.publish("1", "other")
		f.advance(0)
		f.wantWritten("1")
		f.advance(q.removeTime)
		want(f, "topic after the retry", q.topic, "")
	}, func(info *driver.Info) { info.SetupConcurrency = 2 })
}

func TestDeleteQueue_RetriesAndResumesAfterFailover(t *testing.T) {
	run(t, func(f *fixture) {
		q := f.addQueue("q")
		q.err = driver.ErrUnconfirmed
		f.DeleteQueue("q")
		f.advance(0)
		f.failOver()
		f.advance(0)
		want(f, "HasQueue", f.HasQueue("q"), false)
		want(f, "metadata entries while the queue exists", len(f.ledger.metadata), 1)
		q.err = nil
		f.advance(minRemoveBackoff)
		want(f, "queue exists", q.exists, false)
		want(f, "metadata entries", len(f.ledger.metadata), 0)
	})
}

func TestDeleteQueue_DeletesRetryStates(t *testing.T) {
	run(t, func(f *fixture) {
		f.addQueue("q")
		for range 2*maxStateDeletions + 1 {
			f.ledger.metadata[broker.RetryStateKey("fake", uuid.NewV4().String()+"\nq")] = []byte(`{"attempt":2}`)
		}
		f.advance(0)
		f.failOver()
		f.addQueue("q")
		f.deliver(own(1))
		f.DeleteQueue("q")
		f.advance(0)
		f.Return(f.shard.entry, message.Meta{Attempt: 2})
		f.advance(0)
		f.wantEvents("arrived", "returned")
		want(f, "metadata entries", len(f.ledger.metadata), 0)
	})
}

func TestDemand_ChangesSpecUnlessQueuesAreImmutable(t *testing.T) {
	t.Parallel()
	for immutable, wantPriority := range map[bool]uint8{false: 9, true: 5} {
		t.Run(strconv.FormatBool(immutable), func(t *testing.T) {
			run(t, func(f *fixture) {
				f.Demand("q", broker.Demand{Window: 1, MaxPriority: 5})
				f.failOver()
				f.Demand("q", broker.Demand{Window: 1, MaxPriority: 9})
				want(f, "spec", f.conn.queues["q"].spec, driver.QueueSpec{Known: true, MaxPriority: wantPriority})
			}, func(i *driver.Info) { i.ImmutableQueues = immutable })
		})
	}
}

func TestDeleteQueue_StopsRetryingWhenQueueIsReused(t *testing.T) {
	run(t, func(f *fixture) {
		q := f.addQueue("q")
		q.err = driver.ErrUnconfirmed
		f.DeleteQueue("q")
		f.advance(0)
		q.err = nil
		f.addQueue("q")
		f.advance(minRemoveBackoff)
		want(f, "queue exists", q.exists, true)
		want(f, "metadata entries", len(f.ledger.metadata), 1)
	})
}

func TestDeleteQueue_DelaysConsumerOfReusedName(t *testing.T) {
	run(t, func(f *fixture) {
		q := f.addQueue("q")
		q.removeTime, q.sink = time.Second, nil
		f.DeleteQueue("q")
		f.Demand("q", broker.Demand{Window: 7})
		f.advance(0)
		want(f, "consuming during the removal", q.sink != nil, false)
		f.advance(time.Second)
		want(f, "consuming after the removal", q.sink != nil, true)
		want(f, "window", q.window, 7)
	})
}
