//go:build integration

package single_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestReadiness_FailsWhileShardCannotCommit(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	ctx, nc := connectRaw(t, m)
	fail := func(context.Context, *client.Delivery) error { return errors.New("failed") }
	work(t, m.Connect(), "e", "r", fail, client.MaxRetries(2), client.Backoff(time.Millisecond))
	services := []string{"router", "retry", "dlq"} // in the order in which a failing message reaches them
	unblock := map[string]func(){}
	for _, service := range services {
		unblock[service] = blockShards(ctx, t, nc, service)
	}
	requireNoError(t, nc.PublishRequest(clientwire.PublishQueueSubject("e", "r"), nc.NewInbox(), nil))
	for _, service := range services {
		harness.Await(t, service+" reports a shard that cannot commit", func() bool {
			all, _ := meshtest.Gather[wire.Ready](ctx, nc, wire.OpReady.Subject, nil, 0)
			return slices.ContainsFunc(all, func(r wire.Ready) bool {
				return r.Service == service && !r.Ready && strings.Contains(strings.Join(r.NotReady, " "), "cannot commit")
			})
		})
		if m.Ready() {
			t.Errorf("/readyz returned 200 with a blocked %s shard, want 503", service)
		}
		unblock[service]()
	}
	m.AwaitDead("e", "r", 1)
	harness.Await(t, "readiness recovers", m.Ready)
}
