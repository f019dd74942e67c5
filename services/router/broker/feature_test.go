package broker_test

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// Each feature depends on its own capability, and the error names the broker and the feature.
func TestCheckSupport_RejectsMissingCapability(t *testing.T) {
	fifo := wire.Subscription{Type: protocol.TypeFIFO, MaxRetries: 1}
	retries := wire.Subscription{MaxRetries: 7, BackoffMs: protocol.DefaultBackoffMs}
	slow := wire.Subscription{BackoffMs: 60_000}
	later := wire.Subscription{MaxRetries: 1, DelayMs: protocol.Some[int64](1000)}
	for name, c := range map[string]struct {
		required []broker.Feature
		needs    driver.Capabilities
		refused  string
	}{
		"fifo":         {broker.RequiredFeatures(&fifo), driver.Capabilities{FIFO: true}, "FIFO queues"},
		"retries":      {broker.RequiredFeatures(&retries), driver.Capabilities{Retries: true}, "support retries"},
		"backoff":      {broker.RequiredFeatures(&slow), driver.Capabilities{Delay: driver.DelayExact}, "custom retry delays"},
		"first delay":  {broker.RequiredFeatures(&later), driver.Capabilities{Scheduling: true}, "scheduled messages"},
		"once":         {[]broker.Feature{broker.FeatureDedup}, driver.Capabilities{Dedup: 1}, "publish deduplication"},
		"dead letters": {[]broker.Feature{broker.FeatureDLQ}, driver.Capabilities{DeadLetters: true}, "dead letters"},
	} {
		if err := broker.CheckSupport(fakeBroker(c.needs), c.required...); err != nil {
			t.Errorf("%s: got %v from a broker with the capability, want nil", name, err)
		}
		err := broker.CheckSupport(fakeBroker(driver.Capabilities{}), c.required...)
		if protocol.CodeOf(err) != protocol.CodeUnsupported || !strings.Contains(err.Error(), "able") || !strings.Contains(err.Error(), c.refused) {
			t.Errorf("%s: %v", name, err)
		}
	}
	queue := broker.RequiredFeatures(&wire.Subscription{Queue: "/queue/e/r"})
	if err := broker.CheckSupport(fakeBroker(driver.Capabilities{TopicsOnly: true}), queue...); protocol.CodeOf(err) != protocol.CodeUnsupported || broker.CheckSupport(fakeBroker(driver.Capabilities{}), queue...) != nil {
		t.Errorf("queue on a topics-only broker: got %v, want UNSUPPORTED", err)
	}
	plain := wire.Subscription{BackoffMs: protocol.DefaultBackoffMs}
	if err := broker.CheckSupport(fakeBroker(driver.Capabilities{}), broker.RequiredFeatures(&plain)...); err != nil {
		t.Errorf("default subscription: got %v, want nil", err)
	}
}

func TestRetention_RefusedWithoutStorage(t *testing.T) {
	for retention, want := range map[protocol.Retention]protocol.Code{"": "", "0s": "", "1s": protocol.CodeUnsupported, "forever": protocol.CodeUnsupported} {
		sub := wire.Subscription{Queue: "news::observer:a", Retention: retention}
		if err := broker.CheckSupport(fakeBroker(driver.Capabilities{TopicsOnly: true}), broker.RequiredFeatures(&sub)...); protocol.CodeOf(err) != want {
			t.Errorf("retention %q: got %v, want code %q", retention, err, want)
		}
	}
}

func TestRateLimit_RefusedWithoutStorage(t *testing.T) {
	for limit, want := range map[protocol.RateLimit]protocol.Code{"": "", "none": "", "1/1s": protocol.CodeUnsupported} {
		sub := wire.Subscription{Queue: "news::observer:a", RateLimit: limit}
		if err := broker.CheckSupport(fakeBroker(driver.Capabilities{TopicsOnly: true}), broker.RequiredFeatures(&sub)...); protocol.CodeOf(err) != want {
			t.Errorf("rate limit %q: got %v, want code %q", limit, err, want)
		}
	}
}

func fakeBroker(c driver.Capabilities) driver.Info { return driver.Info{ID: "able", Capabilities: c} }
