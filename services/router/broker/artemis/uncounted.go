//go:build !no_artemis

package artemis

import (
	"context"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// enqueueLag is how long the broker may take to pass a confirmed message to its queue. The message
// is invisible until then.
const enqueueLag = 100 * time.Millisecond

// uncounted tracks confirmed messages that the broker's counts may not include yet. The broker
// confirms a message before its queue has received and processed it.
type uncounted struct {
	mu        sync.Mutex
	last      uint64
	at        time.Time         // time of the last confirm
	confirmed map[string]uint64 // sequence number of the last confirm, by address; "" for topics
	counted   map[string]uint64 // sequence number up to which all messages are counted, by address
}

// confirm records a confirmed message for an address.
func (c *uncounted) confirm(address string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.confirmed == nil {
		c.confirmed, c.counted = make(map[string]uint64), make(map[string]uint64)
	}
	c.last++
	c.at = time.Now()
	c.confirmed[address] = c.last
}

// waitEnqueued waits until enqueueLag has passed since the last confirm.
func (c *uncounted) waitEnqueued(ctx context.Context) {
	c.mu.Lock()
	wait := enqueueLag - time.Since(c.at)
	c.mu.Unlock()
	if wait > 0 {
		driverutil.Sleep(ctx, wait)
	}
}

// check reports whether a queue may have uncounted messages. Calling done marks those messages as
// counted.
func (c *uncounted) check(queue string) (ok bool, done func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.last
	return max(c.confirmed[queue], c.confirmed[""]) > c.counted[queue], func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.counted[queue] = max(c.counted[queue], now)
	}
}

// deleteQueue removes the state of a deleted queue.
func (c *uncounted) deleteQueue(queue string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.confirmed, queue)
	delete(c.counted, queue)
}
