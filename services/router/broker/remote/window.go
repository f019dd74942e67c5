package remote

import (
	"time"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/remote/prefetch"
)

// prefetchBudget is shared by all brokers and shards, because it protects the memory of the process.
var prefetchBudget = prefetch.NewBudget(128 << 20)

// surplusTimeout is how long extra messages stay in the router after their window has closed. It is half of the
// shortest consumer timeout that RabbitMQ supports.
const surplusTimeout = 30 * time.Second

// hasFixedWindow reports whether the queue's window must equal its demand. A change of the window can reorder the
// messages of a FIFO queue.
func (p *queueState) hasFixedWindow() bool {
	return p.demand.Window == 0 || p.demand.FIFO || p.isStopping || p.deleted
}

// window returns the number of unsettled messages that the broker may send.
func (p *queueState) window() int {
	switch {
	case p.isStopping:
		return 0
	case p.hasFixedWindow():
		return p.demand.Window
	}
	return p.demand.Window + p.prefetch.Extra() + min(p.stuck.overdue+len(p.stuck.kept), maxExtraPrefetch)
}

// applyPrefetch passes the queue's window to its consumer.
func (p *queueState) applyPrefetch() {
	if p.hasFixedWindow() {
		p.prefetch.Reset()
	}
	if p.consumer != nil && !p.deleted {
		p.consumer.SetPrefetch(p.window(), p.consumerSpec, driver.QueueSpec{FIFO: p.demand.FIFO, MaxPriority: p.demand.MaxPriority})
	}
}

// recordProgress counts a settlement, and widens the queue's window if its messages are settled quickly.
func (s *liveSet) recordProgress(p *queueState) {
	if p.hasFixedWindow() || s.ctx.Err() != nil || !p.prefetch.Settle(p.demand.Window, time.Now()) {
		return
	}
	p.applyPrefetch()
	if !p.isWindowWatched {
		s.watchWindow(p)
	}
}

// watchWindow checks the queue's progress periodically, for as long as it has extra messages.
func (s *liveSet) watchWindow(p *queueState) {
	p.isWindowWatched = p.prefetch.HasReservation()
	if !p.isWindowWatched {
		return
	}
	s.after(prefetch.Period, func() {
		if p.prefetch.Tick(p.live - p.demand.Window) {
			p.applyPrefetch()
			s.after(surplusTimeout, func() { s.requeueSurplus(p) })
		}
		s.watchWindow(p)
	})
}

// requeueSurplus returns the newest waiting messages beyond the queue's window, if the broker has a consumer timeout.
func (s *liveSet) requeueSurplus(p *queueState) {
	if p.hasFixedWindow() || !s.owner.info.HasConsumerTimeout {
		return
	}
	entries := s.EntriesOf(p.queue)
	for _, e := range entries[min(len(entries), p.window()):] {
		if v := s.byKey[e.Key]; !v.leaving && !v.hasRetryState && !s.shard.IsInFlight(e) {
			s.Requeue(e)
			s.shard.Lost(e)
		}
	}
}
