// Package rabbitmq stores queues on RabbitMQ 3.10 or later.
//
// Each queue is a quorum queue, or a classic queue if it needs priorities. Its shard consumes it on
// a dedicated channel. A failed message is copied to a holding queue for its delay,
// <queue>.retry.<ms>, which dead-letters it back to the main queue. An exhausted message is copied
// to <queue>.dlq. The original is acknowledged only after the copy is confirmed. Attempts are
// counted in a message header, so the driver ignores the broker's delivery count and disables its
// delivery limit.
package rabbitmq

import (
	"cmp"
	"log/slog"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Name is the adapter name.
const Name = "rabbitmq"

// Defaults for Options.
const (
	DefaultURL = "amqp://localhost:5672"
)

// Options configures New.
type Options struct {
	// Name identifies the broker in ledger metadata and must never change. The default is the
	// adapter name.
	Name string
	// DisplayName is the name used in logs and errors. The default is Name.
	DisplayName string
	// URL is the broker's address. The default is DefaultURL. The password is never displayed.
	URL string
	// Prefix starts the names of observer queues, consumer group queues and the dead-letter
	// exchange. The default is scope.DefaultAMQPPrefix.
	Prefix string
	// MaxAttempts and PrefetchCount apply to subscribers that do not set max_retries or
	// concurrency. The defaults are protocol.DefaultMaxRetries and protocol.DefaultConcurrency.
	MaxAttempts, PrefetchCount int
	// FIFO makes a queue strictly serial unless a subscriber has set its type.
	FIFO bool
	// PriorityField names the payload field that supplies a message's priority, if any.
	PriorityField string
	// MeshDelay holds delayed retries in the mesh instead of on the broker.
	MeshDelay bool
	// CAFile optionally names a PEM file of CA certificates to trust in addition to the system
	// roots.
	CAFile string
	Logger *slog.Logger // nil disables logging
}

func (o Options) withDefaults() Options {
	o.Name, o.URL, o.Prefix = cmp.Or(o.Name, Name), cmp.Or(o.URL, DefaultURL), cmp.Or(o.Prefix, scope.DefaultAMQPPrefix)
	o.DisplayName = cmp.Or(o.DisplayName, o.Name)
	o.MaxAttempts, o.PrefetchCount = cmp.Or(o.MaxAttempts, protocol.DefaultMaxRetries), cmp.Or(o.PrefetchCount, protocol.DefaultConcurrency)
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	return o
}
