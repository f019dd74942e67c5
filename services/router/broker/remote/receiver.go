package remote

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// receiver runs the consumers of a shard's queues and passes their deliveries to the shard.
type receiver struct {
	*shardEnv

	topology *topology
	live     *liveSet
	copier   *copier
}

// Demand sets the queue's prefetch window and starts consuming if necessary.
func (s *receiver) Demand(queue string, d broker.Demand) {
	p := s.topology.queues[queue]
	if p == nil && d == (broker.Demand{}) {
		return // nothing to record for an unused queue
	}
	p, err := s.topology.useQueue(queue)
	if err != nil {
		s.log.Error("queue is not valid on this broker", "queue", queue, "error", err)
		return
	}
	p.demand = d
	for i := 0; i < len(p.parked) && d.Window == 0; i++ {
		p.parked[i].isLate = true
	}
	if p.consumer == nil {
		if d.Window == 0 {
			return
		}
		if p.inExecution && !p.persisted { // after a crash, nothing would delete the queue that the consumer has created
			s.topology.metadata.after(func() { s.repeatDemand(p) })
			return
		}
		if p.followsRemoval {
			s.consumeAfterRemoval(p)
			return
		}
		p.consumer, p.trimmed = s.conn.Consume(s.ctx, p.handle, sink{s, p}), notTrimmed
		p.consumer.SetTopic(p.topic)
	}
	p.consumerSpec = s.topology.resolveSpec(p)
	p.applyPrefetch()
}

// consumeAfterRemoval starts a queue's consumer once the earlier queue of the same name is deleted. The
// consumer would otherwise receive the messages of the deleted queue.
func (s *receiver) consumeAfterRemoval(p *queueState) {
	trimmed := p.trimmed
	s.setup.Do(p.queue, func(context.Context) {
		s.post(func() {
			p.followsRemoval = p.trimmed > trimmed // a later Trim may be running
			s.repeatDemand(p)
		})
	})
}

// repeatDemand applies the demand of a queue whose consumer had to wait, unless the queue was deleted meanwhile.
func (s *receiver) repeatDemand(p *queueState) {
	if s.topology.queues[p.queue] == p {
		s.Demand(p.queue, p.demand)
	}
}

// pauseTimeout limits the wait for a consumer to become idle.
const pauseTimeout = 5 * time.Second

// Pause stops consuming the queue and calls done on the shard's goroutine once deliveries have
// stopped. quiet is true if no message arrived or was requeued in the meantime.
func (s *receiver) Pause(queue string, done func(quiet bool)) {
	p := s.topology.queues[queue]
	if p == nil || p.consumer == nil {
		s.post(func() { done(true) })
		return
	}
	s.Demand(queue, broker.Demand{FIFO: p.demand.FIFO, MaxPriority: p.demand.MaxPriority})
	received, consumer, wasParking := p.arrivals, p.consumer, len(p.parked) > 0
	s.owner.running.Go(func() {
		ctx, cancel := context.WithTimeout(s.ctx, pauseTimeout)
		defer cancel()
		quiet := consumer.WaitIdle(ctx)
		s.post(func() { done(quiet && p.arrivals == received && !wasParking) })
	})
}

// requeue returns a delivery to its queue. A stopped FIFO queue cannot resume until its consumer is idle, because the
// deliveries that are on the wire would overtake this one.
func (s *shardEnv) requeue(p *queueState, session driver.Session, tag string) {
	session.Requeue(tag)
	consumer := p.consumer
	if consumer == nil || !p.demand.FIFO || p.demand.Window > 0 || p.isStopping {
		return
	}
	p.isStopping = true
	s.owner.running.Go(func() {
		consumer.WaitIdle(s.ctx)
		s.post(func() {
			p.isStopping = false
			p.applyPrefetch()
		})
	})
}

// sink receives the deliveries of one queue.
type sink struct {
	s *receiver
	p *queueState
}

