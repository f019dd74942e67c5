package sdk_test

import (
	"context"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/typed"
)

func (m *securedMesh) workAllServesPermittedExecutions(t *testing.T) {
	const first, last typed.Route[string] = "all.first", "all.second"
	ctx, restricted := testContext(t), m.client(t, m.alice)
	unrestricted := m.client(t, m.AddUser(t, "stages", wire.RoleWorker, wire.Restrictions{}))
	received := make(chan string, 4)
	record := func(who string) typed.Handler[string] {
		return func(_ context.Context, d *client.Delivery, payload string) error {
			received <- who + " " + d.Execution + " " + payload
			return nil
		}
	}
	expect := func(want string) {
		t.Helper()
		if got := receive(t, received); got != want {
			t.Fatalf("got the delivery %q, want %q", got, want)
		}
	}

	_, err := last.WorkAll(ctx, restricted, record("alice"), client.FIFO())
	wantForbidden(t, err, "alice", "queue options")
	_, err = last.WorkAll(ctx, m.client(t, m.AddUser(t, "topical", wire.RoleWorker, wire.Restrictions{Topics: []string{"t"}})), record("topical"))
	wantForbidden(t, err, "topical", "execution")

	_, err = last.Publish(ctx, unrestricted, "theirs", "hidden")
	wantNoError(t, err)
	_, err = last.WorkAll(ctx, restricted, record("alice"), client.MaxRetries(5))
	wantNoError(t, err)
	_, err = first.WorkAll(ctx, unrestricted, func(ctx context.Context, d *client.Delivery, payload string) error {
		_, err := last.PublishFrom(ctx, d, payload+"!")
		return err
	})
	wantNoError(t, err)
	_, err = first.Publish(ctx, restricted, "mine", "hello")
	wantNoError(t, err)
	expect("alice mine hello!")
	_, err = last.WorkAll(ctx, unrestricted, record("stages"))
	wantNoError(t, err)
	expect("stages theirs hidden")
}

func TestDeliveryPublish_RefusesOtherExecutions(t *testing.T) {
	s := startFakeMesh(t)
	errs := make(chan error, 1)
	w := s.work(s.connect(), func(ctx context.Context, d *client.Delivery) error {
		errs <- second(d.Publish(ctx, "/queue/another/next", nil))
		return nil
	})
	s.deliver(w, delivery{shard: "shard", token: "t"})
	wantCode(t, receive(t, errs), protocol.CodeInvalidName)
	wantCode(t, second(new(client.Delivery).Publish(t.Context(), "next", nil)), protocol.CodeInvalidArgs)
}
