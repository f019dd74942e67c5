package http_test

import (
	"net/http"
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestPublish_UniqueKeyKeepsOrReplaces(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	publish := func(headers ...string) response {
		return call(t, m.HTTP, http.MethodPost, "/api/v1/queues/e/r/messages", "x", headers...)
	}
	first := read[protocol.PublishAck](t, publish(protocol.HeaderUniqueKey, "k"), http.StatusOK)
	if kept := read[protocol.PublishAck](t, publish(protocol.HeaderUniqueKey, "k"), http.StatusOK); !kept.Duplicate || !kept.KeyHeld || kept.MessageID != first.MessageID {
		t.Errorf("got %+v, want the key to be held by %s", kept, first.MessageID)
	}
	second := read[protocol.PublishAck](t, publish(protocol.HeaderUniqueKey, "k", protocol.HeaderUniqueReplace, "true"), http.StatusOK)
	batch := read[struct {
		Results []struct{ Ack protocol.PublishAck }
	}](t, send(t, m.HTTP, http.MethodPost, "/api/v1/messages", map[string]any{"messages": []map[string]any{
		{"execution": "e", "route": "r", "unique_key": "k", "replace": true}, {"execution": "e", "route": "r", "unique_key": "k"},
	}}), http.StatusOK).Results
	if second.Replaced != first.MessageID || batch[0].Ack.Replaced != second.MessageID || !batch[1].Ack.Duplicate || batch[1].Ack.MessageID != batch[0].Ack.MessageID {
		t.Errorf("got %+v and then %+v, want two replacements and a duplicate", second, batch)
	}
	wantProblem(t, publish(protocol.HeaderUniqueReplace, "true"), http.StatusBadRequest, protocol.CodeInvalidArgs)
	wantProblem(t, publish(protocol.HeaderUniqueKey, ""), http.StatusBadRequest, protocol.CodeInvalidArgs)
	harness.Await(t, "one ready message", func() bool { return m.Queue("e", "r").Ready == 1 })
	m.Balanced()
}
