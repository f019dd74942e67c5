//go:build !no_redis

package redis

import (
	"log/slog"
	"sync"
	"time"
)

// dropLog logs the first dropped message immediately and later ones as periodic totals.
type dropLog struct {
	log *slog.Logger

	mu    sync.Mutex
	since time.Time
	count int
	queue string // the queue of the last dropped message
}

const dropLogInterval = 10 * time.Second

func (d *dropLog) record(queue string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.count, d.queue = d.count+1, queue
	d.logLocked(dropLogInterval)
}

// flush logs the unreported drops if the last log entry is at least minInterval old.
func (d *dropLog) flush(minInterval time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.count > 0 {
		d.logLocked(minInterval)
	}
}

func (d *dropLog) logLocked(minInterval time.Duration) {
	if time.Since(d.since) < minInterval {
		return
	}
	d.log.Warn("messages dropped: the subscriber is not consuming or is too slow, and Redis does not store messages", "queue", d.queue, "messages", d.count)
	d.since, d.count = time.Now(), 0
}
