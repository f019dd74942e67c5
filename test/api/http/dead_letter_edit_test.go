package http_test

import (
	"context"
	"errors"
	"net/http"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestDeadLetters_Edit(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	c := m.Connect()
	harness.Work(t, c, "e", "r0", func(context.Context, *client.Delivery) error { return client.Reject(errors.New("invalid")) })
	id := harness.Publish(t, c, client.Queue("e", "r0"), "{}").MessageID
	m.AwaitDead("e", "r0", 1)

	edit := func(body document) response { return send(t, m.HTTP, "POST", api+"/dead-letters/"+id+"/edit", body) }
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
	got := read[protocol.DeadLetter](t, call(t, m.HTTP, "GET", api+"/dead-letters/"+id, ""), http.StatusOK)
	if len(got.Payload) != 0 || string(got.OriginalPayload) != "{}" || got.Edits != 2 {
		t.Errorf("got %+v, want an empty payload, the original and 2 edits", got)
	}
}
