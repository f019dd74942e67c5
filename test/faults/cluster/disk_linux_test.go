//go:build integration

package cluster_test

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/loopdisk"
)

// The node can neither create standby.json nor flush anything, and the quorum needs it before its disk is repaired.
func TestFailingDisk_PutsNodeOnStandbyUntilItCanWrite(t *testing.T) {
	c := startFaultyCluster(t)
	victim := c.victim("leader")
	if err := os.Mkdir(filepath.Join(victim.Data, "standby.json"), 0o700); err != nil {
		t.Fatal(err)
	}
	repair := victim.failFsync()
	victim.AwaitOutput(regexp.MustCompile(`node is on standby.*a write to its disk failed`))
	if victim.Ready() {
		t.Error("got a ready node, want it unready")
	}
	victim.Others()[0].Kill()
	victim.AwaitOutput(regexp.MustCompile(`cannot return because a write failed`))
	repair()
	startRuns(t, c.Nodes)
}

// The kernel ends the process only after the thaw, but its shards must move before.
func TestSoakHungDisk_DoesNotDelayPlannedStop(t *testing.T) {
	c := startFaultyCluster(t, nodeFault{needsMount: true})
	load, victim := startRuns(t, c.Nodes), c.victim("leader")
	func() {
		defer victim.disk.Freeze()()
		victim.Terminate()
		victim.AwaitOutput(regexp.MustCompile(`stopped without a handover`))
		load.awaitProgress()
	}()
	if code := victim.Exit(harness.Timeout); code != 0 {
		t.Errorf("got the exit code %d, want 0", code)
	}
}

func TestSoakHungDisk_MakesSingleNodeUnready(t *testing.T) {
	disk, health := loopdisk.New(t), healthAddress(porttest.Address(t))
	m := harness.StartOn(t, disk.Dir, "--health", string(health))
	harness.StartWorkload(t, m, 50).TolerateErrors(func() {
		defer disk.Freeze()()
		harness.Await(t, "the node is unready", func() bool { return !health.isReady() })
	})
	harness.Await(t, "the node is ready again", health.isReady)
}
