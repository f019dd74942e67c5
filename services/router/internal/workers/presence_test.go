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
)

type workerState int

const (
	healthy workerState = iota
	frozen
	disconnected
	unrelayed // replies to probes, but its keepalives do not arrive
)

// fakeFleet is the connection, the mesh and the workers of a Presence. A worker's id is its index in states.
type fakeFleet struct {
	view    *View
	shard   *fakeShard
	states  []workerState
	seconds int
	probes  int

	hasOutage, isDisrupted, hasBacklog bool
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
	case healthy, unrelayed:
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
	f.view.Presence.handleKeepalive(liveness.Keepalive{Worker: strconv.Itoa(i), Reconnects: reconnects})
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
		"disconnected":               {disconnected, func(*fakeFleet) {}, 15},
		"others have reconnected":    {disconnected, func(f *fakeFleet) { f.keepalive(1, 1); f.keepalive(2, 1) }, 15},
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

func TestPresence_OtherWorkersDoNotChangeTimeout(t *testing.T) {
	for _, size := range []struct{ all, failed int }{{1, 1}, {2, 2}, {3, 3}, {12, 1}, {13, 12}, {1000, 1}, {1000, 1000}} {
		for _, state := range []workerState{frozen, disconnected} {
			synctest.Test(t, func(t *testing.T) {
				f := newFakeFleet(t.Context(), size.all)
				f.fail(size.failed, state)
				if got := f.runUntilLost(t.Context(), 100); got != 15 {
					t.Errorf("%d of %d workers in state %d: got a loss after %d s, want 15 s", size.failed, size.all, state, got)
				}
			})
		}
	}
}

func TestPresence_ProbesOnlyOverdueWorkers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeFleet(t.Context(), 2)
		if f.probes > 0 {
			t.Errorf("got %d probes of healthy workers, want none", f.probes)
		}
		f.fail(1, unrelayed)
		if got := f.runUntilLost(t.Context(), 100); got != 0 {
			t.Errorf("got the loss of a worker that replies to probes after %d s, want none", got)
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
