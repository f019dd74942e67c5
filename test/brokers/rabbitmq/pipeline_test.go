//go:build integration

package rabbitmq_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/services/router/broker/brokertest/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestPipeline_CreatesQueuesThatEarlierExecutionsReached(t *testing.T) {
	t.Parallel()
	p := startOn(t, live.SharedRabbitMQ(t))
	for _, route := range []string{"first", "reached", "unused"} {
		if _, err := p.client.WorkAll(t.Context(), route, func(context.Context, *client.Delivery) error { return nil }); err != nil {
			t.Fatal(err)
		}
	}
	p.publish("earlier", "first", "x")
	p.publish("earlier", "reached", "x")
	p.publish("run", "first", "x")
	p.awaitDepth("queue:run:reached", 0)
	if queues := fmt.Sprint(p.queues()); strings.Contains(queues, "unused") {
		t.Errorf("got %s, want no queue of the unused route", queues)
	}
	for execution, routes := range map[string]int{"earlier": 2, "run": 1} {
		if _, err := p.client.CloseExecution(t.Context(), execution); err != nil {
			t.Fatal(err)
		}
		if status, err := p.client.WaitExecution(t.Context(), execution); err != nil || len(status.Routes) != routes {
			t.Fatalf("got status %+v and error %v, want only the %d used routes", status, err, routes)
		}
	}
	harness.Await(t, "the executions' queues to be deleted", func() bool { return len(p.queues()) == 0 })
}
