package brokerpool

import (
	"slices"
	"sync"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// LocationCache records the queues in which dead letters were recently seen, so that a lookup by id
// need not search every queue.
type LocationCache struct {
	mu     sync.Mutex
	queues map[protocol.MessageID][]string
}

// maxCachedLocations is the size at which a LocationCache is cleared.
const maxCachedLocations = 1 << 16

// Add records that the dead letter id was seen in queue.
func (s *LocationCache) Add(id protocol.MessageID, queue string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.queues == nil || len(s.queues) >= maxCachedLocations {
		s.queues = make(map[protocol.MessageID][]string)
	}
	if !slices.Contains(s.queues[id], queue) {
		s.queues[id] = append(s.queues[id], queue)
	}
}

// Has reports whether the dead letter id was recently seen in queue.
func (s *LocationCache) Has(id protocol.MessageID, queue string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Contains(s.queues[id], queue)
}
