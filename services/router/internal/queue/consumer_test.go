package queue

import (
	"log/slog"
	"reflect"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/broker/drivers"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

func testQueue() *Queue {
	table := &Table{Stores: new(stores.Set), Blocks: inert{}, Remote: NoRemote, Expirer: inert{}}
	return table.newQueue("q")
}

// inert replaces the components that a lone queue calls. Package shardtest would cause an import cycle here.
type inert struct {
	Blocks
}

func (inert) RemoveAll(string)           {}
func (inert) Expiry(*broker.Entry) int64 { return 0 }

func testConsumer(n int) *Consumer {
	return newConsumer(testQueue(), &workers.Worker{ID: "w"}, wire.Subscription{ID: "s", Concurrency: n})
}

func TestConsumer_BacksOffExponentially(t *testing.T) {
	c := testConsumer(10)
	now := int64(0)
	if !c.hasCapacity(now) {
		t.Fatal("new consumer has no capacity")
	}
	var backoffs []int64
	for range 10 {
		c.backOff(now)
		if c.hasCapacity(now) {
			t.Fatal("consumer has capacity during its backoff")
		}
		backoffs = append(backoffs, c.backoffUntil-now)
		now = c.backoffUntil
		if !c.hasCapacity(now) {
			t.Fatal("consumer has no capacity after its backoff")
		}
		c.InFlight = 1
		if c.hasCapacity(now) {
			t.Fatal("consumer accepts a second delivery during probation")
		}
		c.InFlight = 0
	}
	for i, r := range backoffs {
		if r > int64(maxConsumerBackoff) || i > 0 && r < backoffs[i-1] {
			t.Fatalf("backoffs = %v, want non-decreasing values up to the maximum", backoffs)
		}
	}
	c.InFlight = 1
	c.ResetBackoff()
	if !c.hasCapacity(now) || c.backoffs != 0 {
		t.Error("consumer is still limited after ResetBackoff")
	}
}

func TestConsumer_BacksOffOncePerBurst(t *testing.T) {
	c := testConsumer(10)
	for range 10 {
		c.backOff(5)
	}
	if c.backoffs != 1 {
		t.Errorf("got %d backoffs for one burst, want 1", c.backoffs)
	}
}

func TestPickConsumer_RoundRobin(t *testing.T) {
	q := testQueue()
	var cs []*Consumer
	for range 3 {
		c := testConsumer(2)
		c.Source = q
		q.attach(c)
		cs = append(cs, c)
	}
	cs[1].Draining = true
	for range 4 {
		c := q.pickConsumer(new(broker.Entry), 0)
		if c == nil || c == cs[1] {
			t.Fatal("picked no consumer or the draining one")
		}
		c.InFlight++
	}
	if cs[0].InFlight != 2 || cs[2].InFlight != 2 || q.pickConsumer(new(broker.Entry), 0) != nil {
		t.Errorf("got %d and %d in flight, want 2 each and no capacity left", cs[0].InFlight, cs[2].InFlight)
	}
	if q.TotalConcurrency() != 4 {
		t.Errorf("total concurrency = %d, want 4", q.TotalConcurrency())
	}
}

// A mesh with 500,000 queues must fit in 1 GiB. The limit is an allocator size class.
func TestQueue_StaysSmall(t *testing.T) {
	t.Parallel()
	const limit = 384
	if got := reflect.TypeFor[Queue]().Size(); got > limit {
		t.Errorf("got %d bytes per queue, want at most %d; move rarely used fields into a lazy struct", got, limit)
	}
}

func TestResolvePolicy_UsesBrokerDefaultsOnlyWhenUnset(t *testing.T) {
	adapter := wire.Adapter{Name: "rabbitmq", Config: []byte(`{"queue_mode": "fifo", "max_attempts": 5}`)}
	remote, err := drivers.WithSecrets("")(wire.PlacedBroker{ID: "b", Name: "named", Adapter: adapter}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defaults := remote.Info().Defaults
	if p := ResolvePolicy(noOptions.QueueOptions, defaults); !p.FIFO || !p.Serial.Value || p.MaxRetries != 5 {
		t.Errorf("unset options: got %+v, want serial FIFO with 5 attempts", p)
	}
	explicit := wire.StoredOptions{Type: protocol.TypeConcurrent, MaxRetries: 3}
	if p := ResolvePolicy(explicit.QueueOptions, defaults); p.FIFO || p.QueueOptions != defaultPolicy.Merge(explicit.QueueOptions) {
		t.Errorf("explicit options: got %+v, want %+v", p, defaultPolicy)
	}
	if p := ResolvePolicy(noOptions.QueueOptions, builtin.Defaults); p != defaultPolicy {
		t.Errorf("builtin: got %+v, want %+v", p, defaultPolicy)
	}
}
