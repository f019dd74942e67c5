//go:build sim

package sim

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// queueLimit makes backpressure begin at 128 messages, so that small executions reach it.
	queueLimit = 2048
	// maxBacklog adds the allowance for the workers, and the follow-ups of the deliveries in flight.
	maxBacklog = 600
	// maxStalledBacklog applies if stalls make a stage appear slow, which raises the threshold up to ninefold.
	maxStalledBacklog = maxBacklog + 8*128
)

var (
	// fanOut would put nearly all of its tasks into the backlog of sinkRoute at once.
	fanOut       = []level{{Route: splitRoute, Copies: 100}, {Route: sinkRoute, Copies: 20, Duration: 10 * time.Millisecond}}
	joinedFanOut = []level{{Route: splitRoute, Copies: 2}, {Route: expandRoute, Copies: 50, IsJoined: true}, {Route: sinkRoute, Copies: 20, Duration: 10 * time.Millisecond, IsJoined: true}}
	// cycle gives both of its routes a large backlog at the same time.
	cycle = []level{{Route: splitRoute, Copies: 1}, {Route: expandRoute, Copies: 1000, Duration: time.Millisecond}, {Route: splitRoute, Copies: 1, Duration: 10 * time.Millisecond}}

	pressuredRoutes = []string{splitRoute, expandRoute, joinRoute, sinkRoute}
)

func (w *world) limitQueues() {
	w.each("router", (*instance).stop)
	w.limits.QueueMessages = queueLimit
	w.start()
}

func withLimitedQueues(t *testing.T, scenario func(*fixture, *taskLog)) {
	withQueueOnEachBroker(t, func(f *fixture) {
		f.limitQueues()
		scenario(f, newTaskLog(f.world))
	})
}

func (g *taskLog) serveWithBackpressure(routes ...string) {
	for _, route := range routes {
		g.serve(route, 4, client.Backpressure(true))
	}
}

func (g *taskLog) wantBacklogWithin(want int) {
	g.w.Helper()
	if got := g.peakBacklog(sinkRoute); got > want {
		g.w.Errorf("got a backlog of %d, want at most %d", got, want)
	}
}

func TestBackpressure_BoundsBacklogAndKeepsLastStageBusy(t *testing.T) {
	withLimitedQueues(t, func(f *fixture, g *taskLog) {
		g.serveWithBackpressure(pressuredRoutes...)
		g.start(f.producer, fanOut...)
		time.Sleep(2 * time.Second)
		began := time.Now()
		_, err := f.producer.WaitExecution(f.Context(), g.start(f.producer, level{Route: splitRoute, Copies: 1}, level{Route: sinkRoute, Copies: 5}))
		if took := time.Since(began); err != nil || took > time.Second {
			f.Errorf("a small execution ended after %v with %v, want success within 1s", took, err)
		}
		g.wantFinished(f.producer)
		g.wantBacklogWithin(maxBacklog)
		f.wantBusy(g.runsOf(sinkRoute), 4, 0.9)
	})
}

func TestBackpressure_StageKeepsWaitingAcrossCrashes(t *testing.T) {
	withLimitedQueues(t, func(f *fixture, g *taskLog) {
		g.serveWithBackpressure(splitRoute)
		execution := g.start(f.producer, fanOut...)
		awaitWaiting := func() (runs int) {
			f.await("the stage to wait", func() error {
				status, err := f.producer.ExecutionStatus(f.Context(), execution)
				isWaiting := func(r protocol.RouteStatus) bool {
					return r.InFlight == 0 && slices.Equal(r.WaitsFor, []string{sinkRoute})
				}
				if err == nil && !slices.ContainsFunc(status.Routes, isWaiting) {
					return fmt.Errorf("got %+v", status)
				}
				return err
			})
			return len(g.runsOf(splitRoute))
		}
		want := awaitWaiting()
		f.crashAndRestart()
		time.Sleep(aftermath)
		if got := awaitWaiting(); got != want {
			f.Errorf("got %d runs after a crash, want still %d", got, want)
		}
		g.serveWithBackpressure(sinkRoute)
		g.wantFinished(f.producer)
		g.wantBacklogWithin(maxBacklog)
	})
}

func TestBackpressure_NeverDeadlocksAcrossFailovers(t *testing.T) {
	for name, levels := range map[string][]level{"cycle": cycle, "joins": joinedFanOut} {
		t.Run(name, func(t *testing.T) {
			withLimitedQueues(t, func(f *fixture, g *taskLog) {
				g.serveWithBackpressure(pressuredRoutes...)
				g.start(f.producer, levels...)
				time.Sleep(500 * time.Millisecond)
				f.crashAndRestart()
				time.Sleep(time.Second)
				f.instance("router-a").crash()
				g.wantFinished(f.producer)
				g.wantBacklogWithin(maxBacklog)
			})
		})
	}
}
