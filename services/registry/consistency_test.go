package registry_test

import (
	"strconv"
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry"
)

// NATS sends each request to a random registry, so most reads reach a registry other than the writer.
// Large records keep the readers' watches behind the reply to the write.
func TestRegistries_ListConfirmedRegistrations(t *testing.T) {
	server := meshtest.Server(t)
	for _, name := range []string{"a", "b", "c"} {
		mustStart(t, server, registry.Options{Instance: name})
	}
	nc := meshtest.Connect(t, server)
	for i := range 30 {
		id := "e" + strconv.Itoa(i)
		q := routeRequest("w", id, "a")
		q.Revision = uint64(i + 1)
		for f := range 500 {
			q.Functions = append(q.Functions, clientwire.DeclaredFunction{Namespace: "n", ID: "f" + strconv.Itoa(f)})
		}
		register(t, nc, q)
		page := request[wire.SubscriptionsPage](t, nc, wire.OpSubscription.Subject, wire.SubscriptionsRequest{Execution: id})
		if got := len(page.Subscriptions); got != 1 {
			t.Fatalf("registration %d: got %d subscriptions, want 1", i+1, got)
		}
	}
}
