package access

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestPermitsJobs_NeedsApplicationOfQueue(t *testing.T) {
	r := wire.Restrictions{Applications: []string{"shop"}, Queues: []string{"*"}}
	for queue, want := range map[string]bool{"shop.mail": true, "billing.refund": false, "mails": true, "default.high": true} {
		if got := PermitsJobs(r, queue); got != want {
			t.Errorf("%s: got %t, want %t", queue, got, want)
		}
	}
}

func TestCheckServing_AgreesWithPermissions(t *testing.T) {
	type r = wire.Restrictions
	mixed := r{Queues: []string{"mails", "billing.refund"}, Namespaces: []string{"mail", "billing"}}
	member := r{Applications: []string{"shop"}, Namespaces: []string{"billing", "default"}}
	for _, c := range []struct {
		restrictions r
		namespace    string
		want         bool
	}{
		{r{}, "billing", true},
		{mixed, "mail", true}, {mixed, "billing", false}, {mixed, "default", false},
		{member, "shop", true}, {member, "billing", false}, {member, "default", true},
		{r{Namespaces: []string{"*"}}, "billing", false}, {r{Namespaces: []string{"*"}}, "default", true},
	} {
		u := &wire.User{Name: "a", Role: worker, Restrictions: c.restrictions}
		maySubscribe := PermissionsOf(u).Subscribe.Allows(clientwire.FunctionSubject(c.namespace, "f"))
		if err := CheckServing(u, c.namespace); (err == nil) != c.want || maySubscribe != c.want {
			t.Errorf("%s with %+v: got the error %v and a subscription: %t; want permitted: %t", c.namespace, c.restrictions, err, maySubscribe, c.want)
		}
	}
}
