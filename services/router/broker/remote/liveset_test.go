package remote

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

func TestSettle_LostAcknowledgmentIsRepeatedWithoutDelivery(t *testing.T) {
	run(t, func(f *fixture) {
		f.addQueue("q")
		first := f.deliver(own(1))
		f.Settle(f.shard.entry, ledger.Acknowledged)
		f.lose(first)
		want(f, "acknowledgments of the redelivery", f.deliver(own(1)).acknowledged, 1)
		want(f, "acknowledged counter", f.ledger.counts[ledger.Acknowledged], 1)
		f.wantEvents("arrived")
		redriven := own(1)
		redriven.Meta.Generation = 1
		f.deliver(redriven)
		f.wantEvents("arrived")
	})
}

func TestSettleSync_WaitsForLateConfirmation(t *testing.T) {
	run(t, func(f *fixture) {
		f.addQueue("q")
		session := f.deliver(own(1))
		f.SettleSync(f.shard.entry, ledger.Acknowledged)
		f.advance(time.Minute)
		f.wantEvents("arrived")
		session.confirm(true)
		f.advance(0)
		f.wantEvents("settled")
	})
}

func TestSettle_CountsExternalMessageAsSurplus(t *testing.T) {
	run(t, func(f *fixture) {
		f.addQueue("q")
		session := f.deliver(driver.Delivery{Message: &message.Message{}})
		f.Settle(f.shard.entry, ledger.Acknowledged)
		session.confirm(false)
		f.advance(0)
		want(f, "surplus", f.ledger.counts[ledger.Surplus], 1)
		want(f, "superseded", f.ledger.counts[ledger.Superseded], 1)
	})
}

func TestArrive_DuplicateEndsWithItsOriginal(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		end                    func(f *fixture, session *fakeSession)
		acknowledged, requeued int
	}{
		"settled":  {func(f *fixture, _ *fakeSession) { f.Settle(f.shard.entry, ledger.Acknowledged) }, 3, 0},
		"requeued": {func(f *fixture, _ *fakeSession) { f.Requeue(f.shard.entry) }, 0, 3},
		"lost":     {(*fixture).lose, 0, 0},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				f.addQueue("q")
				session := f.deliver(own(1), own(1), own(1))
				want(f, "acknowledgments before the outcome", session.acknowledged, 0)
				want(f, "live", f.LiveCount("q"), 1)
				f.wantEvents("arrived")
				c.end(f, session)
				want(f, "acknowledged and requeued", [2]int{session.acknowledged, session.requeued}, [2]int{c.acknowledged, c.requeued})
				want(f, "messages with duplicates", len(f.RemoteStore.(*queueStore).duplicates), 0)
			})
		})
	}
}

func TestSessionLost_RequeuesRedeliveryThatArrivedFirst(t *testing.T) {
	run(t, func(f *fixture) {
		f.addQueue("q")
		first, second := f.deliver(own(1)), f.deliver(own(1))
		f.lose(first)
		want(f, "acknowledged and requeued", [2]int{second.acknowledged, second.requeued}, [2]int{0, 1})
	})
}

func TestArrive_RedeliveryInOpenSessionGetsOutcome(t *testing.T) {
	run(t, func(f *fixture) {
		f.addQueue("q")
		d := own(1)
		d.BrokerID = "7"
		first, second := f.start(d), f.deliver(d)
		f.wantEvents("arrived")
		want(f, "acknowledgments before the outcome", second.acknowledged, 0)
		f.Settle(f.shard.inFlight, ledger.Acknowledged)
		want(f, "acknowledgments of both deliveries", [2]int{first.acknowledged, second.acknowledged}, [2]int{0, 1})
	})
}

func TestArrive_DelaysMessageThatIsNotDue(t *testing.T) {
	run(t, func(f *fixture) {
		f.addQueue("q")
		d := own(1)
		d.Meta.Due = time.Now().Add(time.Hour).UnixNano()
		f.wantCopies(f.deliver(d), 1, 0)
		f.wantEvents()
	})
}

