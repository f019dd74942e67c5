// Package driver defines the contract between the router and a remote message broker.
//
// A driver only moves messages: it declares queues, writes messages and reports the broker's
// confirmation, consumes, and acknowledges. The stores above it count attempts, detect duplicates
// and decide when a delivery is acknowledged. See docs/development/write-a-driver.md.
package driver

import (
	"context"
	"encoding/json"
	"log/slog"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Adapter is a kind of broker that the configuration can select by name.
type Adapter struct {
	Name string
	// Capabilities are those of a driver with default options.
	Capabilities Capabilities
	// New validates c and returns a driver without connecting. It returns INVALID_ARGS for invalid
	// options.
	New func(c Config) (Driver, error)
}

// Config is the configuration of one broker.
type Config struct {
	// ID identifies the broker in the router's persisted state and never changes.
	ID string
	// Name is the name used in logs and errors. The default is ID.
	Name string
	// Options is the JSON object under the key config in the mesh configuration. It may be empty.
	Options json.RawMessage
	// Reload returns Options with the current values of the secrets that they refer to. It is nil if
	// the options cannot change.
	Reload func() (json.RawMessage, error)
	Logger *slog.Logger // nil disables logging
}

// Decode decodes c.Options into options, whose fields keep their values if their keys are not set.
func (c Config) Decode(options any) error {
	if len(c.Options) == 0 {
		return nil
	}
	if err := json.Unmarshal(c.Options, options); err != nil {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid configuration of broker %s: %v", c.ID, err)
	}
	return nil
}

// Driver is one configured broker. It is safe for concurrent use.
type Driver interface {
	// Info returns the broker's constant properties.
	Info() Info
	// Open connects to the broker and reconnects whenever the connection is lost. It returns
	// UNAVAILABLE if the broker cannot be reached, and FORBIDDEN if it denies access.
	Open(ctx context.Context) error
	// Close disconnects and waits for the driver's goroutines. The broker requeues unsettled
	// deliveries. Close is also called after a failed Open.
	Close(ctx context.Context) error
	// Health returns the last known state of the broker without blocking.
	Health() Health
	// Durability returns the protocol.Durability value of a publish to queue that the broker has
	// just confirmed. It does not block.
	Durability(queue string) string
	// ValidateName returns an error if the broker cannot represent the queue's name.
	ValidateName(queue string) error
	// SameBroker reports whether other connects to the same broker and queues, possibly through a
	// different address. Both drivers are open. It returns false if the driver cannot tell.
	SameBroker(ctx context.Context, other Driver) (bool, error)
	// Connect returns the connection of one shard without blocking. ctx ends when the shard changes
	// owner, and always before Close is called.
	Connect(ctx context.Context) Conn
	Admin
}

// Info holds the constant properties of a configured broker.
type Info struct {
	// ID identifies the broker in the router's persisted state and never changes.
	ID string
	// Name and Address identify the broker in logs and errors. Address contains no password.
	Name, Address string
	Capabilities  Capabilities
	Defaults      Defaults
	// SetupConcurrency is the number of queues that a shard may declare concurrently.
	SetupConcurrency int
	// ImmutableQueues means that a queue keeps the QueueSpec that it was first declared with.
	ImmutableQueues bool
	// LosesQueueLeaders means that a crash can leave a queue that responds to nothing except its deletion.
	LosesQueueLeaders bool
	// HasHoldingQueues means that each delay of a queue needs another queue. The router then delays the messages of closed
	// executions itself, instead of creating and deleting such queues for each of them.
	HasHoldingQueues bool
	// HasConsumerTimeout means that the broker ends a Session when one of its deliveries stays unsettled for too long.
	HasConsumerTimeout bool
	// SeparateTopicStorage means that a subscriber's queue stores the messages of its topic apart from those
	// that are written to the queue itself, so that the two have no common order.
	SeparateTopicStorage bool
	// MaxTransit is the longest time for which Depth omits a delayed message that has become due,
	// while the broker moves it back to its main queue. It is 0 if Depth never omits one.
	MaxTransit time.Duration
	// RequeueTimeout is how long the broker may take to detect a dead connection and requeue its unsettled
	// deliveries. A driver whose Depth counts such deliveries as ready can keep the default of 10 s.
	RequeueTimeout time.Duration
	// DLQError optionally replaces the error for dead-letter operations on a broker without
	// Capabilities.DeadLetters.
	DLQError error
}

// Health is the state of a broker.
type Health struct {
	// PublishErr is the reason the broker cannot accept publishes now, or nil.
	PublishErr error
	// QueryErr is the reason the broker cannot be queried now, or nil. A broker that blocks
	// publishes may still respond to queries.
	QueryErr error
	// Version is the release that the server reported most recently, such as 4.2.5. It is empty if unknown.
	Version string
	// Warnings lists the problems that threaten the delivery guarantees, each with its remedy.
	Warnings []string
}

// Defaults holds the settings for subscribers that do not specify their own.
type Defaults struct {
	MaxRetries, Concurrency int
	// FIFO makes a queue strictly serial unless a subscriber has set its type.
	FIFO bool
	// PriorityField names the payload field that supplies the priority when the queue has
	// priorities and the publisher sets none. Empty disables it.
	PriorityField string
	// RetryDelay replaces the default backoff when Capabilities.Delay is DelayFixed.
	RetryDelay time.Duration
	// KeepsGeneratedObservers keeps an offline observer bound to its topic even if its id was generated.
	KeepsGeneratedObservers bool
}
