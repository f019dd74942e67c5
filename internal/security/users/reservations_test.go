package users

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
)

func TestReservations_LongestApplicationWins(t *testing.T) {
	rs := newReservations()
	admin := &wire.User{Restrictions: wire.Restrictions{Applications: []string{"shop-admin"}}}
	rs.add(&wire.User{Restrictions: wire.Restrictions{Applications: []string{"shop"}, Executions: []string{"*", "acme-*", "shop-a*", "one"}}}, 1)
	rs.add(admin, 1)
	rs.add(admin, 1)
	rs.add(admin, -1)
	check := func(id, want string, wantReserved bool) {
		t.Helper()
		if got, isReserved := rs.find(id); got != want || isReserved != wantReserved {
			t.Errorf("%s: got %q and %v, want %q and %v", id, got, isReserved, want, wantReserved)
		}
	}
	for id, want := range map[string]string{"shop-": "shop", "shop-admin": "shop", "shop-admin-1": "shop-admin", "shop-admins-1": "shop", "acme-1": "", "one": ""} {
		check(id, want, true)
	}
	for _, id := range []string{"shop", "shops-1", "my-shop-1", "one-1", "acme"} {
		check(id, "", false)
	}
	rs.add(admin, -1)
	check("shop-admin-1", "shop", true)
}
