package workers

import (
	"fmt"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry/internal/registrytest"
)

// Each registration replaces the previous one, so the limit on subscriptions never applies.
func TestRouteClaims_LimitOptionsThatOutliveSubscriptions(t *testing.T) {
	d, _ := newUserDirectory(t)
	_, err := d.users.SetLimits(t.Context(), wire.UserLimitsRequest{Name: "alice", Limits: wire.Limits{wire.LimitRoutes: 20}})
	registrytest.NoError(t, err)
	register := func(user, prefix string, retries int) error {
		q := clientwire.RegisterRequest{WorkerID: "w", Revision: 1}
		for i := range 10 {
			route := fmt.Sprint(prefix, i)
			q.Subscriptions = append(q.Subscriptions, clientwire.SubscriptionSpec{Ref: route, Execution: "a", Route: route, MaxRetries: retries})
		}
		_, err := d.Register(as(t, user), q)
		return err
	}
	forget := func(before time.Time) {
		_, err := d.ForgetOptions(t.Context(), wire.ForgetOptionsRequest{Execution: "a", Before: before})
		registrytest.NoError(t, err)
	}
	for _, prefix := range []string{"first", "second", "first"} {
		registrytest.NoError(t, register("alice", prefix, 2))
	}
	registrytest.WantError(t, register("alice", "third", 2), protocol.CodeLimitExceeded, "routes=N")
	registrytest.NoError(t, register("alice", "plain", 0))
	registrytest.NoError(t, register("bob", "other", 2))

	clear(d.routes.byUser) // as on another registry
	forget(time.Now().Add(-time.Hour))
	registrytest.WantError(t, register("alice", "third", 2), protocol.CodeLimitExceeded, "routes=N")
	forget(time.Now().Add(time.Hour))
	registrytest.NoError(t, register("alice", "third", 2))
}

func TestRouteClaims_DefaultLimitNeedsNoListingPerRegistration(t *testing.T) {
	claimed, user := claimedRoutes{writers: map[string]int{}}, &wire.User{Name: "alice", Role: wire.RoleWorker}
	var stored []string
	var err error
	listings := 0
	for err == nil && len(stored) < 28_000 {
		key := fmt.Sprint("route", len(stored))
		wanted := map[string]bool{key: true}
		if err = claimed.begin(user, wanted, func() ([]string, error) { listings++; return stored, nil }); err == nil {
			stored = append(stored, key)
			claimed.end(wanted)
		}
	}
	registrytest.WantError(t, err, protocol.CodeLimitExceeded, "routes=N")
	registrytest.Equal(t, "routes and listings", []int{len(stored), listings}, []int{10_000, 2})
}
