package remote

import (
	"sync"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// dropLog logs a broker's first dropped message immediately and later ones as periodic totals.
type dropLog struct {
	owner *Broker

	mu    sync.Mutex
	since time.Time // of the last log entry
	count int
	queue string // the queue of the last dropped message
}

const dropLogInterval = 10 * time.Second

func (d *dropLog) record(queue string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.count, d.queue = d.count+1, queue
	switch wait := dropLogInterval - min(time.Since(d.since), dropLogInterval); {
	case d.count > 1: // a log entry is already scheduled
	case wait == 0:
		d.logLocked()
	default:
		d.owner.running.Go(func() {
			driverutil.Sleep(d.owner.ctx, wait)
			d.mu.Lock()
			defer d.mu.Unlock()
			d.logLocked()
		})
	}
}

func (d *dropLog) logLocked() {
	d.owner.log.Warn("messages dropped: the subscriber is not consuming or is too slow, and the broker does not store messages", "queue", d.queue, "messages", d.count)
	d.since, d.count = time.Now(), 0
}
