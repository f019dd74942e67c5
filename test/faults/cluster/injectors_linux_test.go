//go:build integration

package cluster_test

import (
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/cpulimit"
	"github.com/waybill-mq/waybill/test/harness/loopdisk"
	"github.com/waybill-mq/waybill/test/harness/slowdisk"
)

// nodeFault is a row of the fault table.
type nodeFault struct {
	name       string
	inject     func(h *host) (repair func())
	needsMount bool // the data directories must be on loop devices, which need root
	needsClock bool
}

var (
	slowDisk = nodeFault{name: "slow-disk", inject: func(h *host) func() { return h.delayFsync(2 * time.Second) }}
	slowCPU  = nodeFault{name: "slow-cpu", inject: func(h *host) func() { return limitCPU(h.cluster.t, h.Node, 0.03) }}
	slowLink = nodeFault{name: "slow-link", inject: (*host).throttleLinks}

	// degradations leave the node's process running.
	degradations = []nodeFault{
		slowDisk,
		{name: "sluggish-disk", inject: func(h *host) func() { return h.delayFsync(300 * time.Millisecond) }},
		{name: "hung-disk", inject: func(h *host) func() { return h.disk.Freeze() }, needsMount: true},
		{name: "failing-disk", inject: (*host).failFsync},
		{name: "full-disk", inject: func(h *host) func() { return h.disk.Fill(0) }, needsMount: true},
		slowCPU,
		slowLink,
		// A year exceeds the audit log's retention.
		{name: "clock-ahead", inject: func(h *host) func() { return h.stepClock(365 * 24 * time.Hour) }, needsClock: true},
		{name: "clock-behind", inject: func(h *host) func() { return h.stepClock(-time.Hour) }, needsClock: true},
	}
	// outages keep the node down until their repair.
	outages = []nodeFault{
		{name: "restart", inject: func(h *host) func() { return h.takeDown(h.Stop) }},
		{name: "crash", inject: func(h *host) func() { return h.takeDown(h.Kill) }},
	}
)

// faultyCluster is a cluster on hosts that can fail. Only the test's goroutine may use it.
type faultyCluster struct {
	*harness.Nodes

	t     testing.TB
	hosts map[*harness.Node]*host
}

// host is a node with its disk, clock and links. Their faults outlast the node's process.
type host struct {
	*harness.Node

	cluster             *faultyCluster
	fsync               slowdisk.Disk
	disk                *loopdisk.Disk
	clock               *harness.Clock
	isThrottled, isDown bool
}

// startFaultyCluster starts three nodes that support the given faults.
func startFaultyCluster(t testing.TB, faults ...nodeFault) *faultyCluster {
	t.Helper()
	return startFaultyNodes(t, harness.NodeOptions{Proxied: true}, faults...)
}

func startFaultyNodes(t testing.TB, o harness.NodeOptions, faults ...nodeFault) *faultyCluster {
	t.Helper()
	c, build := &faultyCluster{t: t, hosts: map[*harness.Node]*host{}}, harness.Current
	if slices.ContainsFunc(faults, func(f nodeFault) bool { return f.needsClock }) {
		build = harness.WithSettableClock(t)
	}
	build.Binary(t) // the compiler's fsyncs must not be intercepted
	o.Manual = true
	c.Nodes = harness.StartNodes(t, o)
	for _, n := range c.All {
		h := &host{Node: n, cluster: c, clock: harness.NewClock(t)}
		if slices.ContainsFunc(faults, func(f nodeFault) bool { return f.needsMount }) {
			h.disk = loopdisk.New(t)
			n.Data = h.disk.Dir
		}
		n.Build, n.Env, c.hosts[n] = build, append(n.Env, harness.ClockVariable+"="+h.clock.File), h
		h.start()
	}
	c.AwaitReady()
	awaitClusterStatus(t, c.URL, "a balanced cluster", isBalanced)
	return c
}

var roles = []string{"leader", "follower"}

// victim returns the leader of the meta group and the buckets, or a follower. It prefers a follower that is in service.
func (c *faultyCluster) victim(role string) *host {
	leader := c.ConcentrateLeaders()
	if role == "leader" {
		return c.hosts[leader]
	}
	followers := leader.Others()
	return c.hosts[followers[max(slices.IndexFunc(followers, (*harness.Node).Ready), 0)]]
}

// supervise waits for d. Like a service manager, it starts a node within a second after the node has exited by itself.
func (c *faultyCluster) supervise(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); {
		harness.Wait(c.t, min(time.Second, time.Until(end)))
		for _, h := range c.hosts {
			if h.Ended() && !h.isDown {
				c.t.Logf("%s exited with code %d and is started again", h.Name, h.Exit(harness.Timeout))
				h.start()
			}
		}
	}
}

func (h *host) start() {
	h.isDown = false
	h.fsync.Start(h.cluster.t, h.Start)
}

func (h *host) takeDown(end func()) (repair func()) {
	h.isDown = true
	end()
	return h.start
}

func (h *host) delayFsync(delay time.Duration) (repair func()) {
	h.fsync.SetDelay(delay)
	return func() { h.fsync.SetDelay(0) }
}

func (h *host) failFsync() (repair func()) {
	h.fsync.SetError(syscall.EIO)
	return func() { h.fsync.SetError(0) }
}

func (h *host) stepClock(offset time.Duration) (repair func()) {
	h.clock.Set(offset)
	return func() {
		h.clock.Set(0)
		harness.Wait(h.cluster.t, time.Second) // the node must read it before another clock steps, or both would be a majority
	}
}

// throttleLinks limits the host's routes to 1 Mbit/s.
func (h *host) throttleLinks() (repair func()) {
	set := func(isThrottled bool) {
		h.isThrottled = isThrottled
		h.cluster.Heal()
		for _, other := range h.cluster.hosts {
			if other.isThrottled {
				other.Throttle(1_000_000 / 8)
			}
		}
	}
	set(true)
	return func() { set(false) }
}

func limitCPU(t testing.TB, n *harness.Node, cores float64) (lift func()) {
	t.Helper()
	lift, err := cpulimit.Start(t.Context(), n.PID(), cores)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(lift)
	return lift
}
