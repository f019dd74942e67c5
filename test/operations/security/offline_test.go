package security_test

import (
	"context"
	"regexp"
	"testing"

	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

func TestOfflineObserver_FillsItsOwnShare(t *testing.T) {
	t.Parallel()
	const storage, size = 12 << 20, 256 << 10
	m := secured.Start(t, func(o *up.Options) { o.Limits.StorageBytes = storage })
	billing := connectSDK(t, m, m.AddUser(t, "billing", wire.RoleWorker, wire.Restrictions{}))
	shop := connectSDK(t, m, m.AddUser(t, "shop", wire.RoleProducer, wire.Restrictions{}))
	w, err := billing.Observe(t.Context(), "orders", func(context.Context, *client.Delivery) error { return nil }, client.ObserverID("invoices"))
	check(t, err)
	check(t, w.Stop(t.Context()))
	for n := 0; err == nil && n < storage/size; n++ {
		_, err = shop.Publish(t.Context(), client.Topic("orders"), make([]byte, size))
	}
	want := regexp.MustCompile("the data of user billing [1-9].*`waybill observer rm orders::observer:billing:invoices`")
	if protocol.CodeOf(err) != protocol.CodeQuotaExceeded || !want.MatchString(err.Error()) {
		t.Fatalf("got %v, want QUOTA_EXCEEDED that matches %s", err, want)
	}
	check(t, errorOf(shop.Publish(t.Context(), client.Queue("run", "r"), make([]byte, size))))
}
