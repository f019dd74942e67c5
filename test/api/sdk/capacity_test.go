package sdk_test

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestWorkerConcurrency_IsDeclaredAndIsDefaultConcurrency(t *testing.T) {
	s, shop := startFakeMesh(t), app.New("shop")
	shop.Address = s.nc.ConnectedUrl()
	ignore := func(context.Context, struct{}) error { return nil }
	app.NewStage[struct{}](shop, "limited").Work(ignore, app.Concurrency(2))
	app.NewStage[struct{}](shop, "unlimited").Work(ignore)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	if err := shop.Run(ctx, app.Concurrency(32), app.WithoutSignals(), app.OnReady(stop)); err != nil {
		t.Fatal(err)
	}
	r := receiveUntil(t, s.registrations, func(r clientwire.RegisterRequest) bool { return len(r.Subscriptions) == 2 })
	slices.SortFunc(r.Subscriptions, func(a, b clientwire.SubscriptionSpec) int { return strings.Compare(a.Route, b.Route) })
	got := [3]int{r.Application.Concurrency, *r.Subscriptions[0].Concurrency, *r.Subscriptions[1].Concurrency}
	if want := [3]int{32, 2, 32}; got != want {
		t.Errorf("got the concurrencies %v for the worker and its stages, want %v", got, want)
	}
}

func TestWorkerConcurrency_RefusesInvalidUse(t *testing.T) {
	_, err := client.Connect(t.Context(), "", client.WorkerConcurrency(2))
	wantCode(t, err, protocol.CodeInvalidArgs)
	_, err = client.Connect(t.Context(), "", client.Application("shop", nil), client.WorkerConcurrency(0))
	wantCode(t, err, protocol.CodeInvalidArgs)
}
