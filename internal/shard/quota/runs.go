package quota

import (
	"fmt"

	"github.com/waybill-mq/waybill/internal/wire"
)

// minRunShareDivisor leaves runs a part of a quota that other data has filled, so that they can finish within the reserve.
const minRunShareDivisor = 16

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

// holders returns the part of a refusal that describes the usage of its user, and of that user's runs.
func (t *Tracker) holders(share Share, of func(wire.Usage) int64) (text string) {
	if share.User != "" {
		text = fmt.Sprintf(", the data of user %s %.1f MiB", share.User, float64(of(share.Usage))/mib)
	}
	var total, failed int64
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, s := range t.shards {
		for i := range s.runs {
			if l := &s.runs[i]; share.User == "" || l.User == share.User {
				total, failed = total+of(l.Total()), failed+of(l.Failed)
			}
		}
	}
	if total > 0 {
		text += fmt.Sprintf(", executions %.1f MiB (failed ones %.1f)", float64(total)/mib, float64(failed)/mib)
	}
	return text
}
