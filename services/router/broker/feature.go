package broker

import (
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// Feature is a capability that a subscription, queue or publish requires and that not every broker
// has.
type Feature int

// The features that CheckSupport can check.
const (
	FeatureQueue      Feature = iota // queues
	FeatureFIFO                      // queues that preserve the order of each message group
	FeatureRetries                   // more than one attempt
	FeatureBackoff                   // a custom retry delay
	FeatureScheduling                // a publish with a due time
	FeatureDedup                     // publish deduplication
	FeatureDLQ                       // dead-letter operations
	FeatureRetention                 // storing messages for a durable topic subscriber while it is offline
	FeatureUniqueKeys                // a publish with a unique key
	FeatureRateLimit                 // rate and group limits, which need the broker to store the backlog
	numFeatures                      // the number of features
)

// features holds the description, support check and suggested alternative of each Feature.
var features = [numFeatures]struct {
	description string
	supported   func(c driver.Capabilities) bool
	remedy      string
}{
	FeatureQueue:      {"queues", func(c driver.Capabilities) bool { return !c.TopicsOnly }, "publish to a topic"},
	FeatureFIFO:       {"FIFO queues", func(c driver.Capabilities) bool { return c.FIFO }, "use the queue type concurrent"},
	FeatureRetries:    {"retries", func(c driver.Capabilities) bool { return c.Retries }, "set max_retries to 1"},
	FeatureBackoff:    {"custom retry delays", func(c driver.Capabilities) bool { return c.Delay.IsArbitrary() }, "omit backoff_ms, the other backoff options and delays (reset those of a named queue with null)"},
	FeatureScheduling: {"scheduled messages", func(c driver.Capabilities) bool { return c.Scheduling }, "publish the message when it is due"},
	FeatureDedup:      {"publish deduplication", func(c driver.Capabilities) bool { return c.Dedup > 0 }, "omit " + protocol.HeaderDedup + " and deduplicate in the handler"},
	FeatureDLQ:        {"dead letters", func(c driver.Capabilities) bool { return c.DeadLetters }, "store failed messages in the handler"},

	FeatureRetention:  {"retention for offline observers", func(c driver.Capabilities) bool { return !c.TopicsOnly }, "omit the retention"},
	FeatureUniqueKeys: {"unique keys", func(c driver.Capabilities) bool { return c.UniqueKeys }, "omit the key"},
	FeatureRateLimit:  {"rate limits and group limits", func(c driver.Capabilities) bool { return !c.TopicsOnly }, "omit the limit"},
}

// CheckSupport returns an UNSUPPORTED error if b lacks a required feature. The error names the
// broker, the feature and a remedy.
func CheckSupport(b driver.Info, required ...Feature) error {
	c := b.Capabilities
	for _, w := range required {
		if feature := features[w]; !feature.supported(c) {
			return protocol.Errorf(protocol.CodeUnsupported, "broker %s does not support %s: %s, or use a broker that does (see `waybill broker capabilities`)", b.ID, feature.description, feature.remedy)
		}
	}
	return nil
}

// RequiredFeatures returns the features that a subscription needs. The default retry limit does not
// require FeatureRetries: a broker without retries delivers each message once.
func RequiredFeatures(sub *wire.Subscription) []Feature {
	var required []Feature
	if scope.SubscribedTopic(sub.Queue) == "" {
		required = append(required, FeatureQueue)
	}
	if sub.Type == protocol.TypeFIFO {
		required = append(required, FeatureFIFO)
	}
	if sub.MaxRetries > 1 {
		required = append(required, FeatureRetries)
	}
	if sub.DelayMs.Value > 0 {
		required = append(required, FeatureScheduling)
	}
	if sub.MaxRetries != 1 && hasCustomBackoff(sub) {
		required = append(required, FeatureBackoff)
	}
	if sub.RateLimit.IsLimited() || sub.GroupRateLimit.IsLimited() || sub.GroupConcurrency > 0 {
		required = append(required, FeatureRateLimit)
	}
	if d, _ := sub.Retention.Duration(); d > 0 || sub.Retention == protocol.RetentionForever {
		required = append(required, FeatureRetention)
	}
	return required
}

// hasCustomBackoff reports whether sub sets a backoff that a broker without delays cannot provide.
// The queue_config of an observer accepts any backoff type, so that option only causes a warning; see
// IgnoresBackoffType.
func hasCustomBackoff(sub *wire.Subscription) bool {
	grows := sub.BackoffType != "" && sub.BackoffType != protocol.BackoffFixed && scope.SubscribedTopic(sub.Queue) == ""
	jitters := sub.BackoffJitter != "" && sub.BackoffJitter != protocol.JitterNone
	return grows || jitters || sub.BackoffMaxMs != 0 || sub.BackoffMs != 0 && sub.BackoffMs != protocol.DefaultBackoffMs
}

// IgnoresBackoffType reports whether sub is an observer whose backoff type a broker accepts but cannot apply.
func IgnoresBackoffType(c driver.Capabilities, sub *wire.Subscription) bool {
	return !c.Delay.IsArbitrary() && sub.BackoffType != "" && sub.MaxRetries != 1 && scope.SubscribedTopic(sub.Queue) != ""
}

// RequiredFeatures returns the features that a broker needs for p.
func (p *Publish) RequiredFeatures() (features []Feature) {
	if p.Topic == "" {
		features = append(features, FeatureQueue)
	}
	if p.Due > 0 {
		features = append(features, FeatureScheduling)
	}
	if p.IsDeduplicated() {
		features = append(features, FeatureDedup)
	}
	if p.UniqueKey != nil {
		features = append(features, FeatureUniqueKeys)
	}
	return features
}
