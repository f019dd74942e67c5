package ingress

import (
	"context"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/lease"
)

const leasePollInterval = 10 * time.Millisecond

// leaseGate holds back one subscription's publishes while the router's lease is
// expired, until a renewal shows whether the shard has moved. Waiting avoids
// failed publishes after a short NATS outage in which no shard moved.
type leaseGate struct {
	deadline time.Time // end of the wait; zero unless the lease is expired
}

// wait reports whether this router holds the shard's lease. It blocks for at most
// one lease period per expiry, however many publishes are buffered.
func (g *leaseGate) wait(leaseState func() lease.State) bool {
	for {
		if state := leaseState(); state != lease.Expired {
			g.deadline = time.Time{}
			return state == lease.Held
		}
		if g.deadline.IsZero() {
			g.deadline = time.Now().Add(lease.DefaultTTL)
		}
		if !time.Now().Before(g.deadline) {
			return false
		}
		mesh.Sleep(context.Background(), leasePollInterval)
	}
}
