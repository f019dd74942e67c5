package router

import (
	"log/slog"
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

func TestResolvePolicy_UsesBrokerDefaultsOnlyWhenUnset(t *testing.T) {
	adapter := protocol.Adapter{Name: "rabbitmq", Config: []byte(`{"queue_mode": "fifo", "max_attempts": 5}`)}
	remote, err := makeBroker(protocol.PlacedBroker{ID: "b", Name: "named", Adapter: adapter}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defaults := remote.(broker.Defaulting).Defaults()
	if p := resolvePolicy(noOptions, defaults); !p.fifo || !p.Serial || p.maxRetries != 5 {
		t.Errorf("unset options: got %+v, want serial FIFO with 5 attempts", p)
	}
	explicit := protocol.QueueOptions{Ordering: protocol.Ordering{Type: protocol.TypeConcurrent}, MaxRetries: 3}
	if p := resolvePolicy(explicit, defaults); p != defaultPolicy {
		t.Errorf("explicit options: got %+v, want %+v", p, defaultPolicy)
	}
	if p := resolvePolicy(noOptions, ownDefaults); p != defaultPolicy {
		t.Errorf("builtin: got %+v, want %+v", p, defaultPolicy)
	}
}
