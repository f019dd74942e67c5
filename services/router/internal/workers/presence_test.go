package workers

import (
	"context"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/liveness"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

type workerState int

const (
	healthy workerState = iota
	frozen
	disconnected
)

// fakeFleet is the connection, the mesh and the workers of a Presence. A worker's id is its index in states.
type fakeFleet struct {
	view    *View
	shard   *fakeShard
	states  []workerState
	seconds int
	probes  int

	hasOutage, isDisrupted, hasBacklog bool
	peers                              int
}

// newFakeFleet returns n workers with one delivery each, which have just sent a keepalive to a stable mesh.
func newFakeFleet(ctx context.Context, n int) *fakeFleet {
	f := &fakeFleet{states: make([]workerState, n)}
	f.view, f.shard = newTestView(nil)
	f.view.opts.Mesh, f.view.Presence.conn = f, f
	for i := range n {
		f.view.Workers.apply(wire.Worker{ID: strconv.Itoa(i), KVRevision: 1})
		f.worker(i).InFlight.Store(1)
	}
	f.runUntilLost(ctx, 20)
	return f
}

func (f *fakeFleet) worker(i int) *Worker { return f.view.Workers.Worker(strconv.Itoa(i)) }

func (f *fakeFleet) HasOutage(time.Duration) bool { return f.hasOutage }
func (f *fakeFleet) Disrupted() bool              { return f.isDisrupted }
func (f *fakeFleet) Peers() int                   { return f.peers }
func (*fakeFleet) IsConnected() bool              { return true }

func (*fakeFleet) FlushWithContext(context.Context) error { return nil }

func (f *fakeFleet) Barrier(done func()) error {
	if !f.hasBacklog {
		done()
	}
	return nil
}

func (f *fakeFleet) PublishRequest(_, inbox string, _ []byte) error {
	f.probes++
	reply, _ := f.view.opts.Inbox.Parse(inbox)
	switch i, _ := strconv.Atoi(reply.Worker); f.states[i] {
	case healthy:
		f.view.Presence.HandleProbeReply(reply.Worker, &nats.Msg{})
	case disconnected:
		f.view.Presence.HandleProbeReply(reply.Worker, &nats.Msg{Header: nats.Header{protocol.HeaderStatus: {"503"}}})
	}
	return nil
}

// fail sets the state of the first n workers.
func (f *fakeFleet) fail(n int, state workerState) {
	for i := range n {
		f.states[i] = state
	}
}

func (f *fakeFleet) keepalive(i int, reconnects uint64) {
	f.view.Presence.handleKeepalive(liveness.Keepalive{Worker: strconv.Itoa(i), Keepalive: clientwire.Keepalive{Reconnects: reconnects}})
}

// runUntilLost returns the seconds until the first worker is lost, or 0 if it survives the given number of checks.
func (f *fakeFleet) runUntilLost(ctx context.Context, checks int) int {
	began, tick := time.Now(), time.NewTicker(probeInterval)
	defer tick.Stop()
	for range checks {
		<-tick.C
		f.seconds++
		for i, state := range f.states {
			if state == healthy && f.seconds%5 == 0 {
				f.keepalive(i, 0)
			}
		}
		f.view.Presence.checkWorkers(ctx)
		if slices.Contains(f.shard.updates, "0 lost") {
			return int(time.Since(began).Seconds())
		}
	}
	return 0
}

func TestPresence_DetectsLostWorkers(t *testing.T) {
	const never = 0
	for name, c := range map[string]struct {
		state   workerState // of the first worker
		prepare func(f *fakeFleet)
		want    int // seconds
	}{
		"healthy":                    {healthy, func(*fakeFleet) {}, never},
		"frozen":                     {frozen, func(*fakeFleet) {}, 15},
		"frozen and idle":            {frozen, func(f *fakeFleet) { f.worker(0).InFlight.Store(0) }, never},
		"frozen with a new delivery": {frozen, func(f *fakeFleet) { f.worker(0).LastSeen.Add(-Timeout) }, 2},
		"stalled router":             {frozen, func(*fakeFleet) { <-time.After(time.Minute) }, 16},
		"unread messages":            {frozen, func(f *fakeFleet) { f.hasBacklog = true }, 45},
		"disconnected":               {disconnected, func(*fakeFleet) {}, 3},
		"two disconnected":           {disconnected, func(f *fakeFleet) { f.fail(2, disconnected) }, 3},
		"three disconnected":         {disconnected, func(f *fakeFleet) { f.fail(3, disconnected) }, 15},
		"ten disconnected":           {disconnected, func(f *fakeFleet) { f.fail(10, disconnected) }, 45},
		"others have reconnected":    {disconnected, func(f *fakeFleet) { f.keepalive(1, 1); f.keepalive(2, 1) }, 15},
		"node restart":               {disconnected, func(f *fakeFleet) { f.peers++ }, 15},
		"lasting disruption":         {disconnected, func(f *fakeFleet) { f.isDisrupted = true }, 45},
		"outage":                     {disconnected, func(f *fakeFleet) { f.hasOutage = true }, never},
		"own liveness timeout":       {disconnected, func(f *fakeFleet) { f.worker(0).liveness.Store(int64(time.Minute)) }, 60},
		"deregistered":               {healthy, func(f *fakeFleet) { f.view.Workers.apply(wire.Worker{ID: "0", KVRevision: 2, Removed: true}) }, 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeFleet(t.Context(), 12)
			f.fail(1, c.state)
			c.prepare(f)
			if got := f.runUntilLost(t.Context(), 100); got != c.want {
				t.Errorf("%s: got a loss after %d s, want %d s", name, got, c.want)
			}
		})
	}
}

