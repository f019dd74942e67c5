package quota

import (
	"fmt"

	"github.com/waybill-mq/waybill/internal/wire"
)

// minRunShareDivisor leaves runs a part of a quota that other data has filled, so that they can finish within the reserve.
const minRunShareDivisor = 16

const (
	// RunLimit is the part of a share that a user's runs may fill. The rest is for jobs and topics.
	RunLimit = 7.0 / 8
	// maxLoan is the part of a share that runs can borrow from the reserve for follow-ups, beyond RunLimit.
	maxLoan = float64(IdleReserve-NoReserve) - minimumShareRoom
)

// RoomForRuns returns the part of the quotas that a user's runs can use while they hold the given amount, and the part that
// they could use in an empty mesh. Zero means unknown.
func (t *Tracker) RoomForRuns(share Share, held wire.Usage) (now, most wire.Usage) {
	user := share.usage()
	now.Memory, most.Memory = t.memory.roomForRuns(user.Memory, held.Memory)
	now.Storage, most.Storage = t.storage.roomForRuns(user.Storage, held.Storage)
	return now, most
}

func (b *budget) roomForRuns(user, held int64) (now, most int64) {
	limit, used := b.limit.Load(), b.used.Load()
	if limit == 0 {
		return 0, 0
	}
	if user == noUser {
		return max(limit-max(0, used-held), limit/minRunShareDivisor), limit
	}
	user = max(user, held)
	others := max(0, used-user)
	minimum := max(1, (int64(float64(IdleReserve)*float64(limit))-others)/(minimumShareDivisor+1))
	share := max((limit-others)/(userFactor+1)*userFactor, minimum)
	return max(share-(user-held), min(minimum, limit/minRunShareDivisor)), limit / (userFactor + 1) * userFactor
}

// fits reports whether a publish fits b, the budget of a resource. What the user's runs have borrowed does not count, or they
// could keep the room of jobs by failing (docs/decisions/0082-room-for-runs.md).
func (t *Tracker) fits(b *budget, of func(wire.Usage) int64, held, cost wire.Usage, share Share) bool {
	user := of(share.usage())
	if of(held)+of(cost) == 0 || b.ratio(of(held), of(cost), user) <= 1 {
		return true
	}
	runs, _ := t.runsOf(share, of)
	_, most := b.roomForRuns(user, runs)
	loan := int64(min(float64(runs)-RunLimit*float64(most), maxLoan*float64(most)))
	if user != noUser {
		user = max(0, user-loan)
	}
	return loan > 0 && b.ratio(of(held), of(cost)-loan, user) <= 1
}

// ExchangeRuns replaces the shard's runs with own, which must not be modified afterwards, and returns those of all shards.
func (s *Shard) ExchangeRuns(own []wire.RunLoad) (all []*wire.RunLoad) {
	s.tracker.mu.Lock()
	defer s.tracker.mu.Unlock()
	s.runs = own
	for _, other := range s.tracker.shards {
		for i := range other.runs {
			all = append(all, &other.runs[i])
		}
	}
	return all
}

// Runs returns the latest argument of ExchangeRuns. The caller must not modify it.
func (s *Shard) Runs() []wire.RunLoad {
	s.tracker.mu.Lock()
	defer s.tracker.mu.Unlock()
	return s.runs
}

// runsOf returns how much of a resource a user's runs hold, and how much its failed runs hold.
func (t *Tracker) runsOf(share Share, of func(wire.Usage) int64) (total, failed int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, s := range t.shards {
		for i := range s.runs {
			if l := &s.runs[i]; share.User == "" || l.User == share.User {
				total, failed = total+of(l.Total()), failed+of(l.Failed)
			}
		}
	}
	return total, failed
}

// holders returns the part of a refusal that describes the usage of its user, and of that user's runs.
func (t *Tracker) holders(share Share, of func(wire.Usage) int64) (text string) {
	if share.User != "" {
		text = fmt.Sprintf(", the data of user %s %.1f MiB", share.User, float64(of(share.Usage))/mib)
	}
	if total, failed := t.runsOf(share, of); total > 0 {
		text += fmt.Sprintf(", executions %.1f MiB (failed ones %.1f)", float64(total)/mib, float64(failed)/mib)
	}
	return text
}
