package workers

import (
	"context"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/registry/internal/registrytest"
)

func TestObserverClaims_AreSharedAndReleasedOnlyWhenUnused(t *testing.T) {
	bucket := registrytest.New(t).Bucket
	alice := &wire.User{Name: "alice", Role: wire.RoleWorker, Limits: wire.Limits{wire.LimitObservers: 2}}
	claim := func(queue string) error { // each call stands for another registry
		c := observerClaims{bucket: bucket, inUse: func(context.Context) ([]string, error) { return []string{"retained", "new"}, nil }}
		return c.claim(t.Context(), alice, nil, &wire.Worker{Subscriptions: []wire.Subscription{{Kind: protocol.KindObserve, Queue: queue}}})
	}
	_, err := bucket.Put(t.Context(), claimsKey+"alice", &claimsDoc{Queues: map[string]int64{claimID("retained"): 1, claimID("expired"): 1}}, 0)
	registrytest.NoError(t, err)
	registrytest.NoError(t, claim("new"))
	registrytest.WantError(t, claim("third"), protocol.CodeLimitExceeded, "observers=N")
	registrytest.NoError(t, claim("retained"))
}
