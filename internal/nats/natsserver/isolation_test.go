package natsserver

import (
	"context"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// scriptedNode is in a minority for one period, and has one client that reconnects at once. Times are in seconds
// since start.
type scriptedNode struct {
	start, connectedAt time.Time
	from, until        float64
	disconnects        []float64
}

func (n *scriptedNode) isInMinority() bool {
	now := time.Since(n.start).Seconds()
	return now >= n.from && now < n.until
}

func (n *scriptedNode) disconnectClients(isDue func(time.Time) bool) {
	if isDue(n.connectedAt) {
		n.connectedAt, n.disconnects = time.Now(), append(n.disconnects, time.Since(n.start).Seconds())
	}
}

func TestIsolationMonitor_DisconnectsAtGrowingIntervals(t *testing.T) {
	for name, c := range map[string]struct {
		from, until  float64
		want         []float64
		wantIsolated bool
	}{
		"normal start":      {0, 9, nil, false},
		"start in minority": {0, 99, []float64{10, 20, 30, 40}, true},
		"routes reopen":     {5, 6, nil, false},
		"partition heals":   {5, 7, []float64{6.25, 6.5, 6.75}, false},
		"partition lasts":   {5, 99, []float64{6.25, 6.5, 6.75, 7.25, 8.25, 10.25, 14.25, 22.25, 32.25, 42.25}, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 45*time.Second)
			defer cancel()
			node := &scriptedNode{start: time.Now(), connectedAt: time.Now(), from: c.from, until: c.until}
			var m isolationMonitor
			m.run(ctx, node, slog.New(slog.DiscardHandler))
			if got := m.isIsolated.Load(); got != c.wantIsolated || !slices.Equal(node.disconnects, c.want) {
				t.Errorf("%s: got disconnects at %v and isolated %t, want %v and %t", name, node.disconnects, got, c.want, c.wantIsolated)
			}
		})
	}
}
