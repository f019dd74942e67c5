package cluster

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
)

const (
	// balanceInterval is the time between inspections while there is nothing to move.
	balanceInterval = 2 * time.Second
	// moveInterval is the time between inspections while stores are being moved.
	moveInterval = 500 * time.Millisecond
	// settleTime is how long a node must have been online and current before it receives work.
	settleTime = 3 * time.Second
	// repeatDelay is how long a move is not repeated, unless nodes come or go. It limits the
	// disruption if a move fails or something else reverts it.
	repeatDelay = time.Minute
)

// Balance spreads stream leaders and replicas evenly over the nodes, one move at a time, until ctx
// ends. It acts only while isActive reports true, which must hold for at most one instance of the
// mesh. It returns immediately if NATS is not clustered.
func (i *Inspector) Balance(ctx context.Context, isActive func() bool, log *slog.Logger) {
	if i.nc.IsConnected() && i.nc.ConnectedClusterName() == "" {
		return
	}
	var p pacer
	for wait := balanceInterval; mesh.Sleep(ctx, wait); {
		wait = balanceInterval
		if !isActive() {
			p = pacer{}
			continue
		}
		s := i.observe(ctx, false).status()
		if isMoving(&s) {
			wait = moveInterval
		}
		m, ok := p.next(&s, time.Now())
		if !ok || !isActive() {
			continue
		}
		wait = moveInterval
		if err := i.apply(ctx, m, log); err != nil && ctx.Err() == nil {
			log.Warn("failed to rebalance a store", "stream", m.store, "from", m.from, "error", err)
		}
	}
}

func (i *Inspector) apply(ctx context.Context, m move, log *slog.Logger) error {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	if m.to == "" {
		log.Info("moving a replica to another node", "stream", m.store, "from", m.from)
		return callJetStream(ctx, i.nc, "STREAM.PEER.EVACUATE."+m.store, map[string]string{"peer": m.from}, new(struct{}))
	}
	log.Info("moving a stream leader", "stream", m.store, "from", m.from, "to", m.to)
	request := map[string]map[string]string{"placement": {"preferred": m.to}}
	return callJetStream(ctx, i.nc, "STREAM.LEADER.STEPDOWN."+m.store, request, new(struct{}))
}

// pacer decides when to make the planned moves. The zero value is ready to use.
type pacer struct {
	nodes []string  // the eligible nodes
	since time.Time // when nodes last changed
	made  map[move]time.Time
}

// next returns the move to make now, or false if there is none.
func (p *pacer) next(s *wire.ClusterStatus, now time.Time) (move, bool) {
	if isMoving(s) {
		return move{}, false // the destination is expected to lag
	}
	if nodes := eligibleNodes(s); p.made == nil || !slices.Equal(nodes, p.nodes) {
		*p = pacer{nodes: nodes, since: now, made: map[move]time.Time{}}
	}
	if now.Sub(p.since) < settleTime {
		return move{}, false
	}
	m, ok := plan(s, func(m move) bool {
		at, wasMade := p.made[m]
		return wasMade && now.Sub(at) < repeatDelay
	})
	if ok {
		p.made[m] = now
	}
	return m, ok
}

func isMoving(s *wire.ClusterStatus) bool {
	return slices.ContainsFunc(s.Stores, func(store wire.ClusterStore) bool { return store.Moving })
}
