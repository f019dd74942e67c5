package router

import (
	"context"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// NATS sends "no responders" only to the connection that published a request. A publish that is
// forwarded to a shard without an owner would therefore get no reply, so the router also probes for
// the owner. If there is none, it fails the publishes forwarded since the last successful probe and
// refuses new ones.

const (
	verbOwner         = protocol.VerbOwner // also the reply kind, which has no detail
	ownerPollInterval = 250 * time.Millisecond

	// maxForwarded limits the forwarded publishes that are tracked per shard. Further ones may get
	// no reply if the owner dies.
	maxForwarded = 1 << 16
)

// errOwnerLost is the reply to a forwarded publish whose shard owner died before it replied.
var errOwnerLost = protocol.Errorf(protocol.CodeTimeout, "the shard's owner was lost; the message may or may not be stored: publish it again with the same %s", protocol.HeaderDedup)

// forwardedPublishes holds the reply subjects of forwarded publishes that the shard's owner may not
// have received.
type forwardedPublishes struct {
	mu        sync.Mutex
	replies   []string
	probed    int  // number of replies that precede the last probe
	ownerless bool // the last probe found no owner
}

// add tracks a publish that is about to be forwarded. It returns false if the shard has no owner.
func (p *forwardedPublishes) add(reply string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.ownerless && len(p.replies) < maxForwarded {
		p.replies = append(p.replies, reply)
	}
	return !p.ownerless
}

// startProbe reports whether a probe is needed and records which publishes precede it.
func (p *forwardedPublishes) startProbe() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.probed = len(p.replies)
	return p.ownerless || p.probed > 0
}

// markOwned records a successful probe. The owner has received all publishes that preceded the
// probe.
func (p *forwardedPublishes) markOwned() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.replies = append(p.replies[:0], p.replies[p.probed:]...)
	p.probed, p.ownerless = 0, false
}

// markOwnerless records that the shard has no owner and returns the tracked reply subjects.
func (p *forwardedPublishes) markOwnerless() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	replies := p.replies
	p.replies, p.probed, p.ownerless = nil, 0, true
	return replies
}

// runOwnerProbes periodically probes the shards that have forwarded publishes or no owner, until
// ctx ends.
func (s *Service) runOwnerProbes(ctx context.Context) {
	t := time.NewTicker(ownerPollInterval)
	defer t.Stop()
	for {
		select {
		case <-t.C:
		case <-ctx.Done():
			return
		}
		for _, ref := range s.shardRefs() {
			if ref.owned.Load() == nil && ref.forwarded.startProbe() {
				s.probeOwner(ref)
			}
		}
	}
}

func (s *Service) probeOwner(ref *shardRef) {
	if err := s.conn.PublishRequest(ref.subject(verbOwner), s.inbox+"."+verbOwner+"."+ref.name, nil); err != nil {
		s.log.Debug("failed to probe shard owner", "shard", ref.name, "error", err)
	}
}

// handleOwnerReply handles the owner's reply to a probe, or "no responders".
func (s *Service) handleOwnerReply(ref *shardRef, m *nats.Msg) {
	switch {
	case ref == nil:
	case m.Header.Get(protocol.HeaderStatus) == "":
		ref.forwarded.markOwned()
	default:
		s.failForwarded(ref)
	}
}

// failForwarded fails the publishes that were forwarded to a lost owner. It replies in the error
// format of functions, because some of them are calls.
func (s *Service) failForwarded(ref *shardRef) {
	for _, reply := range ref.forwarded.markOwnerless() {
		s.refused.Add(1)
		s.refuseCall(reply, errOwnerLost)
	}
}

// handleOwnerProbe replies to another router's probe.
func (o *shardHandle) handleOwnerProbe(m *nats.Msg) {
	if err := m.Respond(nil); err != nil {
		o.svc.log.Debug("failed to reply to owner probe", "shard", o.ref.name, "error", err)
	}
}
