package ledger

import (
	"bytes"

	"github.com/waybill-mq/waybill/internal/storage/message"
)

const (
	// maxRecentHistoryBytes limits each of the two generations of a historyCache.
	maxRecentHistoryBytes = 4 << 20
	// historyOverhead approximates the bytes of a history's slot in a map.
	historyOverhead = 80
)

// historyCache holds the Meta.History of undecided entries, which their next change must write again. Only
// messages that are retried without a handover have one, such as those of FIFO queues or with unique keys.
//
// A history can take 12 KiB, which no quota covers, so the cache evicts those that were set least recently.
// The log still has an evicted history, and loading the entry for its next delivery restores it. If the entry
// changes before that, its earlier events count as omitted. The zero value is empty.
type historyCache struct {
	recent, older map[Key][]byte
	recentBytes   int
	evicted       keyMap[uint32] // the number of events of each evicted history
	onEvicted     func(Key)      // may be nil
}

// get returns the history of k, or nil.
func (c *historyCache) get(k Key) []byte {
	if history := c.recent[k]; history != nil {
		return history
	}
	if n := c.evicted.get(k); n > 0 {
		return message.OmittedHistory(uint64(n))
	}
	return c.older[k]
}

// set replaces the history of k with a copy of history, which may be empty.
func (c *historyCache) set(k Key, history []byte) {
	c.remove(k)
	if len(history) == 0 {
		return
	}
	if c.recent == nil || c.recentBytes >= maxRecentHistoryBytes {
		c.evictOlder()
	}
	c.recent[k] = bytes.Clone(history)
	c.recentBytes += len(history) + historyOverhead
}

// restore is like set if the history of k was evicted.
func (c *historyCache) restore(k Key, history []byte) {
	if c.evicted.get(k) > 0 {
		c.set(k, history)
	}
}

func (c *historyCache) remove(k Key) {
	if history := c.recent[k]; history != nil {
		c.recentBytes -= len(history) + historyOverhead
		delete(c.recent, k)
	}
	delete(c.older, k)
	c.evicted.remove(k)
}

func (c *historyCache) evictOlder() {
	for k, history := range c.older {
		c.evicted.set(k, uint32(message.CountEvents(history)))
		if c.onEvicted != nil {
			c.onEvicted(k)
		}
	}
	c.recent, c.older, c.recentBytes = map[Key][]byte{}, c.recent, 0
}
