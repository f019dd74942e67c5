package registry_test

import (
	"crypto/rand"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry"
)

// withQueueConfig returns a registration of an observer (a durable topic subscriber) with the given
// queue_config.
func withQueueConfig(config string, change ...func(*clientwire.SubscriptionSpec)) clientwire.RegisterRequest {
	return observerRequest(`{"topic":"news","queue_config":`+config+`}`, change...)
}

// freshID gives an observer a new queue, so that it inherits no options.
func freshID(spec *clientwire.SubscriptionSpec) { spec.ObserverID = rand.Text() }

func TestQueueConfig_Parse(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	startFakeRouter(t, server)
	nc := meshtest.Connect(t, server)
	type policy struct {
		Concurrency int
		protocol.QueueOptions
	}
	const unset = -1
	plain, concurrent := policy{Concurrency: unset}, policy{Concurrency: unset, Type: protocol.TypeConcurrent}
	with := func(change func(p *policy)) policy {
		p := plain
		change(&p)
		return p
	}
	for config, want := range map[string]policy{
		`null`: plain, `{}`: plain, `{"type":"concurrent"}`: concurrent, `{"type":"standard","concurrency":null}`: concurrent,
		`{"maxRetries":7,"backoffDelayMs":9}`:    with(func(p *policy) { p.MaxRetries, p.BackoffMs = 7, 9 }),
		`{"max_retries":7,"backoff_ms":9}`:       with(func(p *policy) { p.MaxRetries, p.BackoffMs = 7, 9 }),
		`{"concurrency":0}`:                      with(func(p *policy) { p.Concurrency = 0 }),
		`{"concurrency":25}`:                     with(func(p *policy) { p.Concurrency = 25 }),
		`{"type":"fifo"}`:                        with(func(p *policy) { p.Type, p.Serial = protocol.TypeFIFO, protocol.Some(true) }),
		`{"type":"fifo","concurrency":0}`:        with(func(p *policy) { p.Type, p.Serial = protocol.TypeFIFO, protocol.Some(true) }),
		`{"delaySeconds":2}`:                     with(func(p *policy) { p.DelayMs = protocol.Some[int64](2000) }),
		`{"delay_seconds":0.25}`:                 with(func(p *policy) { p.DelayMs = protocol.Some[int64](250) }),
		`{"delaySeconds":"1","maxRetries":"3"}`:  with(func(p *policy) { p.DelayMs, p.MaxRetries = protocol.Some[int64](1000), 3 }),
		`{"visibilityTimeout":" 01.5 "}`:         with(func(p *policy) { p.TimeoutMs = 1500 }),
		`{"visibilityTimeout":"2m"}`:             with(func(p *policy) { p.TimeoutMs = 120_000 }),
		`{"delaySeconds":0}`:                     with(func(p *policy) { p.DelayMs = protocol.Some[int64](0) }),
		`{"visibilityTimeout":5}`:                with(func(p *policy) { p.TimeoutMs = 5000 }),
		`{"backoffType":"fixed"}`:                with(func(p *policy) { p.BackoffType = protocol.BackoffFixed }),
		`{"backoff_type":"linear"}`:              with(func(p *policy) { p.BackoffType = protocol.BackoffLinear }),
		`{"backoffType":"exponential"}`:          with(func(p *policy) { p.BackoffType = protocol.BackoffExponential }),
		`{"maxPriority":1}`:                      with(func(p *policy) { p.MaxPriority = 1 }),
		`{"max_priority":255,"maxPriority":255}`: with(func(p *policy) { p.MaxPriority = 255 }),
		`{"type":"fifo","message_group_field":"account","concurrency":4,"on_dead_letter":"block"}`: with(func(p *policy) {
			p.Type, p.GroupField, p.Concurrency, p.OnDeadLetter = protocol.TypeFIFO, "account", 4, protocol.DeadLetterBlock
		}),
	} {
		sub := registerObserver(t, nc, withQueueConfig(config, freshID))
		if sub.ConcurrencyDefault {
			sub.Concurrency = unset
		}
		got := policy{sub.Concurrency, sub.QueueOptions}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("%s: %s", config, diff)
		}
		if kept := request[protocol.QueueOptions](t, nc, wire.OpPolicy.Subject, wire.PolicyRequest{Queue: sub.Queue}); kept.Merge(sub.Shared()) != kept || kept.Type != want.Type {
			t.Errorf("%s is stored as %+v", config, kept)
		}
	}
	for _, config := range []string{
		`{"x":1}`, `{"maxretries":1}`, `{"Type":"fifo"}`, `[]`, `7`, `"fifo"`, `{"type":"lifo"}`, `{"type":1}`,
		`{"maxRetries":0}`, `{"maxRetries":1.5}`, `{"maxRetries":"three"}`, `{"maxRetries":1,"max_retries":2}`, `{"backoffDelayMs":0}`,
		`{"concurrency":-1}`, `{"concurrency":65537}`, `{"maxPriority":0}`, `{"maxPriority":256}`, `{"maxPriority":-1}`,
		`{"delaySeconds":-1}`, `{"delaySeconds":"soon"}`, `{"delaySeconds":1e12}`, `{"visibilityTimeout":0}`, `{"visibilityTimeout":true}`,
		`{"backoffType":"none"}`, `{"messageGroupField":""}`, `{"messageGroupField":7}`, `{"type":"fifo","onDeadLetter":"explode"}`,
		`{"onDeadLetter":"block"}`, `{"concurrency":0,"x":null,"y":2}`,
	} {
		if code := registerErrorCode(t, nc, withQueueConfig(config)); code != protocol.CodeInvalidArgs {
			t.Errorf("%s: %q", config, code)
		}
	}
}

func TestQueueConfig_WarnsOfIneffectiveOptions(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	startFakeRouter(t, server)
	nc := meshtest.Connect(t, server)
	for config, want := range map[string]string{
		`{"type":"fifo","maxPriority":3}`:   "max_priority",
		`{"visibilityTimeout":30}`:          "",
		`{"type":"fifo","concurrency":100}`: "",
	} {
		h := withQueueConfig(config, freshID)
		h.Revision = nextRevision(t, nc)
		if w := strings.Join(register(t, nc, h).Warnings, "\n"); (w == "") != (want == "") || !strings.Contains(w, want) {
			t.Errorf("%s: %q", config, w)
		}
	}
}
