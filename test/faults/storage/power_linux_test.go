//go:build integration

package storage_test

import (
	"context"
	"errors"
	"os"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/loopdisk"
)

// cutPower freezes the processes, shuts their file systems down without flushing the data or the journal, and mounts
// them again.
func cutPower(t *testing.T, processes []*harness.Process, disks []*loopdisk.Disk) {
	t.Helper()
	const ext4Shutdown, noLogFlush = 0x8004587d, 2
	for _, p := range processes {
		p.Pause()
	}
	for _, d := range disks {
		dir, err := os.Open(d.Dir)
		must(t, err)
		must(t, errors.Join(unix.IoctlSetPointerInt(int(dir.Fd()), ext4Shutdown, noLogFlush), dir.Close()))
	}
	for i, d := range disks {
		processes[i].Kill()
		loopdisk.Run(t, "umount", d.Dir)
		d.Mount()
	}
}

const powerFailures = 25

var (
	payloadSizes = []int{128, 4000, 60_000, 300_000, 1 << 20}
	// servedRoutes have workers, so that their streams are also compacted.
	servedRoutes = []string{"a", "b", "c"}
)

// underLoad calls cut while messages of the given size are being published. Each publisher sends about 4 MB/s at most.
func (h *history) underLoad(size int, duration time.Duration, cut func()) {
	h.store(1, size)
	ctx, cancel := context.WithCancel(h.t.Context())
	var publishers sync.WaitGroup
	defer publishers.Wait()
	defer cancel()
	for _, route := range append([]string{keptRoute}, servedRoutes...) {
		publishers.Go(func() {
			for mesh.Sleep(ctx, 10*time.Millisecond+time.Duration(size)*250) {
				_ = h.publish(ctx, route, size) // only confirmed messages count
			}
		})
	}
	harness.Wait(h.t, duration)
	cut()
}

// checkPowerFailures repeats cut and restart under load.
func checkPowerFailures(t *testing.T, m *harness.Mesh, cut, restart func()) {
	t.Helper()
	h, random := newHistory(t, m), harness.Random(t)
	for _, route := range servedRoutes {
		h.work(route)
	}
	for round := range powerFailures {
		size := payloadSizes[round%len(payloadSizes)]
		h.underLoad(size, time.Duration(500+random.IntN(5000))*time.Millisecond, cut)
		t.Logf("power failure %d with payloads of %d bytes", round+1, size)
		restart()
	}
	awaitVerified(t, m)
	h.finish()
}

func TestSoakPower_SingleNodeKeepsMessages(t *testing.T) {
	d := loopdisk.New(t)
	m := harness.StartOn(t, d.Dir)
	checkPowerFailures(t, m, func() { cutPower(t, []*harness.Process{m.Process()}, []*loopdisk.Disk{d}) }, m.Restart)
}

func startOnDisks(t *testing.T, args ...string) (c *harness.Nodes, disks []*loopdisk.Disk) {
	t.Helper()
	c = harness.StartNodes(t, harness.NodeOptions{Args: args, Configure: func(n *harness.Node) {
		d := loopdisk.New(t)
		n.Data, disks = d.Dir, append(disks, d)
	}})
	return c, disks
}

func TestSoakPower_ClusterKeepsMessages(t *testing.T) {
	c, disks := startOnDisks(t)
	checkPowerFailures(t, c.Mesh, func() {
		cutPower(t, []*harness.Process{c.All[0].Process, c.All[1].Process, c.All[2].Process}, disks)
	}, func() {
		for _, n := range c.All {
			n.Start()
		}
		c.AwaitReady()
		if slices.ContainsFunc(c.All, func(n *harness.Node) bool { return wasRepaired(t, n) }) {
			t.Fatal("a node took the loss of unsynced writes for damage")
		}
	})
}

// This control shows that cutPower loses unsynced writes. The workers survive, and remember their outcomes.
func TestSoakPower_IntervalSyncLosesOnlyEarlierMessages(t *testing.T) {
	d := loopdisk.New(t)
	m := harness.StartOn(t, d.Dir, "--sync", "2m")
	h := newHistory(t, m)
	for _, route := range servedRoutes {
		h.work(route)
	}
	var restarted time.Time
	for _, size := range payloadSizes {
		h.underLoad(size, 3*time.Second, func() { cutPower(t, []*harness.Process{m.Process()}, []*loopdisk.Disk{d}) })
		m.Restart()
		restarted = time.Now()
		for i := range 900 {
			must(t, h.publish(t.Context(), servedRoutes[i%len(servedRoutes)], 128))
		}
		harness.Await(t, "every later message is handled", func() bool { return h.missing(restarted) == 0 })
	}
	h.work(keptRoute)
	m.AwaitIdle(executionPrefix+"*", harness.Timeout)
	lost := h.missing(time.Time{})
	t.Logf("%d earlier messages were lost", lost)
	if lost == 0 {
		t.Error("the power failures lost no unsynced write")
	}
}