func TestArrive_RequeuesWhilePaused(t *testing.T) {
	run(t, func(f *fixture) {
		q := f.addQueue("q")
		f.Pause("q", func(quiet bool) { f.shard.record(fmt.Sprint("quiet ", quiet)) })
		f.advance(0)
		want(f, "window", q.window, 0)
		want(f, "requeued", f.deliver(own(1)).requeued, 1)
		f.wantEvents("quiet true")
	})
}

func TestSessionLost_DropsOnlyItsPrefetchedDeliveries(t *testing.T) {
	run(t, func(f *fixture) {
		f.addQueue("q")
		f.deliver(own(1))
		session := f.deliver(own(2))
		f.lose(session)
		f.Settle(f.shard.entry, ledger.Acknowledged)
		f.conn.queues["q"].sink.Arrived(session, []driver.Delivery{own(3)})
		f.advance(0)
		f.wantEvents("arrived", "arrived", "lost")
		want(f, "acknowledgments in the lost session", session.acknowledged, 0)
		want(f, "live", f.LiveCount("q"), 1)
	})
}

// start delivers a batch and marks its last message as in flight.
func (f *fixture) start(batch ...driver.Delivery) *fakeSession {
	session := f.deliver(batch...)
	f.shard.inFlight = f.shard.entry
	return session
}

func TestSessionLost_AppliesOutcomeToRedelivery(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		end    func(f *fixture, e *broker.Entry)
		copies int
	}{
		"acknowledged": {end: func(f *fixture, e *broker.Entry) { f.Settle(e, ledger.Acknowledged) }},
		"in order":     {end: func(f *fixture, e *broker.Entry) { f.SettleSync(e, ledger.Acknowledged) }},
		"retried":      {end: func(f *fixture, e *broker.Entry) { f.Retry(e, message.Meta{Attempt: 2}) }, copies: 1},
		"dead":         {end: func(f *fixture, e *broker.Entry) { f.DeadLetter(e, message.Meta{Attempt: 1}) }, copies: 1},
	} {
		// The steps are a redelivery, a loss of the latest session, and the end of the handler.
		for _, steps := range []string{"LER", "LRE", "LRLER", "LRLRLRE"} {
			for _, inExecution := range []bool{false, true} {
				t.Run(fmt.Sprint(name, " ", steps, " ", inExecution), func(t *testing.T) {
					run(t, func(f *fixture) {
						f.addQueue("q")
						session := f.start(own(1))
						f.RemoteStore.(*queueStore).queues["q"].inExecution = inExecution
						f.wantEvents("arrived")
						for _, step := range steps {
							want(f, "acknowledgments in an open session before the last step", !session.closed && session.acknowledged > 0, false)
							switch step {
							case 'L':
								f.lose(session)
							case 'R':
								session = f.deliver(own(1))
							case 'E':
								c.end(f, f.shard.inFlight)
								f.advance(0)
							}
						}
						want(f, "copies", len(f.conn.written), c.copies)
						for i := range c.copies {
							f.finish(i, nil)
						}
						want(f, "delivered again", slices.Contains(f.shard.events, "arrived"), false)
						want(f, "acknowledgments", session.acknowledged, 1)
						want(f, "superseded", f.ledger.counts[ledger.Superseded], 0)
						want(f, "live", f.LiveCount("q"), 0)
					})
				})
			}
		}
	}
}

func TestSessionLost_RedeliversPrefetchedBehindRunning(t *testing.T) {
	run(t, func(f *fixture) {
		f.addQueue("q")
		f.lose(f.start(own(1), own(2)))
		f.wantEvents("arrived", "arrived", "lost")
		f.deliver(own(1), own(2))
		f.wantEvents("arrived")
		want(f, "live", f.LiveCount("q"), 2)
	})
}

