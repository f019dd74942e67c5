//go:build integration

package rabbitmq_test

import (
	"context"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/services/router/broker/brokertest/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestPipeline_LaterQueuesExistFromFirstMessageUntilEnd(t *testing.T) {
	t.Parallel()
	p := startOn(t, live.SharedRabbitMQ(t))
	for _, route := range []string{"first", "unused"} {
		if _, err := p.client.WorkAll(t.Context(), route, func(context.Context, *client.Delivery) error { return nil }); err != nil {
			t.Fatal(err)
		}
	}
	p.publish("run", "first", "x")
	p.awaitDepth("queue:run:unused", 0)
	if _, err := p.client.CloseExecution(t.Context(), "run"); err != nil {
		t.Fatal(err)
	}
	status, err := p.client.WaitExecution(t.Context(), "run")
	if err != nil || len(status.Routes) != 1 {
		t.Fatalf("got status %+v and error %v, want only the used route", status, err)
	}
	harness.Await(t, "the execution's queues to be deleted", func() bool { return len(p.queues()) == 0 })
}
