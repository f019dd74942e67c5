package router

import (
	"log/slog"
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/broker/drivers"
	"github.com/waybill-mq/waybill/services/router/internal/brokerpool"
)

func TestResolvePolicy_UsesBrokerDefaultsOnlyWhenUnset(t *testing.T) {
	adapter := protocol.Adapter{Name: "rabbitmq", Config: []byte(`{"queue_mode": "fifo", "max_attempts": 5}`)}
	remote, err := drivers.New(protocol.PlacedBroker{ID: "b", Name: "named", Adapter: adapter}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defaults := remote.Info().Defaults
	if p := resolvePolicy(noOptions, defaults); !p.fifo || !p.Serial || p.maxRetries != 5 {
		t.Errorf("unset options: got %+v, want serial FIFO with 5 attempts", p)
	}
	explicit := protocol.QueueOptions{Ordering: protocol.Ordering{Type: protocol.TypeConcurrent}, MaxRetries: 3}
	if p := resolvePolicy(explicit, defaults); p != defaultPolicy {
		t.Errorf("explicit options: got %+v, want %+v", p, defaultPolicy)
	}
	if p := resolvePolicy(noOptions, builtinDefaults); p != defaultPolicy {
		t.Errorf("builtin: got %+v, want %+v", p, defaultPolicy)
	}
}

func TestMigration_KeepsDefaultFIFOUntilBacklogDrains(t *testing.T) {
	q := newQueue("q", &shard{env: &shardEnv{builtin: builtin.New("", nil)}, placement: &brokerpool.Placement{}})
	q.attach(&consumer{queue: q})
	q.segments = segments{{BrokerID: "rabbit", FIFO: true}, {BrokerID: builtin.Name, Since: 1}}
	inherited := resolvePolicy(noOptions, q.defaults())
	q.policy = &inherited
	q.dropInheritedFIFO()
	if !q.policy.fifo || !q.policy.Serial {
		t.Errorf("with a backlog: got %+v, want serial FIFO", q.policy)
	}
	if q.segments = q.segments.withDrained(0); q.defaults().FIFO {
		t.Error("after draining: got a FIFO default, want concurrent")
	}
	q.segments = nil
	q.dropInheritedFIFO()
	if q.policy.fifo {
		t.Errorf("after the migration: got %+v, want concurrent", q.policy)
	}
}
