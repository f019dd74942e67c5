//go:build integration

package storage_test

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/test/harness"
)

// Patterns of a node's files. GROUP stands for the Raft group of the router's stream.
const (
	stream     = "$G/streams/WAYBILL_ROUTER_0/"
	group      = "$SYS/_js_/GROUP/"
	metaGroup  = "$SYS/_js_/_meta_/"
	innerBlock = stream + "msgs/2.blk"
	raftBlock  = group + "msgs/*.blk"
)

// fileKinds lists every kind of JetStream file. Damage to an essential one must make the node copy its data again.
// The server can rebuild the others, or may replace them before the damage matters.
var fileKinds = []struct {
	pattern     string
	isEssential bool
}{
	{stream + "msgs/1.blk", true},
	{innerBlock, true},
	{stream + "msgs/*.blk", false},
	{stream + "msgs/index.db", false},
	{stream + "meta.inf", true},
	{stream + "meta.sum", true},
	{"$G/streams/KV_WAYBILL_MESH/msgs/*.blk", true},
	{raftBlock, false},
	{group + "msgs/index.db", false},
	{group + "meta.inf", true},
	{group + "meta.sum", true},
	{group + "snapshots/snap.*", false},
	{group + "tav.idx", false},
	{group + "peers.idx", false},
	{metaGroup + "msgs/*.blk", false},
	{metaGroup + "snapshots/snap.*", false},
	{metaGroup + "commit.idx", false},
	{"high-water.json", false},
}

// mutation damages a file of the given size.
type mutation func(f *os.File, size int64) error

func flipBit(f *os.File, size int64) error {
	b := make([]byte, 1)
	_, _ = f.ReadAt(b, size/2) // an empty file gains a byte
	_, err := f.WriteAt([]byte{b[0] ^ 4}, size/2)
	return err
}

func truncate(f *os.File, size int64) error { return f.Truncate(size / 2) }
func empty(f *os.File, _ int64) error       { return f.Truncate(0) }
func remove(f *os.File, _ int64) error      { return os.Remove(f.Name()) }

var mutations = map[string]mutation{"flip": flipBit, "truncate": truncate, "empty": empty, "delete": remove}

// damage applies m to the last of the files in a data directory that match pattern. If the server has not written
// such a file yet, damage creates it.
func damage(t *testing.T, data, pattern string, m mutation) {
	t.Helper()
	root := os.DirFS(filepath.Join(data, "jetstream"))
	groups, _ := fs.Glob(root, "$SYS/_js_/S-*/meta.inf")
	for _, file := range groups {
		if meta, _ := fs.ReadFile(root, file); bytes.Contains(meta, []byte(filepath.Base(stream))) {
			pattern = strings.Replace(pattern, "GROUP", filepath.Base(filepath.Dir(file)), 1)
		}
	}
	files, _ := fs.Glob(root, pattern)
	if len(files) == 0 {
		t.Logf("creating %s", pattern)
		files = []string{strings.Replace(pattern, "*", "1.1", 1)}
	}
	f, err := os.OpenFile(filepath.Join(data, "jetstream", files[len(files)-1]), os.O_RDWR|os.O_CREATE, 0o600)
	must(t, err)
	defer f.Close()
	info, err := f.Stat()
	must(t, err)
	must(t, m(f, info.Size()))
}

// startFilled starts three nodes whose one router stream has four blocks.
func startFilled(t *testing.T) (*harness.Nodes, *history) {
	t.Helper()
	c := harness.StartNodes(t, harness.NodeOptions{Args: []string{"--shards", "1"}})
	h := newHistory(t, c.Mesh)
	h.store(280, 100_000)
	awaitVerified(t, c.Mesh)
	return c, h
}

// routerLeader returns the node that leads the router's stream.
func routerLeader(t *testing.T, c *harness.Nodes) *harness.Node {
	t.Helper()
	var match []string
	harness.Await(t, "the router's stream has a leader", func() bool {
		match = regexp.MustCompile(`WAYBILL_ROUTER_0 +1 +(n\d)`).FindStringSubmatch(c.Run("cluster", "status").Stdout)
		return match != nil
	})
	return c.Node(match[1])
}

// replaceOthers replaces the other disks as the guide describes, so that all data comes from n.
func replaceOthers(t *testing.T, c *harness.Nodes, n *harness.Node) {
	t.Helper()
	for _, other := range n.Others() {
		awaitVerified(t, c.Mesh)
		other.Wipe()
		other.Start()
	}
	awaitVerified(t, c.Mesh)
}

// The victims take turns, so each node later copies its data from nodes that were damaged before.
func TestSoakDamageMatrix_KeepsMessages(t *testing.T) {
	t.Parallel()
	for name, m := range mutations {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, h := startFilled(t)
			for cell := range 2 * len(fileKinds) {
				kind, isRunning, n := fileKinds[cell/2], cell%2 == 1, c.All[cell%len(c.All)]
				h.store(10, 1000)
				if !isRunning {
					n.Stop()
				}
				damage(t, n.Data, kind.pattern, m)
				if !isRunning {
					n.Start()
				}
				h.store(10, 1000)
				awaitVerified(t, c.Mesh)
				repaired := wasRepaired(t, n)
				t.Logf("%s of %s (running: %v): repaired: %v", kind.pattern, n.Name, isRunning, repaired)
				if kind.isEssential && !repaired || slices.ContainsFunc(n.Others(), func(other *harness.Node) bool { return wasRepaired(t, other) }) {
					t.Errorf("%s: want %s and no other node to be repaired", kind.pattern, n.Name)
				}
			}
			replaceOthers(t, c, c.All[0])
			h.finish()
		})
	}
}

