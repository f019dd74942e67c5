package router

import "github.com/waybill-mq/waybill/services/router/broker"

// scheduler hands scheduled messages over to the retry service, which holds them until they are due
// without consuming an attempt. Until that service has started once, its shards are unknown and the
// messages wait in the router's shard.
type scheduler struct {
	targetsKnown bool // the retry service's shards are known
}

// deferUntilDue hands e over to the retry service or pauses it in the shard.
func (sh *shard) deferUntilDue(e *broker.Entry) {
	if isScheduled(e) && !sh.mustDelayInPlace(e) && sh.handOverScheduled(e) {
		return
	}
	if sh.mustDelayInPlace(e) {
		sh.queueOf(e).markOutstanding(e)
	}
	sh.pause(e)
}

// isScheduled reports whether e has had no unsuccessful delivery, so that its delay is a schedule
// and not a retry backoff.
func isScheduled(e *broker.Entry) bool {
	return e.FirstFailure == 0 && e.Incomplete == 0 && e.WorkerLost == 0
}

// wouldOvertake reports whether e is a scheduled builtin FIFO entry. Such an entry must go through
// the retry service even if it is already due, or it would overtake earlier entries of its group
// that are there.
func (sh *shard) wouldOvertake(e *broker.Entry) bool {
	return e.Due > 0 && isScheduled(e) && !isRemote(e) && sh.queueOf(e).groups != nil
}

// handOverScheduled stages the delay of a scheduled entry outside the shard. It returns false if
// that fails or the retry service's shards are unknown.
func (sh *shard) handOverScheduled(e *broker.Entry) bool {
	store := sh.storeOf(e)
	if !isRemote(e) && !sh.env.handoverTargets.Known() || !sh.delayEntry(e, store.Meta(e)) {
		return false
	}
	e.OwnerState = stateSettled
	return true
}

// tick hands over the locally paused scheduled entries once the retry service's shards are known.
func (s *scheduler) tick(sh *shard) {
	if s.targetsKnown || !sh.env.handoverTargets.Known() {
		return
	}
	s.targetsKnown = true
	var held []*broker.Entry
	for _, e := range sh.paused.entries {
		if isScheduled(e) {
			held = append(held, e)
		}
	}
	for _, e := range held {
		if sh.handOverScheduled(e) {
			sh.paused.remove(e)
		}
	}
}