func TestPresence_CrowdIncludesIdleWorkersUnlessLostEarlier(t *testing.T) {
	for checksBetween, want := range map[int]int{0: 15, maxProbeMisses: maxProbeMisses} {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeFleet(t.Context(), 3)
			f.states[1], f.states[2] = disconnected, disconnected
			f.runUntilLost(t.Context(), checksBetween)
			f.worker(1).InFlight.Store(0)
			f.worker(2).InFlight.Store(0)
			f.fail(1, disconnected)
			if got := f.runUntilLost(t.Context(), 100); got != want {
				t.Errorf("%d s after the others: got a loss after %d s, want %d s", checksBetween, got, want)
			}
		})
	}
}

func TestPresence_KeepaliveClearsMisses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeFleet(t.Context(), 1)
		f.fail(1, disconnected)
		f.runUntilLost(t.Context(), maxProbeMisses-1)
		f.keepalive(0, 1)
		if got := f.runUntilLost(t.Context(), 100); got != maxProbeMisses {
			t.Errorf("got a loss after %d s, want %d s", got, maxProbeMisses)
		}
	})
}

// The other nodes drop the subscriptions of a hung node after 3 s.
func TestPresence_WaitsForBusyWorkerOfHungNode(t *testing.T) {
	for inFlight, want := range map[int64]int{1: 13, 0: maxProbeMisses} { // during the silence
		synctest.Test(t, func(t *testing.T) {
			f := newFakeFleet(t.Context(), 1)
			f.worker(0).InFlight.Store(inFlight)
			f.fail(1, frozen)
			f.runUntilLost(t.Context(), 2)
			f.worker(0).InFlight.Store(1)
			f.fail(1, disconnected)
			if got := f.runUntilLost(t.Context(), 100); got != want {
				t.Errorf("%d in flight: got a loss after %d s, want %d s", inFlight, got, want)
			}
		})
	}
}

func TestPresence_LimitsProbesOfLargeFleet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeFleet(t.Context(), 1000)
		if limit := f.seconds * maxRoutineProbes; f.probes > limit {
			t.Errorf("got %d probes, want at most %d", f.probes, limit)
		}
		f.fail(1, disconnected)
		if got := f.runUntilLost(t.Context(), 100); got < 3 || got > 15 {
			t.Errorf("got a loss after %d s, want 3 to 15 s", got)
		}
	})
}

func TestPresence_ReportsEachReconnectOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeFleet(t.Context(), 1)
		for _, reconnects := range []uint64{0, 1, 0, 1} {
			f.keepalive(0, reconnects)
		}
		f.shard.expect(t, "0 reconnected")
	})
}
