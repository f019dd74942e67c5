package quota

import (
	"math"

	"github.com/waybill-mq/waybill/internal/wire"
)

const (
	// userFactor limits a user to this multiple of the unused budget, and so to 7/8 of what the other users leave. It
	// exceeds queueFactor, so that a full queue does not block its user's other queues.
	userFactor = 7
	// minimumShareDivisor lets any user hold an eighth of what is unused below IdleReserve.
	minimumShareDivisor = 8
	// minimumShareRoom is the part of a budget that is taken from the reserves of users, and kept for minimum shares.
	minimumShareRoom = 0.125
	// noUser stands for the usage of a user where no share applies.
	noUser = -1
)

// Allowance is the multiple of a quota up to which a kind of write is accepted.
type Allowance float64

const (
	// NoReserve applies to publishes.
	NoReserve Allowance = 1
	// Reserve applies to follow-ups, so that a pipeline whose publishers have filled a quota can still drain.
	Reserve Allowance = 1.25
	// IdleReserve applies if the next stages have no messages. Otherwise an early stage could use up the reserve that the
	// later ones need to finish its messages.
	IdleReserve Allowance = 1.5
)

// Share describes an authenticated user. The zero value stands for a write without a user, to which no share applies.
type Share struct {
	User string
	// Usage is the user's account in the whole mesh, including the publish that is being admitted. It counts a topic's
	// message once for each subscriber.
	Usage wire.Usage
}

// MaxRatio returns the result of Tracker.RatiosFor at which the user has used up an allowance.
func (s Share) MaxRatio(a Allowance) float64 {
	if s.User == "" || a == NoReserve {
		return float64(a)
	}
	return float64(a) - minimumShareRoom
}

func (s Share) usage() wire.Usage {
	if s.User == "" {
		return wire.Usage{Memory: noUser, Storage: noUser}
	}
	return s.Usage
}

// MinimumShareRatio returns the used part of the share that a user has even while other users fill a limit. user and
// used are the usage of that user and of the mesh.
func MinimumShareRatio(user, used, limit int64) float64 {
	unused := float64(IdleReserve)*float64(limit) - float64(used)
	if unused <= 0 {
		return math.Inf(1)
	}
	return float64(user) * minimumShareDivisor / unused
}

// publisherReports is an immutable copy of the publishers' usage in the latest load reports.
type publisherReports struct {
	total   map[uint32]wire.Usage
	byShard map[*Shard]map[uint32]wire.Usage
}

// ReportPublishers records the publishers' usage from this process's own load report.
func (t *Tracker) ReportPublishers(load wire.Load) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for name, reported := range load.Shards {
		t.shard(name).publishers = reported.Publishers
	}
	t.summarizePublishers()
}

func (t *Tracker) summarizePublishers() {
	reports := &publisherReports{total: map[uint32]wire.Usage{}, byShard: map[*Shard]map[uint32]wire.Usage{}}
	for _, s := range t.shards {
		reports.byShard[s] = s.publishers
		for publisher, usage := range s.publishers {
			reports.total[publisher] = reports.total[publisher].Add(usage)
		}
	}
	t.publishers.Store(reports)
}

// UsageElsewhere returns the reported usage of a publisher in all shards of the mesh except s.
func (s *Shard) UsageElsewhere(publisher uint32) wire.Usage {
	reports := s.tracker.publishers.Load()
	total, own := reports.total[publisher], reports.byShard[s][publisher]
	return wire.Usage{Memory: total.Memory - own.Memory, Storage: total.Storage - own.Storage}
}

// LargestShare returns the share of the user who holds most of each resource, according to the latest load reports.
func (t *Tracker) LargestShare() Share {
	largest := Share{User: "the largest user"}
	for publisher, u := range t.publishers.Load().total {
		if publisher != 0 { // writes without a user
			largest.Usage = wire.Usage{Memory: max(largest.Usage.Memory, u.Memory), Storage: max(largest.Usage.Storage, u.Storage)}
		}
	}
	return largest
}

// Exceeded reports whether usage exceeds room, in which zero means unlimited. If so, size returns the exceeded resource
// of a usage, by which an eviction finds the user that holds most.
func Exceeded(usage, room wire.Usage) (size func(wire.Usage) int64, ok bool) {
	switch {
	case room.Memory > 0 && usage.Memory > room.Memory:
		return memoryOf, true
	case room.Storage > 0 && usage.Storage > room.Storage:
		return storageOf, true
	default:
		return nil, false
	}
}

func memoryOf(u wire.Usage) int64  { return u.Memory }
func storageOf(u wire.Usage) int64 { return u.Storage }