// Arrived processes a batch of deliveries on the shard's goroutine. It requeues them if the queue
// is paused.
func (k sink) Arrived(session driver.Session, batch []driver.Delivery) {
	k.s.post(func() {
		if session.Closed() {
			return // the broker will redeliver these messages
		}
		k.p.arrivals += len(batch)
		k.p.lastArrival = time.Now()
		k.p.parked = append(k.p.parked, arrival{session, batch, k.p.isStopped()})
		if len(k.p.parked) == 1 {
			k.s.admit(k.p)
		}
	})
}

// arrival is a batch of deliveries that the shard has not received yet.
type arrival struct {
	session    driver.Session
	deliveries []driver.Delivery
	isLate     bool // consumption has stopped since the broker sent them
}

// parkDelay is the pause before deliveries are offered to broker.Items.Prepare again.
const parkDelay = 2 * time.Millisecond

func (p *queueState) isStopped() bool { return p.demand.Window == 0 || p.isStopping }

// admit passes a queue's parked deliveries to the shard, in order. They stay parked only while the ledger commits a change
// of their items, such as a redrive.
func (s *receiver) admit(p *queueState) {
	if !s.prepareParked(p) {
		s.after(parkDelay, func() { s.admit(p) })
		return
	}
	parked := p.parked
	p.parked = nil
	for _, a := range parked {
		for i := range a.deliveries {
			if a.isLate || p.isStopped() {
				s.requeue(p, a.session, a.deliveries[i].Tag)
			} else {
				s.arrive(p, a.session, &a.deliveries[i])
			}
		}
	}
}

// prepareParked reports whether all parked deliveries can be admitted.
func (s *receiver) prepareParked(p *queueState) bool {
	p.parked = slices.DeleteFunc(p.parked, func(a arrival) bool { return a.session.Closed() })
	isReady := true
	for _, a := range p.parked {
		for i := 0; i < len(a.deliveries) && p.inExecution && !a.isLate; i++ {
			isReady = s.shard.Items().Prepare(p.queue, a.deliveries[i].Message, &a.deliveries[i].Meta) && isReady
		}
	}
	return isReady
}

// Lost records, on the shard's goroutine, that the broker has requeued the session's unsettled
// deliveries.
func (k sink) Lost(session driver.Session) { k.s.post(func() { k.s.live.onSessionLost(session) }) }

// arrive processes one delivery. A message that is already being tracked or was recently settled is
// a duplicate: either it was written to the broker twice or its acknowledgment was lost.
func (s *receiver) arrive(p *queueState, session driver.Session, d *driver.Delivery) {
	m, meta := d.Message, d.Meta
	meta.Queue = p.queue
	v := &liveMessage{message: m, meta: meta, queue: p, own: d.Own, batched: d.Batched, session: session, tag: d.Tag, brokerID: d.BrokerID, segment: ledger.Key(d.Segment), redelivered: d.Redelivered}
	v.copyID = driver.CopyID{Queue: meta.Queue, ID: m.ID, Published: m.PublishedAt, Generation: meta.Generation, Copy: d.Copy}
	if v.own && s.live.handleDuplicate(v) {
		return
	}
	s.owner.inTransit.remove(v.copyID)
	if p.inExecution && !s.shard.Items().Admit(p.queue, m, &v.meta) {
		s.live.sendAck(v, nil)
		return
	}
	if v.retryStateID = cmp.Or(d.Fingerprint, m.ID); v.retryStateID == m.ID || d.Redelivered { // identical messages share a fingerprint, so on a first delivery any saved state is another message's
		s.live.retryStates.loadRetryState(v)
	}
	v.entry = broker.Entry{
		Key: s.shard.NextKey(), ID: m.ID, Queue: &p.ledgerQueue, Size: m.Size(), Priority: m.Priority,
		Group: message.GroupHash(m.Group), Generation: meta.Generation,
	}
	v.entry.SetPublisher(m.Account())
	v.syncEntry()
	s.live.track(v)
	keepsPosition := v.hasRetryState || p.demand.FIFO && d.Copy >= broker.MinImportCopy
	if !keepsPosition && v.meta.Due > meshtime.Now().Add(time.Second).UnixNano() && s.copier.Retry(&v.entry, v.meta) {
		return // not yet due: the broker's clock is ahead or its maximum delay is too short
	}
	if !s.copier.resumeInterruptedCopy(v) {
		s.shard.Received(&v.entry, m)
	}
}
