package security_test

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

func TestDefine_ProducerCreatesQueueButCannotChangeIt(t *testing.T) {
	t.Parallel()
	m, ctx := secured.Start(t), meshtest.Context(t)
	producer := connectSDK(t, m, m.AddUser(t, "web", wire.RoleProducer, only("a", protocol.DefaultQueue)))
	worker := connectSDK(t, m, m.AddUser(t, "mailer", wire.RoleWorker, only("a")))
	define := func(c *client.Client, queue string, wantChange bool, wantCode protocol.Code, opts ...client.QueueOption) {
		t.Helper()
		if changed, err := c.Define(ctx, queue, opts...); changed != wantChange || protocol.CodeOf(err) != wantCode {
			t.Errorf("queue %s: got changed %t and %v, want %t and the code %q", queue, changed, err, wantChange, wantCode)
		}
	}
	// A worker could not add these options to a queue that already holds jobs.
	ordering := []client.QueueOption{client.GroupField("tenant"), client.MaxPriority(5)}
	define(producer, "a", true, "", ordering...)
	check(t, errorOf(producer.Publish(ctx, client.Job("a", "a", "f"), []byte(`{"tenant": 1}`))))
	define(producer, "a", false, "", ordering...)
	define(producer, "a", false, protocol.CodeForbidden, client.MaxRetries(1))
	define(worker, "a", true, "", append(ordering, client.Timeout(time.Minute))...)
	define(producer, "a", false, protocol.CodeForbidden, client.Reset("timeout_ms"))
	for _, queue := range []string{protocol.DefaultQueue, "b", "a/route", "*/route"} {
		define(producer, queue, false, protocol.CodeForbidden, client.MaxRetries(1))
	}
}