func TestSessionLost_AcknowledgesLateRedelivery(t *testing.T) {
	run(t, func(f *fixture) {
		f.addQueue("q")
		f.lose(f.start(own(1)))
		f.Settle(f.shard.inFlight, ledger.Acknowledged)
		for id := range byte(2) { // other traffic expires the recently settled messages
			f.advance(settledTTL)
			f.deliver(own(2 + id))
			f.Settle(f.shard.entry, ledger.Acknowledged)
		}
		f.wantEvents("arrived", "arrived", "arrived")
		want(f, "acknowledgments of the redelivery", f.deliver(own(1)).acknowledged, 1)
		want(f, "acknowledgments after a lost one", f.deliver(own(1)).acknowledged, 1)
		f.wantEvents()
	})
}

func TestSessionLost_RedeliveryHasAttemptOfFailureInPlace(t *testing.T) {
	run(t, func(f *fixture) {
		f.addQueue("q")
		f.lose(f.start(own(1)))
		f.Return(f.shard.inFlight, message.Meta{Attempt: 2})
		f.advance(0)
		f.deliver(own(1))
		f.wantEvents("arrived", "lost", "arrived")
		want(f, "attempt", f.shard.entry.Attempt, 2)
	})
}

func TestSessionLost_DropsExternalMessage(t *testing.T) {
	run(t, func(f *fixture) {
		f.addQueue("q")
		f.lose(f.start(driver.Delivery{Message: &message.Message{}}))
		f.wantEvents("arrived", "lost")
	})
}

func TestSessionLost_DropsMessageOfDeletedQueue(t *testing.T) {
	run(t, func(f *fixture) {
		f.addQueue("q")
		session := f.start(own(1))
		f.DeleteQueue("q")
		f.lose(session)
		f.wantEvents("arrived", "lost")
	})
}

func TestReturn_AttemptSurvivesFailover(t *testing.T) {
	run(t, func(f *fixture) {
		f.addQueue("q")
		f.deliver(own(1))
		f.Return(f.shard.entry, message.Meta{Attempt: 3})
		f.wantEvents("arrived")
		f.advance(0)
		f.wantEvents("returned")
		f.failOver()
		f.addQueue("q")
		f.deliver(own(1))
		want(f, "attempt", f.shard.entry.Attempt, 3)
		f.Settle(f.shard.entry, ledger.Acknowledged)
		want(f, "metadata entries, including the queue's", len(f.ledger.metadata), 1)
	})
}

func TestArrive_IgnoresRetryStateOfEarlierGeneration(t *testing.T) {
	run(t, func(f *fixture) {
		f.addQueue("q")
		f.deliver(own(1))
		f.Return(f.shard.entry, message.Meta{Attempt: 3})
		f.advance(0)
		f.failOver()
		f.addQueue("q")
		redriven := own(1)
		redriven.Meta.Generation = 1
		f.deliver(redriven)
		want(f, "attempt", f.shard.entry.Attempt, 1)
		f.Settle(f.shard.entry, ledger.Acknowledged)
		want(f, "metadata entries, including the queue's", len(f.ledger.metadata), 1)
	})
}

func TestSettle_WaitsForCommitInExecution(t *testing.T) {
	run(t, func(f *fixture) {
		f.addQueue("q")
		session := f.deliver(own(1))
		f.RemoteStore.(*queueStore).queues["q"].inExecution = true
		f.Settle(f.shard.entry, ledger.Acknowledged)
		want(f, "acknowledgments before the commit", session.acknowledged, 0)
		f.ledger.commit()
		want(f, "acknowledgments after the commit", session.acknowledged, 1)
	})
}

func TestArrival_OfEndedItemIsSettledWithoutDelivery(t *testing.T) {
	run(t, func(f *fixture) {
		f.addQueue("q")
		f.RemoteStore.(*queueStore).queues["q"].inExecution, f.shard.items.hasEnded, f.ledger.stalled = true, true, true
		session := f.deliver(own(1))
		want(f, "live messages", f.LiveCount("q"), 0)
		want(f, "acknowledgments before the commit", session.acknowledged, 0)
		f.ledger.stalled = false
		f.ledger.commit()
		want(f, "acknowledgments after the commit", session.acknowledged, 1)
	})
}
