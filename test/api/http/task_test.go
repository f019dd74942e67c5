//go:build integration

package http_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestTasks_PauseOnFailuresAndSurviveRestart(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	_, heal := createDeadLetters(t, m, "e", "r", 13)
	start := func(document map[string]any) response { return send(t, m.HTTP, "POST", api+"/tasks", document) }
	selector := map[string]any{"queue": "e/r", "error": "no"}
	wantProblem(t, start(map[string]any{"kind": "redrive"}), http.StatusBadRequest, protocol.CodeInvalidArgs)
	wantProblem(t, start(map[string]any{"kind": "discard", "selector": map[string]any{"filter": map[string]any{}}}), http.StatusBadRequest, protocol.CodeInvalidArgs)
	wantProblem(t, start(map[string]any{"kind": "redrive", "selector": map[string]any{"queue": "e/typo"}}), http.StatusNotFound, protocol.CodeNotFound)
	wantProblem(t, call(t, m.HTTP, "GET", api+"/tasks/unknown", ""), http.StatusNotFound, protocol.CodeNotFound)
	if got := read[wire.Task](t, start(map[string]any{"kind": "redrive", "selector": selector, "dry_run": true}), http.StatusOK); got.Total != 13 || got.ID != "" {
		t.Errorf("dry run: got %+v, want a total of 13 and no id", got)
	}

	// At this rate, the task redrives one message when it starts and one for each change of the rate.
	task := read[wire.Task](t, start(map[string]any{"kind": "redrive", "selector": selector, "rate": 0.001}), http.StatusOK)
	path := api + "/tasks/" + task.ID
	for done := int64(1); ; done++ {
		m.AwaitTask(task.ID, func(now wire.Task) bool { return now.Done == done })
		if done == 10 {
			break
		}
		read[wire.Task](t, send(t, m.HTTP, "POST", path+"/resume", map[string]any{"rate": 0.001 + float64(done)/1e6}), http.StatusOK)
	}
	m.AwaitTask(task.ID, func(now wire.Task) bool { return now.State == wire.TaskPaused })
	m.Terminate()
	m.Exit(harness.Timeout)
	m.Restart()
	task = read[wire.Task](t, call(t, m.HTTP, "GET", path, ""), http.StatusOK)
	if task.State != wire.TaskPaused || task.Done != 10 || task.FailedAgain != 10 || !strings.Contains(task.Reason, "task resume "+task.ID) {
		t.Fatalf("got %+v, want a pause after 10 failures, with the remedy", task)
	}

	heal()
	read[wire.Task](t, call(t, m.HTTP, "POST", path+"/resume", ""), http.StatusOK)
	if got := read[wire.Task](t, call(t, m.HTTP, "POST", path+"/pause", ""), http.StatusOK); got.State != wire.TaskPaused {
		t.Errorf("got %+v, want a paused task", got)
	}
	read[wire.Task](t, send(t, m.HTTP, "POST", path+"/resume", map[string]any{"rate": 1000}), http.StatusOK)
	m.AwaitTask(task.ID, func(now wire.Task) bool { return now.State == wire.TaskCompleted })
	m.AwaitDead("e", "r", 10) // those that failed again are not redriven a second time
	wantProblem(t, call(t, m.HTTP, "POST", path+"/cancel", ""), http.StatusConflict, protocol.CodeConflict)
	if got := read[wire.TasksPage](t, call(t, m.HTTP, "GET", api+"/tasks", ""), http.StatusOK).Tasks; len(got) != 1 || got[0].Done != 13 {
		t.Errorf("got tasks %+v, want one that redrove 13 messages", got)
	}
}
