//go:build integration

package http_test

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestQueueControls_WorkAcrossKill(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	c, queue := m.Connect(), map[string]any{"queue": "e/r"}
	wantProblem(t, send(t, m.HTTP, http.MethodPost, api+"/queues/pause", queue), http.StatusNotFound, protocol.CodeNotFound)
	wantProblem(t, send(t, m.HTTP, http.MethodPost, api+"/queues/purge", map[string]any{}), http.StatusBadRequest, protocol.CodeInvalidArgs)
	binary := "\xff\x00<script>"
	id := harness.Publish(t, c, client.Queue("e", "r"), binary).MessageID
	harness.Publish(t, c, client.Queue("e", "r"), "second")
	if got := read[wire.QueuePauseReply](t, send(t, m.HTTP, http.MethodPost, api+"/queues/pause", queue), http.StatusOK); got.Changed != 1 {
		t.Errorf("got %+v, want 1 changed queue", got)
	}

	m.Kill()
	m.Restart()
	if got := read[admin.QueuePage](t, call(t, m.HTTP, http.MethodGet, api+"/queues", ""), http.StatusOK).Queues; len(got) != 1 || !got[0].Paused || got[0].PausedBy != "HTTP" {
		t.Errorf("got %+v, want one queue that HTTP has paused", got)
	}
	harness.Await(t, "the metric", func() bool { return m.Metric("waybill_queues_paused") == 1 })
	page := read[wire.PeekPage](t, call(t, m.HTTP, http.MethodGet, api+"/queues/peek?queue=e/r&limit=1", ""), http.StatusOK)
	if len(page.Messages) != 1 || !bytes.Equal(page.Messages[0].Payload, []byte(binary)) || !page.More || !page.Paused {
		t.Errorf("got %+v, want the first message and more in a paused queue", page)
	}

	started, causes := make(chan string, 2), make(chan error, 2)
	harness.Work(t, m.Connect(), "e", "r", func(ctx context.Context, d *client.Delivery) error {
		started <- d.ID
		<-ctx.Done()
		causes <- context.Cause(ctx)
		return ctx.Err()
	}, client.Concurrency(1))
	read[wire.QueuePauseReply](t, send(t, m.HTTP, http.MethodPost, api+"/queues/resume", queue), http.StatusOK)
	harness.Receive(t, "the first delivery", started)
	if got := read[wire.QueuePurgeReply](t, send(t, m.HTTP, http.MethodPost, api+"/queues/purge", queue), http.StatusOK); got.Ready != 1 {
		t.Errorf("got %+v, want 1 purged message", got)
	}
	cancel := api + "/messages/" + id + "/cancel"
	if got := read[wire.CancelReply](t, call(t, m.HTTP, http.MethodPost, cancel, ""), http.StatusOK); got.Running != 1 {
		t.Errorf("got %+v, want 1 running message", got)
	}
	if cause := harness.Receive(t, "the cancellation", causes); !errors.Is(cause, client.ErrMessageCancelled) {
		t.Errorf("got cause %v, want %v", cause, client.ErrMessageCancelled)
	}
	wantProblem(t, call(t, m.HTTP, http.MethodPost, cancel, ""), http.StatusNotFound, protocol.CodeNotFound)
	checkCancelAbortsWebhookCall(t, m)
	m.Balanced()
}

func checkCancelAbortsWebhookCall(t *testing.T, m *harness.Mesh) {
	t.Helper()
	hook := newTarget(t, func(_ http.ResponseWriter, c webhookCall) {
		select {
		case <-c.Context().Done():
		case <-t.Context().Done():
		}
	})
	// The call must not time out while the test waits.
	addWebhook(t, m, document{"name": "w", "url": hook.URL, "execution": "e", "route": "hook", "timeout_ms": 2 * harness.Timeout.Milliseconds()})
	id := publish(t, m, "hook", "x")
	running := harness.Receive(t, "the call", hook.calls)
	if got := m.Run("message", "cancel", id); got.Code != 0 || !strings.Contains(got.Stdout, "1 running") {
		t.Fatalf("got %+v, want 1 running message", got)
	}
	harness.Receive(t, "the call to be canceled", running.Context().Done())
	if got := m.AwaitIdle("e", harness.Timeout)["/queue/e/hook"]; got.Counters[wire.CountDiscarded] != 1 || got.Counters[wire.CountFailed] != 0 {
		t.Errorf("got %+v, want 1 discarded message and no failure", got)
	}
}
