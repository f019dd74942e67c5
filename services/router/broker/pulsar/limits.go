//go:build !no_pulsar

package pulsar

import (
	"cmp"
	"context"
	"net/http"
	"strconv"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// limits holds the settings for which Pulsar refuses a message however often it is written. The driver must apply them
// itself: the client library does not report such a refusal, and drops the producer's later confirmations.
type limits struct {
	size  int              // in bytes; 0 if unknown or not set
	delay *delayedDelivery // nil if not set
}

// delayedDelivery is the delayed delivery policy of a namespace or topic.
//
//nolint:tagliatelle // Pulsar's own names
type delayedDelivery struct {
	Active     bool  `json:"active"`
	MaxDelayMs int64 `json:"maxDeliveryDelayInMillis"` // 0 means no limit
}

// limits returns the limits of a namespace. set holds the broker's configuration.
func (p *policies) limits(set map[string]string) limits {
	l := limits{delay: p.Delayed}
	if n, err := strconv.Atoi(set["maxMessageSize"]); err == nil {
		l.size = n
	}
	if ms, err := strconv.ParseInt(set["delayedDeliveryMaxDelayInMillis"], 10, 64); err == nil && l.delay == nil {
		l.delay = &delayedDelivery{MaxDelayMs: ms}
	}
	return l
}

// readTopicLimits records the limits in a topic's own policies.
func (b *Broker) readTopicLimits(ctx context.Context, topic string) error {
	var l limits
	for name, into := range map[string]any{"maxMessageSize": &l.size, "delayedDelivery": &l.delay} {
		if err := ignore(errNotFound, b.admin.do(ctx, http.MethodGet, topicPath(topic)+"/"+name, nil, into)); err != nil {
			return err
		}
	}
	if l == (limits{}) {
		b.topicLimits.Delete(topic)
	} else {
		b.topicLimits.Store(topic, l)
	}
	return nil
}

// checkLimits returns the error for a message that exceeds a known limit of its topic, or nil.
func (b *Broker) checkLimits(topic string, m *pulsar.ProducerMessage) error {
	general, own := b.limits.Load(), b.topicLimits.Get(topic)
	size := sizeOf(m)
	if general.size > 0 && size > general.size {
		return b.tooLargeError("its maxMessageSize of " + strconv.Itoa(general.size) + " bytes")
	}
	if own.size > 0 && size > own.size {
		return b.tooLargeError("the maxMessageSize of " + strconv.Itoa(own.size) + " bytes of topic " + topic)
	}
	if d := cmp.Or(own.delay, general.delay); d != nil && d.MaxDelayMs > 0 && !m.DeliverAt.IsZero() {
		if limit := time.Duration(d.MaxDelayMs) * time.Millisecond; m.DeliverAt.Sub(meshtime.Now()) > limit {
			return b.Errorf(protocol.CodeInvalidArgs, "delays messages of topic %s by at most %v; raise its maximum delivery delay, or set delay: mesh", topic, limit)
		}
	}
	return nil
}

func (b *Broker) tooLargeError(limit string) error {
	return b.Errorf(protocol.CodePayloadTooLarge, "did not store the message, which exceeds %s together with its properties; "+
		"raise that limit, configure a blob store, or publish a reference to the data", limit)
}
