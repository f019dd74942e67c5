//go:build integration

package skew_test

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/test/harness"
)

const nextFeature = "next-feature"

// nextLevel turns the working tree into a well-behaved successor with one more format level.
var nextLevel = []harness.Edit{
	{File: "internal/wire/format/level.go", Pattern: `Newest Level = \d+`, With: "${0} + 1"},
	{File: "internal/wire/format/level.go", Pattern: `var features = \[\]Requirement\{`, With: `${0}{Feature: "` + nextFeature + `", Level: Newest, Summary: "a test"},`},
}

func TestSoakNextLevel_RollsBackUntilFinalized(t *testing.T) {
	t.Parallel()
	const level = int(format.Newest)
	old, next := harness.Current, harness.Patched(t, "next-level", nextLevel...)
	next.Binary(t) // compile before the load starts
	old.ServiceBinary(t, "router")
	nodes := harness.StartNodes(t, harness.NodeOptions{})
	workload := harness.StartMixedWorkload(t, nodes.Mesh, rate, old)
	upgrade := func() {
		nodes.Roll(next, func() {
			workload.Exercise()
			status := awaitLevel(t, nodes, level)
			if !slices.ContainsFunc(status.Pending, func(f wire.UpgradeFeature) bool { return f.Name == nextFeature && f.Level == level+1 }) {
				t.Fatalf("got status %+v, want %s pending at level %d", status, nextFeature, level+1)
			}
			if last := nodes.All[len(nodes.All)-1]; last.Build == old {
				if got := nodes.Run("mesh", "upgrade", "finalize"); got.Code == 0 || !strings.Contains(got.Stderr, "CONFLICT") || !strings.Contains(got.Stderr, last.Name) {
					t.Fatalf("finalize: got %+v, want CONFLICT because of %s", got, last.Name)
				}
			}
		})
	}
	upgrade()
	nodes.Roll(old, workload.Exercise)
	upgrade()

	run(t, next, nodes.URL, "mesh", "upgrade", "finalize")
	if status := awaitLevel(t, nodes, level+1); len(status.Pending) > 0 {
		t.Errorf("got pending features %+v after finalizing, want none", status.Pending)
	}
	workload.Exercise()
	for _, service := range harness.Services {
		args := []string{"--nats", nodes.URL, "--name", "late"}
		if service == "gateway" {
			args = append(args, "--http", "127.0.0.1:0")
		}
		requireRefusal(t, harness.Service(t, service, args...))
	}
	n := nodes.All[0]
	n.Stop()
	before := describeFiles(t, n.Data)
	n.Build = old
	n.Start()
	requireRefusal(t, n.Process)
	if after := describeFiles(t, n.Data); !maps.Equal(after, before) {
		t.Errorf("the refused start changed the data directory: got %v, want %v", after, before)
	}
	n.Build = next
	n.Restart()
	nodes.AwaitReplicated()
	workload.Exercise()
	workload.Finish()
}

// awaitLevel waits until the mesh and all of its instances report the format level.
func awaitLevel(t *testing.T, nodes *harness.Nodes, level int) (status wire.UpgradeStatus) {
	t.Helper()
	harness.Await(t, fmt.Sprintf("all instances are at level %d", level), func() bool {
		status = wire.UpgradeStatus{}
		must(t, json.Unmarshal([]byte(run(t, harness.Current, nodes.URL, "mesh", "upgrade", "status", "--json")), &status))
		if status.Level != level {
			t.Fatalf("got status %+v, want level %d", status, level)
		}
		return !slices.ContainsFunc(status.Instances, func(i wire.UpgradeInstance) bool { return i.Level != level })
	})
	return status
}

func requireRefusal(t *testing.T, p *harness.Process) {
	t.Helper()
	if code := p.Exit(harness.Timeout); code <= 0 || !strings.Contains(p.Output(), "newer version of Waybill") {
		t.Errorf("got exit code %d, want a refusal to use data of a newer version:\n%s", code, p.Output())
	}
}

// describeFiles returns the modification time and content hash of everything in dir, by path.
func describeFiles(t *testing.T, dir string) map[string]string {
	t.Helper()
	files, root := make(map[string]string), os.DirFS(dir)
	must(t, fs.WalkDir(root, ".", func(name string, entry fs.DirEntry, err error) error {
		must(t, err)
		info, err := entry.Info()
		must(t, err)
		var content []byte
		if !entry.IsDir() {
			content, err = fs.ReadFile(root, name)
		}
		files[name] = fmt.Sprintf("%d %.8x", info.ModTime().UnixNano(), sha256.Sum256(content))
		return err
	}))
	return files
}