var standbyLine = regexp.MustCompile(`node is on standby.*damaged`)

func TestRunningLeader_RepairsItself(t *testing.T) {
	t.Parallel()
	c, h := startFilled(t)
	n := routerLeader(t, c)
	damage(t, n.Data, innerBlock, flipBit)
	n.AwaitOutput(regexp.MustCompile(`node is on standby.*2\.blk`))
	h.store(10, 1000)
	awaitVerified(t, c.Mesh)
	if !wasRepaired(t, n) {
		t.Error("the damaged data was not set aside")
	}
	if !testing.Short() {
		replaceOthers(t, c, n)
	}
	h.finish()
}

func TestVerify_ReportsSilentCorruption(t *testing.T) {
	t.Parallel()
	c, h := startFilled(t)
	damage(t, c.All[0].Data, innerBlock, func(f *os.File, size int64) error {
		info, err := f.Stat()
		must(t, err)
		return errors.Join(flipBit(f, size), os.Chtimes(f.Name(), time.Time{}, info.ModTime()))
	})
	if r := harness.Current.Run(t, c.All[0].URL, "cluster", "verify"); r.Code != 9 || !strings.Contains(r.Stdout, "2.blk") {
		t.Errorf("got %+v, want exit code 9 and the damaged file", r)
	}
	awaitVerified(t, c.Mesh)
	h.finish()
}

func TestEmptiedBlock_DoesNotSpread(t *testing.T) {
	t.Parallel()
	c, h := startFilled(t)
	n := c.All[0]
	n.Stop()
	damage(t, n.Data, innerBlock, empty)
	n.Start()
	n.AwaitOutput(standbyLine)
	replaceOthers(t, c, n)
	h.finish()
}

// Only the damaged node and one other have the latest messages, and that other node starts last.
func TestDamagedNode_FormsNoMajorityWithNodeBehind(t *testing.T) {
	t.Parallel()
	c, h := startFilled(t)
	damaged, intact, behind := c.All[0], c.All[1], c.All[2]
	for _, m := range []mutation{flipBit, truncate, empty, remove} {
		behind.Stop()
		h.store(50, 1000)
		damaged.Kill()
		intact.Kill()
		damage(t, damaged.Data, raftBlock, m)
		damaged.Start()
		behind.Start()
		behind.AwaitOutput(regexp.MustCompile(`no quorum.*n1 is on standby`))
		intact.Start()
		awaitVerified(t, c.Mesh)
	}
	h.finish()
}

func TestDamagedMajority_StopsAndKeepsFiles(t *testing.T) {
	t.Parallel()
	c, h := startFilled(t)
	victims := c.All[:2]
	for _, n := range victims {
		n.Kill()
	}
	for _, n := range victims {
		damage(t, n.Data, innerBlock, flipBit)
		n.Start()
	}
	awaitCommand(t, c.All[2].URL, "status", 9, `unavailable: no quorum.*n1 is on standby.*keeps that data.*n2 is on standby.*keeps that data`)
	for _, n := range victims {
		if n.Ready() || wasRepaired(t, n) {
			t.Errorf("%s is ready or has moved its data", n.Name)
		}
	}
	victims[0].Kill()
	damage(t, victims[0].Data, innerBlock, flipBit) // restores the bit
	victims[0].Start()
	awaitVerified(t, c.Mesh)
	h.finish()
}

func TestSingleNode_ReportsDamageAndRefusesToStart(t *testing.T) {
	t.Parallel()
	m := harness.Start(t, "--shards", "1")
	newHistory(t, m).store(280, 100_000)
	awaitVerified(t, m)
	damage(t, m.Data, innerBlock, empty)
	awaitCommand(t, m.URL, "status", 9, `degraded.*2\.blk`)
	awaitCommand(t, m.URL, "verify", 9, `2\.blk`)
	m.Kill()
	if p := harness.Up(t, m.Data); p.Exit(harness.Timeout) == 0 || !strings.Contains(p.Output(), "2.blk") {
		t.Errorf("got %s, want a refusal that names the file", p.Output())
	}
}

func TestBrokenLink_PutsOneEndOnStandby(t *testing.T) {
	t.Parallel()
	c := harness.StartNodes(t, harness.NodeOptions{Proxied: true})
	workload := harness.StartWorkload(t, c.Mesh, 50)
	workload.Progress()
	n1, n2, n3 := c.All[0], c.All[1], c.All[2]
	workload.TolerateErrors(func() {
		n1.Block(n2)
		n2.Block(n1)
		n2.AwaitOutput(regexp.MustCompile(`node is on standby`))
		n2.Kill() // a node that starts with a broken link must notice it too
		must(t, os.Remove(filepath.Join(n2.Data, "standby.json")))
		n2.Start()
		n2.AwaitOutput(regexp.MustCompile(`node is on standby`))
		for _, n := range n2.Others() {
			awaitCommand(t, n.URL, "status", 9, `degraded: node n2 is on standby: the link between n1 and n2 is broken\n`)
		}
	})
	workload.Exercise()
	workload.TolerateErrors(func() { n1.Kill() }) // n2 is needed for the majority again
	n2.AwaitReady()
	c.Heal()
	n1.Start()
	awaitVerified(t, c.Mesh)
	if strings.Contains(n3.Output(), "going on standby") {
		t.Error("n3 went on standby")
	}
	workload.Finish()
}
