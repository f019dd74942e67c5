package harness

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness/repo"
	"github.com/waybill-mq/waybill/test/harness/sdkclient"
	"github.com/waybill-mq/waybill/tools/baseline"
)

// Baseline returns the build of the release that the file BASELINE names. It fails the test if the
// checkout lacks that commit.
func Baseline(t testing.TB) *Build {
	t.Helper()
	b, err := baselineBuild()
	if err != nil {
		t.Fatal(err)
	}
	return b
}

var baselineBuild = sync.OnceValues(func() (*Build, error) {
	release, err := baseline.Read()
	if err != nil {
		return nil, err
	}
	source, err := baseline.Export(context.Background())
	return &Build{Version: release.Version, source: source}, err
})

// Edit is a change to a source file of the working tree.
type Edit struct {
	File    string // relative to the repository root
	Pattern string // a regular expression that must match exactly once
	With    string // the replacement, in which ${0} is the match and ${1} its first group
}

// Patched returns a build of the working tree with the edits applied, which reports name as its
// version and is usable until the test ends. The working tree is not changed. An edit that no longer
// applies fails the test.
func Patched(t testing.TB, name string, edits ...Edit) *Build {
	t.Helper()
	root := repo.Root()
	files := make(map[string]string)
	for _, e := range edits {
		original := filepath.Join(root, e.File)
		text, err := os.ReadFile(cmp.Or(files[original], original))
		must(t, err)
		pattern := regexp.MustCompile(e.Pattern)
		if n := len(pattern.FindAll(text, -1)); n != 1 {
			t.Fatalf("the patch %s no longer applies: got %d matches of %q in %s, want 1; adapt the edit to the code", name, n, e.Pattern, e.File)
		}
		files[original] = filepath.Join(t.TempDir(), filepath.Base(original))
		must(t, os.WriteFile(files[original], pattern.ReplaceAll(text, []byte(e.With)), 0o644))
	}
	return &Build{Version: name, flags: []string{overlayFlag(t, files)}}
}

// overlayFlag returns a flag that makes go build read the values of files in place of their keys. An
// empty value removes the file.
func overlayFlag(t testing.TB, files map[string]string) string {
	t.Helper()
	text, err := json.Marshal(map[string]any{"Replace": files})
	must(t, err)
	path := filepath.Join(t.TempDir(), "overlay.json")
	must(t, os.WriteFile(path, text, 0o644))
	return "-overlay=" + path
}

const sdkClientDir = "test/harness/sdkclient"

// ProgramWithSDK compiles the working tree's program dir/cmd/name against the SDK of b, and returns the program's path.
// The packages at and below dir are those of the working tree. dir is relative to the repository root. flags are for go build.
func (b *Build) ProgramWithSDK(t testing.TB, dir, name string, flags ...string) string {
	t.Helper()
	if b.source != "" {
		files := make(map[string]string)
		for _, file := range filesBelow(t, b.source, dir) {
			files[filepath.Join(b.source, file)] = ""
		}
		for _, file := range filesBelow(t, repo.Root(), dir) {
			files[filepath.Join(b.source, file)] = repo.Path(file)
		}
		flags = append(flags, overlayFlag(t, files))
	}
	return filepath.Join(b.compile(t, flags, module+dir+"/cmd/"+name), name)
}

// filesBelow returns the files below dir, which need not exist. All paths are relative to root.
func filesBelow(t testing.TB, root, dir string) (files []string) {
	t.Helper()
	err := fs.WalkDir(os.DirFS(root), dir, func(name string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			files = append(files, name)
		}
		return err
	})
	if !errors.Is(err, fs.ErrNotExist) {
		must(t, err)
	}
	return files
}

// connectSDK returns a client that runs the SDK of b in a child process until the test ends.
func (b *Build) connectSDK(t testing.TB, m *Mesh) sdkclient.Client {
	t.Helper()
	path := b.ProgramWithSDK(t, sdkClientDir, "sdkclient", "-trimpath=false") // the program reports the path of its SDK's source
	sdk := filepath.Join(cmp.Or(b.source, repo.Root()), "pkg", "client")
	cmd := exec.Command(path, m.URL)
	cmd.Env = environment("NATS_NKEY="+m.logins.Worker.NKey, "NATS_CA="+m.logins.Worker.CA)
	requests, err := cmd.StdinPipe()
	must(t, err)
	replies, stdout, err := os.Pipe()
	must(t, err)
	var running sync.WaitGroup
	t.Cleanup(func() { running.Wait(); replies.Close() }) // runs after the process was killed
	spawn(t, "SDK "+b.Version, cmd, stdout)
	stdout.Close()
	remote := sdkclient.NewRemote(struct {
		io.Reader
		io.WriteCloser
	}{replies, requests})
	running.Go(func() { remote.Run(t.Context()) })
	if file, err := remote.Source(t.Context()); err != nil || filepath.Dir(file) != sdk {
		t.Fatalf("SDK %s: got source file %q (error: %v), want one in %s", b.Version, file, err, sdk)
	}
	return remote
}

// RequireVersions fails the test unless each running instance reports the version of its Build.
func (m *Separate) RequireVersions() {
	m.t.Helper()
	want := make(map[string]string)
	for _, i := range m.Instances() {
		if !i.Ended() {
			want[i.Service+" "+i.Name] = i.Build.Version
		}
	}
	m.requireVersions(want)
}

// RequireVersions fails the test unless each service of each running node reports the version of the
// node's Build.
func (c *Nodes) RequireVersions() {
	c.t.Helper()
	want := make(map[string]string)
	for _, n := range c.Running() {
		for _, service := range Services {
			want[service+" "+n.Name] = n.Build.Version
		}
	}
	c.requireVersions(want)
}

// requireVersions compares the versions that the instances report with want, whose keys have the form
// "SERVICE INSTANCE".
func (m *Mesh) requireVersions(want map[string]string) {
	m.t.Helper()
	got := make(map[string]string)
	Await(m.t, "every instance reports its version", func() bool {
		for _, r := range gather[wire.Ready](m, wire.OpReady.Subject, protocol.Empty{}, requestTimeout, len(want)) {
			got[r.Service+" "+r.Instance] = strings.TrimPrefix(r.Version, "0.0.0+") // the prefix of a version such as dev
		}
		return len(got) >= len(want)
	})
	if !maps.Equal(got, want) {
		m.t.Fatalf("got versions %v, want %v", got, want)
	}
}

// Roll restarts the nodes with the build b, one at a time, as an operator does in a rolling upgrade. It
// calls restarted after each node, once the cluster can lose the next one.
func (c *Nodes) Roll(b *Build, restarted func()) {
	c.t.Helper()
	b.Binary(c.t) // compile before a node is down
	c.AwaitReplicated()
	for _, n := range c.All {
		n.Replace(b)
		restarted()
	}
}

// Replace restarts the node with the build b, and returns once the cluster can lose another node.
func (n *Node) Replace(b *Build) {
	n.cluster.t.Helper()
	n.Build = b
	n.Restart()
	n.cluster.AwaitReplicated()
	n.cluster.RequireVersions()
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
