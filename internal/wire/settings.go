package wire

import (
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Settings holds mesh-wide options. The registry stores them and sends changes to the routers.
type Settings struct {
	Observers ObserverSettings `json:"observers"`
	// SubscriberRetentionMs is how long the queue of an observer (durable topic subscriber) or
	// consumer group keeps receiving its topic after its last consumer leaves. With 0 it stops
	// immediately. A change affects only consumers that leave afterwards. The default value does not
	// apply to NamingStable.
	SubscriberRetentionMs int64 `json:"subscriber_retention_ms"`
	// Revision orders changes. It is 0 if the mesh has never been configured.
	Revision uint64 `json:"revision,omitempty"`
	// PlacementRevision is the revision of the queue-to-broker mapping (Placement) that belongs to
	// these settings.
	PlacementRevision uint64 `json:"placement_revision,omitempty"`
}

// ObserverSettings holds the mesh-wide options for observers.
type ObserverSettings struct {
	// ActivationTimeoutMs is the default time limit of a delivery to an observer. The maximum is
	// MaxObserverTimeoutMs.
	ActivationTimeoutMs int64 `json:"activation_timeout_ms"`
	// ObserverGraceMs is how long a disconnected worker's observer ID stays reserved for a worker
	// with the same name and namespace.
	ObserverGraceMs int64 `json:"observer_grace_ms"`
}

// DefaultSettings returns the settings of an unconfigured mesh.
func DefaultSettings() Settings {
	return Settings{
		Observers: ObserverSettings{
			ActivationTimeoutMs: protocol.DefaultObserverTimeoutMs, ObserverGraceMs: DefaultObserverGraceMs,
		},
		SubscriberRetentionMs: DefaultSubscriberRetentionMs,
	}
}

// ObserverGrace returns ObserverGraceMs as a duration.
func (s *Settings) ObserverGrace() time.Duration { return ms(s.Observers.ObserverGraceMs) }

// SubscriberRetention returns SubscriberRetentionMs as a duration.
func (s *Settings) SubscriberRetention() time.Duration { return ms(s.SubscriberRetentionMs) }

func ms(n int64) time.Duration { return time.Duration(n) * time.Millisecond }
