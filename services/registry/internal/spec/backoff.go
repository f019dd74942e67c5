package spec

import (
	"cmp"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// applyBackoff validates and copies the type, cap and jitter of a subscription's backoff. They override
// the values from its queue_config.
func applyBackoff(spec *protocol.SubscriptionSpec, sub *protocol.Subscription) error {
	sub.BackoffType = cmp.Or(spec.BackoffType, sub.BackoffType)
	sub.BackoffMaxMs = cmp.Or(spec.BackoffMaxMs, sub.BackoffMaxMs)
	sub.BackoffJitter = cmp.Or(spec.BackoffJitter, sub.BackoffJitter)
	if sub.Kind == protocol.KindListen && usesBackoffOptions(sub) {
		return protocol.Errorf(protocol.CodeInvalidArgs, "listener of %s cannot have a backoff, because it has no retries: use kind %s instead", sub.Topic, protocol.KindObserve)
	}
	return protocol.CheckBackoff(sub.BackoffMs, sub.BackoffType, sub.BackoffMaxMs, sub.BackoffJitter)
}

// usesBackoffOptions reports whether sub needs format.BackoffOptions. An observer's backoff type does not.
func usesBackoffOptions(sub *protocol.Subscription) bool {
	return sub.BackoffMaxMs != 0 || sub.BackoffJitter != "" || sub.BackoffType != "" && sub.Kind != protocol.KindObserve
}
