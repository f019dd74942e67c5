//go:build integration

package rabbitmq_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// The test empties RabbitMQ's table of queue names, as its repair after a crash can do for similar names.
func TestForgottenQueues_AreReplacedForRuns(t *testing.T) {
	t.Parallel()
	const runs = 6
	server := live.StartRabbitMQ(t)
	p := startOn(t, server)
	for run := range runs {
		id := fmt.Sprint("order-", run)
		input := []client.Message{{To: client.Queue(id, "r"), Data: []byte("a")}, {To: client.Queue(id, "r"), Data: []byte("b")}}
		if _, err := p.client.StartExecution(t.Context(), id, client.Start{Input: input, Final: &client.Message{To: client.Queue(id, "final")}}); err != nil {
			t.Fatal(err)
		}
	}
	harness.Await(t, "the dead-letter queues, and the deletion of all markers", func() bool {
		names := server.Control(t, "eval", `[io:format("~s~n", [element(4, N)]) || N <- rabbit_exchange:list_names() ++ rabbit_amqqueue:list_names()], ok.`)
		return strings.Count(names, "r.dlq\n") == runs && !strings.Contains(names, ".new\n")
	})
	server.Control(t, "eval", `T = maps:get(directory_rev, maps:get(names, ra_system:fetch(quorum_queues))), dets:delete_all_objects(T), dets:sync(T).`)
	server.Kill(t)
	server.Start(t)
	for route, handler := range map[string]client.Handler{"final": harness.ListResults, "r": func(_ context.Context, d *client.Delivery) error {
		d.SetResult(d.Data)
		return nil
	}} {
		if _, err := p.client.WorkAll(t.Context(), route, handler); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*harness.Timeout)
	defer cancel()
	for run := range runs {
		if got, err := p.client.WaitExecutionResult(ctx, fmt.Sprint("order-", run)); string(got) != "[a b]" || err != nil {
			t.Errorf("run %d: got %s and %v, want [a b]", run, got, err)
		}
	}
}
