package http_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestDeadLetters_ImportAndEdit(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	const n = wire.MaxDLQImport + 1 // two batches
	id := func(i int) string { return fmt.Sprintf("01900000-0000-7000-8000-%012d", i) }
	var lines strings.Builder
	for i := range n {
		fmt.Fprintf(&lines, `{"message_id":%q,"queue":"/queue/e/r%d","payload":"e30="}`+"\n", id(i), i%3)
	}
	importLines := func(body string) response {
		return call(t, m.HTTP, "POST", api+"/dead-letters/import", body, "Content-Type", "application/jsonl")
	}
	if got := read[admin.ImportResult](t, importLines(lines.String()), http.StatusOK); got != (admin.ImportResult{Imported: n}) {
		t.Errorf("got %+v, want %d imported", got, n)
	}
	refused := importLines(lines.String() + `{"message_id":"x"}`)
	wantProblem(t, refused, http.StatusBadRequest, protocol.CodeInvalidArgs)
	if !strings.Contains(string(refused.body), "line 1002: invalid message_id") {
		t.Errorf("got %s, want an error for line 1002", refused.body)
	}
	if got := listDeadLetters(t, m, "").Total; got != n {
		t.Errorf("got %d dead letters, want %d", got, n)
	}

	edit := func(body document) response { return send(t, m.HTTP, "POST", api+"/dead-letters/"+id(0)+"/edit", body) }
	patch := []document{{"op": "add", "path": "/a", "value": 1}}
	if got := read[protocol.DeadLetter](t, edit(document{"patch": patch, "queue": "e/r0"}), http.StatusOK); string(got.Payload) != `{"a":1}` {
		t.Errorf("got the payload %q, want the patched one", got.Payload)
	}
	wantProblem(t, edit(document{}), http.StatusBadRequest, protocol.CodeInvalidArgs)
	wantProblem(t, edit(document{"patch": patch, "payload": ""}), http.StatusBadRequest, protocol.CodeInvalidArgs)
	wantProblem(t, edit(document{"patch": patch, "if_edits": 0}), http.StatusConflict, protocol.CodeConflict)
	wantProblem(t, edit(document{"patch": patch, "queue": "e/r1"}), http.StatusNotFound, protocol.CodeNotFound)
	read[protocol.DeadLetter](t, edit(document{"payload": ""}), http.StatusOK)
	read[protocol.DeadLetter](t, edit(document{"payload": []byte("dry"), "dry_run": true}), http.StatusOK)
	got := read[protocol.DeadLetter](t, call(t, m.HTTP, "GET", api+"/dead-letters/"+id(0), ""), http.StatusOK)
	if len(got.Payload) != 0 || string(got.OriginalPayload) != "{}" || got.Edits != 2 {
		t.Errorf("got %+v, want an empty payload, the original and 2 edits", got)
	}
}
