package broker_test

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// fakeBroker is a broker that only reports capabilities.
type fakeBroker broker.Capabilities

func (fakeBroker) Name() string                                     { return "able" }
func (a fakeBroker) Capabilities() broker.Capabilities              { return broker.Capabilities(a) }
func (fakeBroker) Durability(string) string                         { return "" }
func (fakeBroker) Attach(*ledger.Ledger, broker.Shard) broker.Store { return nil }

// Each feature depends on its own capability, and the error names the broker and the feature.
func TestCheckSupport_RejectsMissingCapability(t *testing.T) {
	fifo := protocol.Subscription{Type: protocol.TypeFIFO, MaxRetries: 1}
	retries := protocol.Subscription{MaxRetries: 7, BackoffMs: protocol.DefaultBackoffMs}
	slow := protocol.Subscription{BackoffMs: 60_000}
	later := protocol.Subscription{MaxRetries: 1, Tuning: protocol.Tuning{DelayMs: 1000}}
	for name, c := range map[string]struct {
		required []broker.Feature
		needs    broker.Capabilities
		refused  string
	}{
		"fifo":         {broker.RequiredFeatures(&fifo), broker.Capabilities{FIFO: true}, "FIFO queues"},
		"retries":      {broker.RequiredFeatures(&retries), broker.Capabilities{Retries: true}, "support retries"},
		"backoff":      {broker.RequiredFeatures(&slow), broker.Capabilities{Delay: broker.DelayExact}, "custom retry delays"},
		"first delay":  {broker.RequiredFeatures(&later), broker.Capabilities{Scheduling: true}, "scheduled messages"},
		"once":         {[]broker.Feature{broker.FeatureDedup}, broker.Capabilities{Dedup: 1}, "publish deduplication"},
		"dead letters": {[]broker.Feature{broker.FeatureDLQ}, broker.Capabilities{DeadLetters: true}, "dead letters"},
	} {
		if err := broker.CheckSupport(fakeBroker(c.needs), c.required...); err != nil {
			t.Errorf("%s: got %v from a broker with the capability, want nil", name, err)
		}
		err := broker.CheckSupport(fakeBroker{}, c.required...)
		if protocol.CodeOf(err) != protocol.CodeUnsupported || !strings.Contains(err.Error(), "able") || !strings.Contains(err.Error(), c.refused) {
			t.Errorf("%s: %v", name, err)
		}
	}
	queue := broker.RequiredFeatures(&protocol.Subscription{Queue: "/queue/e/r"})
	if err := broker.CheckSupport(fakeBroker{TopicsOnly: true}, queue...); protocol.CodeOf(err) != protocol.CodeUnsupported || broker.CheckSupport(fakeBroker{}, queue...) != nil {
		t.Errorf("queue on a topics-only broker: got %v, want UNSUPPORTED", err)
	}
	plain := protocol.Subscription{BackoffMs: protocol.DefaultBackoffMs}
	if err := broker.CheckSupport(fakeBroker{}, broker.RequiredFeatures(&plain)...); err != nil {
		t.Errorf("default subscription: got %v, want nil", err)
	}
}

// Every capability has a value and a description, whether or not it is supported.
func TestCapabilities_ListDescribesEachCapability(t *testing.T) {
	all := broker.Capabilities{Durable: true, Retries: true, Delay: broker.DelayExact, DeadLetters: true, DelayedAdmin: true, FIFO: true, Priorities: true, Scheduling: true, Dedup: 1, SurvivesFailover: true, ExternalProducers: true, MaxName: 255}
	none := broker.Capabilities{TopicsOnly: true, Delay: broker.DelayNone}.List()
	for i, has := range all.List() {
		if has.Name == "" || has.Value == "" || has.Text == "" || none[i].Value == has.Value || none[i].Text == "" || none[i].Name != has.Name {
			t.Errorf("got %+v when supported and %+v when not, want the same name, different values and descriptions", has, none[i])
		}
	}
}

func TestRetention_RefusedWithoutStorage(t *testing.T) {
	for retention, want := range map[protocol.Retention]protocol.Code{"": "", "0s": "", "1s": protocol.CodeUnsupported, "forever": protocol.CodeUnsupported} {
		sub := protocol.Subscription{Queue: "news::observer:a", Retention: retention}
		if err := broker.CheckSupport(fakeBroker{TopicsOnly: true}, broker.RequiredFeatures(&sub)...); protocol.CodeOf(err) != want {
			t.Errorf("retention %q: got %v, want code %q", retention, err, want)
		}
	}
}
