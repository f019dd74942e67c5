package up_test

import (
	"testing"

	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestStart_DoesNotStoreUnreachableBroker(t *testing.T) {
	t.Parallel()
	unreachable, err := config.ParseDocument([]byte(`{"adapter": {"name": "rabbitmq", "config": {"amqp_url": "amqp://127.0.0.1:1"}}}`))
	if err != nil {
		t.Fatal(err)
	}
	data := t.TempDir()
	for _, o := range []up.Options{{Seed: unreachable}, {Change: unreachable}} {
		o.Data, o.Listen, o.HTTP = data, "127.0.0.1:0", "127.0.0.1:0"
		if _, err := up.Start(t.Context(), o); protocol.CodeOf(err) != protocol.CodeUnavailable {
			t.Fatalf("got %v, want UNAVAILABLE", err)
		}
	}
	mustStart(t, up.Options{Data: data})
}
