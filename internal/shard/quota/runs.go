package quota

import (
	"fmt"

	"github.com/waybill-mq/waybill/internal/wire"
)

// minRunShareDivisor leaves runs a part of a quota that other data has filled, so that they can finish within the reserve.
const minRunShareDivisor = 16

// RunLimit is the part of a share that a user's runs may fill without a loan. The rest is for jobs and topics.
const RunLimit = 7.0 / 8

// RunRoom is the part of the quotas that is available to a user's runs. Zero means unknown.
type RunRoom struct {
	Share   wire.Usage // what other users, and the user's jobs, topics and history, leave
	Most    wire.Usage // the Share in an empty mesh
	Ceiling wire.Usage // the Share with the reserve for follow-ups
}

// RoomForRuns returns the room of a user's runs while they hold the given amount.
func (t *Tracker) RoomForRuns(share Share, held wire.Usage) (r RunRoom) {
	user, reserve := share.usage(), share.MaxRatio(IdleReserve)-float64(NoReserve)
	r.Share.Memory, r.Most.Memory = t.memory.roomForRuns(user.Memory, held.Memory)
	r.Share.Storage, r.Most.Storage = t.storage.roomForRuns(user.Storage, held.Storage)
	r.Ceiling = r.Share.Add(wire.Usage{Memory: int64(reserve * float64(r.Most.Memory)), Storage: int64(reserve * float64(r.Most.Storage))})
	return r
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
// could keep the room of jobs by failing (docs/design/quotas.md#room-for-runs).
func (t *Tracker) fits(b *budget, of func(wire.Usage) int64, held, cost wire.Usage, share Share) bool {
	user := of(share.usage())
	if of(held)+of(cost) == 0 || b.ratio(of(held), of(cost), user) <= 1 {
		return true
	}
	runs, _ := t.runsOf(share, of)
	_, most := b.roomForRuns(user, runs)
	loan := runs - int64(RunLimit*float64(most))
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