// One node has flushed writes that the majority loses, and starts after the majority has replaced them.
func TestSoakPower_DivergedReplicaRepairsItself(t *testing.T) {
	c, disks := startOnDisks(t, "--sync", "2m")
	earlier := newHistory(t, c.Mesh)
	awaitVerified(t, c.Mesh)
	loopdisk.Run(t, "sync", "--file-system", disks[0].Dir, disks[1].Dir)
	earlier.store(100, 5000)
	loopdisk.Run(t, "sync", "--file-system", disks[2].Dir)
	cutPower(t, []*harness.Process{c.All[0].Process, c.All[1].Process, c.All[2].Process}, disks)
	c.All[0].Start()
	c.All[1].Restart()
	later := newHistory(t, c.Mesh)
	later.store(20, 5000)
	c.All[2].Start()
	c.All[2].AwaitOutput(regexp.MustCompile(`node is on standby.*differ`))
	awaitVerified(t, c.Mesh)
	later.finish()
}

func TestSoakFullDisk_PutsNodeOnStandby(t *testing.T) {
	c, disks := startOnDisks(t)
	h, n := newHistory(t, c.Mesh), c.All[0]
	free := disks[0].Fill(100 << 20)
	awaitCommand(t, c.URL, "status", 9, `degraded: node n1 is on standby: its disk has \d+ MiB free[^;]*\n`)
	if n.Ready() {
		t.Error("the node is ready")
	}
	for i := range 64 {
		harness.Publish(t, h.client, client.Queue(harness.ExecutionInShard("spread", i), strconv.Itoa(i)), "x")
	}
	h.store(10, 1000)
	free()
	awaitVerified(t, c.Mesh)

	n.Stop()
	free = disks[0].Fill(100 << 20)
	damage(t, n.Data, stream+"meta.inf", flipBit)
	n.Start()
	awaitCommand(t, c.URL, "status", 9, `n1 is on standby.*cannot copy the data again because its disk`)
	free()
	awaitVerified(t, c.Mesh)
	h.finish()
}

// mountMemory returns the directory of a new tmpfs.
func mountMemory(t *testing.T, size string) string {
	t.Helper()
	dir := t.TempDir()
	loopdisk.Run(t, "mount", "-t", "tmpfs", "-o", "size="+size, "tmpfs", dir)
	t.Cleanup(func() { loopdisk.Run(t, "umount", "--lazy", dir) })
	return dir
}

// fillQuota publishes 256 KiB to one shard after the other, and returns the MiB stored before the first refusal.
func fillQuota(t *testing.T, m *harness.Mesh) int {
	t.Helper()
	c, payload := m.Connect(), make([]byte, 256<<10)
	for i := 0; ; i++ {
		_, err := c.Publish(t.Context(), client.Queue(harness.ExecutionInShard("fill", i%12), strconv.Itoa(i%12)), payload)
		if protocol.CodeOf(err) == protocol.CodeQuotaExceeded {
			t.Logf("after %d MiB: %v", i/4, err)
			return i / 4
		}
		must(t, err)
		harness.Wait(t, 40*time.Millisecond) // routers learn of each other's backlog with a delay
	}
}

func TestSoakFullDisk_ClusterHasQuotaOfSingleNode(t *testing.T) {
	want := fillQuota(t, harness.StartOn(t, mountMemory(t, "400M")))
	sizes := map[string]string{"n1": "250M", "n2": "400M", "n3": "400M"} // the backlog also fits the small disk
	c := harness.StartNodes(t, harness.NodeOptions{Configure: func(n *harness.Node) { n.Data = mountMemory(t, sizes[n.Name]) }})
	awaitCommand(t, c.URL, "status", 0, "healthy")
	if got := fillQuota(t, c.Mesh); got < want*85/100 || got > want*105/100 { // Raft logs take some space
		t.Errorf("got %d MiB, want about the %d MiB of a single node", got, want)
	}
}
