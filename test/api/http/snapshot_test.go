//go:build integration

package http_test

import (
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestSnapshot_IsValidOnlyOnItsOwnStorage(t *testing.T) {
	t.Parallel()
	own, other := harness.Start(t), harness.Start(t)
	for _, m := range []*harness.Mesh{own, other} {
		harness.Publish(t, m.Connect(), client.Queue("z", "q"), "{}")
	}
	// The restored copy has the same messages at the same positions, but gives the next positions to other messages.
	file, data := filepath.Join(t.TempDir(), "backup"), filepath.Join(t.TempDir(), "data")
	mustRun := func(m *harness.Mesh, args ...string) {
		if result := m.Run(args...); result.Code != harness.ExitOK {
			t.Fatalf("%q: got exit code %d, want 0:\n%s", args, result.Code, result.Stderr)
		}
	}
	mustRun(own, "backup", file)
	mustRun(own, "restore", file, "--data", data)
	restored := harness.StartOn(t, data)
	mustRun(restored, "mesh", "resume")
	for path, body := range map[string]document{
		"/queues/purge":      {"queue": "z/q", "delayed": true},
		"/delayed/release":   {"all": true},
		"/delayed/cancel":    {"all": true},
		"/executions/z/skip": {"all": true},
		"/tasks":             {"kind": "discard", "all": true},
	} {
		body["dry_run"] = true
		counted := read[document](t, send(t, own.HTTP, "POST", api+path, body), http.StatusOK)
		body["dry_run"], body["snapshot"] = false, counted["snapshot"]
		for name, m := range map[string]*harness.Mesh{"another mesh": other, "a restored copy": restored} {
			refusal := read[document](t, send(t, m.HTTP, "POST", api+path, body), http.StatusBadRequest)
			if detail, _ := refusal["detail"].(string); !strings.Contains(detail, "repeat the dry run on this mesh") {
				t.Errorf("%s on %s: got %v, want the refusal of the snapshot", path, name, refusal)
			}
		}
		read[document](t, send(t, own.HTTP, "POST", api+path, body), http.StatusOK)
	}
	if got, want := [...]int64{own.Queue("z", "q").Ready, other.Queue("z", "q").Ready, restored.Queue("z", "q").Ready}, [...]int64{0, 1, 1}; got != want {
		t.Errorf("got %v ready messages on the snapshot's mesh, the other and the copy, want %v", got, want)
	}
}
