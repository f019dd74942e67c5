//go:build integration

package http_test

import (
	"net/http"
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
		refusal := read[document](t, send(t, other.HTTP, "POST", api+path, body), http.StatusBadRequest)
		if detail, _ := refusal["detail"].(string); !strings.Contains(detail, "repeat the dry run on this mesh") {
			t.Errorf("%s: got %v, want the refusal of a snapshot from another mesh", path, refusal)
		}
		read[document](t, send(t, own.HTTP, "POST", api+path, body), http.StatusOK)
	}
	if got, want := [...]int64{own.Queue("z", "q").Ready, other.Queue("z", "q").Ready}, [...]int64{0, 1}; got != want {
		t.Errorf("got %v ready messages on the snapshot's mesh and the other, want %v", got, want)
	}
}
