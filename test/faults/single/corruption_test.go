//go:build integration

package single_test

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// corruptions lists ways to damage a log file.
var corruptions = map[string]func(path string, content []byte) error{
	"bytes changed in the middle": func(path string, content []byte) error {
		middle := len(content) / 2
		for i := range 16 {
			content[middle+i] ^= 0x55
		}
		return os.WriteFile(path, content, 0o600)
	},
	"truncated": func(path string, content []byte) error {
		return os.WriteFile(path, content[:len(content)-len(content)/3], 0o600)
	},
	"deleted": func(path string, _ []byte) error { return os.Remove(path) },
	"zeroed": func(path string, content []byte) error {
		return os.WriteFile(path, make([]byte, len(content)), 0o600)
	},
}

// Startup must fail on a corrupt store without modifying the files. With --accept-loss, the mesh
// starts with the surviving messages.
func TestCorruptStore_RequiresAcceptLoss(t *testing.T) {
	t.Parallel()
	for name, damage := range corruptions {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const messages = 300
			m := harness.Start(t)
			c := m.Connect()
			for i := range messages {
				publish(t, c, "e-"+strconv.Itoa(i%30), "r", []byte(strings.Repeat("x", 1000)))
			}
			m.Terminate()
			m.Exit(harness.Timeout)
			path := largest(t, filepath.Join(m.Data, "jetstream"), "WAYBILL_ROUTER", ".blk")
			content, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			if err := damage(path, content); err != nil {
				t.Fatal(err)
			}
			checkStartFails(t, m.Data)
			m.RestartWith("--accept-loss")
			h := newManualHandler()
			handleSurvivors(t, m, countSurvivors(t, m, messages), h)
			m.Terminate()
			m.RestartWith() // --accept-loss is needed only once
			id := publish(t, m.Connect(), "e-1", "r", []byte("new"))
			wantDelivery(t, h.next(t), id, 1, 0)
			h.results <- nil
		})
	}
}

func checkStartFails(t *testing.T, data string) {
	t.Helper()
	before := blocks(t, data)
	p := harness.Up(t, data)
	if code := p.Exit(harness.Timeout); code == 0 {
		t.Error("got exit code 0 on a corrupt store, want a failure")
	}
	out := p.Output()
	for _, word := range []string{"router", "waybill up --accept-loss"} {
		if !strings.Contains(strings.ToLower(out), word) {
			t.Errorf("output does not contain %q", word)
		}
	}
	t.Logf("output: %s", out)
	after := blocks(t, data)
	for path, content := range before {
		if !isPreserved(content, after[path]) {
			t.Errorf("%s was modified: %d bytes before, %d after", path, len(content), len(after[path]))
		}
	}
}

// isPreserved reports whether a block survived the failed startup. The server may truncate a torn
// final record, and services that start before the corruption is detected may append records.
func isPreserved(before, after []byte) bool {
	const record = 8 << 10 // larger than any record in this test
	if len(bytes.Trim(before, "\x00")) == 0 {
		return true // a zeroed block has no data to preserve
	}
	return bytes.HasPrefix(after, before) || bytes.HasPrefix(before, after) && len(before)-len(after) < record
}

// countSurvivors returns the number of remaining messages and checks that some were lost.
func countSurvivors(t *testing.T, m *harness.Mesh, published int64) (left int64) {
	t.Helper()
	for _, q := range m.Queues("e-*") {
		left += q.Ready
	}
	t.Logf("%d of %d messages are left", left, published)
	if left >= published {
		t.Error("the corruption did not affect any message")
	}
	return left
}

func handleSurvivors(t *testing.T, m *harness.Mesh, left int64, h *manualHandler) {
	t.Helper()
	c := m.Connect()
	for i := range 30 {
		work(t, c, "e-"+strconv.Itoa(i), "r", h.run, client.Concurrency(1000))
	}
	for range left {
		h.next(t)
		h.results <- nil
	}
	m.AwaitIdle("e-*", harness.Timeout)
	h.wantNone(t)
}

// largest returns the largest file below root whose path contains part and ends with suffix.
func largest(t *testing.T, root, part, suffix string) (path string) {
	t.Helper()
	size := int64(-1)
	walk(t, root, func(p string, info fs.FileInfo) {
		if strings.Contains(p, part) && strings.HasSuffix(p, suffix) && info.Size() > size {
			path, size = p, info.Size()
		}
	})
	if size <= 0 {
		t.Fatalf("no %s of %s below %s", suffix, part, root)
	}
	return path
}

// blocks returns the contents of all JetStream block files by path.
func blocks(t *testing.T, data string) map[string][]byte {
	t.Helper()
	contents := make(map[string][]byte)
	walk(t, data, func(path string, _ fs.FileInfo) {
		if !strings.HasSuffix(path, ".blk") {
			return
		}
		content, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		contents[path] = content
	})
	return contents
}

func walk(t *testing.T, root string, visit func(path string, info fs.FileInfo)) {
	t.Helper()
	err := filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		info, err := entry.Info()
		if err == nil {
			visit(path, info)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

// The error must name the owning process, which keeps working.
func TestDataDir_RejectsSecondProcess(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	second := harness.Up(t, m.Data)
	if code := second.Exit(harness.Timeout); code == 0 {
		t.Error("second process exited with code 0, want a failure")
	}
	pid := strconv.Itoa(m.Process().PID())
	if out := second.Output(); !strings.Contains(out, pid) || !strings.Contains(out, m.Data) {
		t.Errorf("output does not name process %s and %s:\n%s", pid, m.Data, out)
	}
	c := m.Connect()
	h := newManualHandler()
	work(t, c, "e", "r", h.run)
	id := publish(t, c, "e", "r", nil)
	wantDelivery(t, h.next(t), id, 1, 0)
	h.results <- nil
}
