package quota

import "github.com/waybill-mq/waybill/internal/wire"

// userFactor limits a user's backlog to this multiple of the unused budget, and so to 7/8 of what the
// other users leave. It exceeds queueFactor, so that a full queue does not block its user's other
// queues.
const userFactor = 7

// Share describes a publish of an authenticated user. The zero value stands for a publish without a
// user, to which no share applies.
type Share struct {
	User string
	// Usage is the user's backlog in the whole mesh, including the publish. It counts a topic's
	// message once for each subscriber.
	Usage wire.Usage
}

// exceedsShare reports whether a user that would hold the given bytes exceeds its part of the budget
// even if no other user stores anything.
func (b *budget) exceedsShare(user int64) bool {
	limit := b.limit.Load()
	return limit > 0 && user+user/userFactor > limit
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
	reports := &publisherReports{map[uint32]wire.Usage{}, map[*Shard]map[uint32]wire.Usage{}}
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

// WithShare returns the backlog of a queue that comes as close to the quotas as a queue with the backlog held does for
// a user with the given backlog.
func WithShare(held, user wire.Usage) wire.Usage {
	return held.Add(wire.Usage{Memory: user.Memory * queueFactor / userFactor, Storage: user.Storage * queueFactor / userFactor})
}
