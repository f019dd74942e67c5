package ingress

import (
	"context"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// NATS sends "no responders" only to the connection that published a request. A publish that is
// forwarded to a shard without an owner would therefore get no reply, so the router also probes for
// the owner. If there is none, it fails the publishes forwarded since the last successful probe and
// refuses new ones.

const (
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

// Run periodically probes the shards that have forwarded publishes or no owner, until ctx ends.
func (in *Ingress) Run(ctx context.Context) {
	for mesh.Sleep(ctx, ownerPollInterval) {
		if !in.opts.Conn.IsConnected() {
			continue // after a restart of NATS, a buffered probe could precede the owner's subscriptions
		}
		for _, t := range in.allTargets() {
			if t.local.Load() != nil || !t.forwarded.startProbe() {
				continue
			}
			probe := &nats.Msg{Subject: t.subject(wire.VerbOwner), Reply: in.opts.ProbeInbox + t.name}
			if err := in.opts.Conn.PublishMsg(probe); err != nil {
				in.opts.Log.Debug("failed to probe shard owner", "shard", t.name, "error", err)
			}
		}
	}
}

// HandleProbeReply handles the reply of a shard's owner to a probe, or "no responders".
func (in *Ingress) HandleProbeReply(shard string, m *nats.Msg) {
	for _, t := range in.allTargets() {
		switch {
		case t.name != shard:
		case m.Header.Get(protocol.HeaderStatus) == "":
			t.forwarded.markOwned()
		default:
			in.failForwarded(t)
		}
	}
}

// failForwarded fails the publishes that were forwarded to a lost owner. It replies in the error
// format of functions, because some of them are calls.
func (in *Ingress) failForwarded(t *target) {
	for _, reply := range t.forwarded.markOwnerless() {
		in.opts.Replier.RefuseCall(reply, errOwnerLost)
	}
}

// ProbeEndpoint returns the endpoint that replies to other routers' probes for a shard. A reply
// implies that the shard's other endpoints are served, so subscribe to this one last.
func (in *Ingress) ProbeEndpoint(index int) Endpoint {
	t := in.allTargets()[index]
	return Endpoint{"owner", t.subject(wire.VerbOwner), func(m *nats.Msg) {
		if err := in.opts.Conn.PublishMsg(&nats.Msg{Subject: m.Reply}); err != nil {
			in.opts.Log.Debug("failed to reply to owner probe", "shard", t.name, "error", err)
		}
	}}
}
