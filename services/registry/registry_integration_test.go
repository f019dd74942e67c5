//go:build integration

package registry_test

import (
	"fmt"
	"slices"
	"sync"
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry"
)

func TestRegister_ThousandConcurrentWorkers(t *testing.T) {
	const n = 1000
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{KeepaliveTimeout: meshtest.Timeout}) // the workers send no keepalives
	nc := meshtest.Connect(t, server)
	var all sync.WaitGroup
	for i := range n {
		all.Go(func() {
			meshtest.Eventually(t, "the registration", func() bool {
				_, err := mesh.Request[clientwire.RegisterReply](meshtest.Context(t), nc, clientwire.SubjectRegister, routeRequest(fmt.Sprintf("w%04d", i), execution, "a"))
				if err != nil && protocol.CodeOf(err) != protocol.CodeUnavailable { // UNAVAILABLE is retried
					t.Error(err)
				}
				return protocol.CodeOf(err) != protocol.CodeUnavailable
			})
		})
	}
	all.Wait()
	var ids []string
	for q := (wire.WorkersRequest{Limit: 300}); ; {
		page := request[wire.WorkersPage](t, nc, wire.OpWorkers.Subject, q)
		for _, w := range page.Workers {
			ids = append(ids, w.ID)
		}
		if !page.More {
			break
		}
		q.After = ids[len(ids)-1]
	}
	if len(ids) != n || !slices.IsSorted(ids) || len(slices.Compact(ids)) != n {
		t.Errorf("%d workers in pages", len(ids))
	}
	var subs []string
	for q := (wire.SubscriptionsRequest{Limit: 400}); ; q.Offset += 400 {
		page := request[wire.SubscriptionsPage](t, nc, wire.OpSubscription.Subject, q)
		for _, s := range page.Subscriptions {
			subs = append(subs, s.ID)
		}
		if !page.More {
			break
		}
	}
	slices.Sort(subs)
	if len(subs) != n || len(slices.Compact(subs)) != n {
		t.Errorf("%d subscriptions in pages", len(subs))
	}
	for _, q := range []any{wire.WorkersRequest{Limit: -1}, wire.WorkersRequest{Limit: 1 << 20}} {
		if _, err := mesh.Request[wire.WorkersPage](meshtest.Context(t), nc, wire.OpWorkers.Subject, q); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
			t.Errorf("%+v: got %v, want INVALID_ARGS", q, err)
		}
	}
}
