package sdk_test

import (
	"context"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func (m *securedMesh) workAllServesPermittedExecutions(t *testing.T) {
	const first, last = "all-first", "all-second"
	ctx, restricted := testContext(t), m.client(t, m.alice)
	unrestricted := m.client(t, m.AddUser(t, "stages", wire.RoleWorker, wire.Restrictions{}))
	received := make(chan string, 4)
	record := func(who string) client.Handler {
		return func(_ context.Context, d *client.Delivery) error {
			received <- who + " " + d.Execution + " " + string(d.Data)
			return nil
		}
	}
	expect := func(want string) {
		t.Helper()
		if got := receive(t, received); got != want {
			t.Fatalf("got the delivery %q, want %q", got, want)
		}
	}

	_, err := restricted.WorkAll(ctx, last, record("alice"), client.FIFO())
	wantForbidden(t, err, "alice", "queue options")
	_, err = m.client(t, m.AddUser(t, "topical", wire.RoleWorker, wire.Restrictions{Topics: []string{"t"}})).WorkAll(ctx, last, record("topical"))
	wantForbidden(t, err, "topical", "execution")

	_, err = unrestricted.Publish(ctx, client.Queue("theirs", last), []byte("hidden"))
	wantNoError(t, err)
	_, err = restricted.WorkAll(ctx, last, record("alice"), client.MaxRetries(5))
	wantNoError(t, err)
	_, err = unrestricted.WorkAll(ctx, first, func(ctx context.Context, d *client.Delivery) error {
		_, err := d.Publish(ctx, last, []byte(string(d.Data)+"!"))
		return err
	})
	wantNoError(t, err)
	_, err = restricted.Publish(ctx, client.Queue("mine", first), []byte("hello"))
	wantNoError(t, err)
	expect("alice mine hello!")
	_, err = unrestricted.WorkAll(ctx, last, record("stages"))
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
