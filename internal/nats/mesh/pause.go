package mesh

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// maxPause is the protocol's request timeout. After a longer pause, the senders
	// of buffered requests have given up or have retried on another instance.
	maxPause            = 10 * time.Second
	pauseCheckInterval  = 250 * time.Millisecond
	backlogPollInterval = time.Millisecond
)

var errPaused = protocol.Errorf(protocol.CodeUnavailable, "the service was suspended for more than %v and did not process the request: send it again", maxPause)

// pauseGuard keeps a process that was frozen from executing the requests that
// were buffered in the meantime.
type pauseGuard struct {
	started   time.Time
	heartbeat atomic.Int64 // nanoseconds after started
}

// stale reports whether the process is recovering from a pause. It reads the clock on every call,
// because request handlers may resume before the run goroutine notices the pause.
func (g *pauseGuard) stale() bool { return g.staleAt(time.Since(g.started)) }

func (g *pauseGuard) staleAt(uptime time.Duration) bool {
	return uptime-time.Duration(g.heartbeat.Load()) > maxPause
}

// run advances the heartbeat until ctx ends. After a pause it first calls
// awaitBacklog, which reports whether all buffered requests have been discarded.
func (g *pauseGuard) run(ctx context.Context, awaitBacklog func(context.Context) bool) {
	for Sleep(ctx, pauseCheckInterval) {
		if now := time.Since(g.started); !g.staleAt(now) || awaitBacklog(ctx) {
			g.heartbeat.Store(int64(now))
		}
	}
}

// awaitBacklog waits until every request that NATS has sent to subs so far has
// reached its handler. It reports false if that could not be confirmed.
func awaitBacklog(ctx context.Context, nc *nats.Conn, subs []*Subscription) bool {
	ctx, cancel := context.WithTimeout(ctx, flushTimeout)
	defer cancel()
	// Flushing makes the client read all messages that wait in the socket into their subscriptions.
	// If the connection is lost instead, those messages are gone.
	if nc.IsConnected() && nc.FlushWithContext(ctx) != nil && nc.IsConnected() {
		return false
	}
	var all []*nats.Subscription
	for _, e := range subs {
		all = append(all, e.subs...)
	}
	for _, sub := range all {
		// Both counters return -1 for a closed subscription, which has no backlog.
		pending, _, _ := sub.Pending()
		delivered, _ := sub.Delivered()
		for last := delivered + int64(pending); pending > 0 && delivered <= last; {
			if !Sleep(ctx, backlogPollInterval) {
				return false
			}
			pending, _, _ = sub.Pending()
			delivered, _ = sub.Delivered()
		}
	}
	return true
}
