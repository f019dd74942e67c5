package driver

import (
	"strconv"
	"time"
)

// Delay describes how a broker delays the retry of a failed message.
type Delay string

// The supported delay modes.
const (
	DelayExact Delay = "exact" // any delay, with millisecond resolution
	DelayMesh  Delay = "mesh"  // like DelayExact, but Waybill holds the message instead of the broker
	DelayFixed Delay = "fixed" // like DelayExact, but Defaults.RetryDelay is the default, and retries cannot be purged
	DelayNone  Delay = "none"
)

// IsArbitrary reports whether each message can have its own delay.
func (d Delay) IsArbitrary() bool { return d == DelayExact || d == DelayMesh || d == DelayFixed }

// Capabilities describes the features of a broker. The router rejects requests for a missing
// feature that would change the outcome of a message.
type Capabilities struct {
	// TopicsOnly means that the broker has no execution queues or named queues and stores nothing
	// for offline subscribers.
	TopicsOnly bool
	Durable    bool // messages survive a broker restart
	Retries    bool // failed messages are redelivered
	Delay      Delay
	// DeadLetters means that exhausted messages are kept and can be listed, redriven and discarded.
	DeadLetters bool
	// DelayedAdmin means that delayed messages can be listed, released and canceled, and not just
	// counted. That requires the mesh to store them.
	DelayedAdmin bool
	FIFO         bool // queues can preserve the order of each message group
	Priorities   bool // queues can deliver the highest priority first
	Scheduling   bool // a publish can set a due time
	// ReadyAdmin means that every ready message can be read, listed and canceled. Only the builtin broker supports it.
	ReadyAdmin bool
	// MaxPriority is the highest distinct priority, or 0 if the broker has no limit of its own.
	MaxPriority uint8
	// Dedup is the deduplication window for publisher IDs, or 0 if the broker has none.
	Dedup time.Duration
	// UniqueKeys means that a pending message can hold a unique key. Only the builtin broker supports it.
	UniqueKeys bool
	// SurvivesFailover means that a shard's next owner applies the outcome of an in-flight
	// delivery. Brokers that tie deliveries to a connection redeliver the message instead.
	SurvivesFailover bool
	// ExternalProducers means that other programs can write directly to the broker's queues. Their
	// messages are handled like published ones.
	ExternalProducers bool
	// MaxName is the maximum length in bytes of a queue's full name on the broker, or 0 if the
	// broker has no limit of its own.
	MaxName int

	hadExactDelay bool // see CanPurgeDelayed
}

// Capability is one field of Capabilities in displayable form.
type Capability struct {
	Name  string `json:"name"`
	Value string `json:"value"` // "yes", "no" or a limit
	Text  string `json:"text"`  // explanation of the value
}

// WithMeshDelay returns c adjusted for a broker whose delayed messages are held by Waybill instead
// of by the broker itself.
func (c Capabilities) WithMeshDelay() Capabilities {
	c.hadExactDelay = c.CanPurgeDelayed()
	c.Delay, c.DelayedAdmin = DelayMesh, true
	return c
}

// CanPurgeDelayed reports whether Admin.PurgeDelayed can delete the delayed messages inside the broker. With DelayMesh,
// those are the retries from before that option was set.
func (c Capabilities) CanPurgeDelayed() bool { return c.Delay == DelayExact || c.hadExactDelay }

const yes, no = "yes", "no"

// List returns the capabilities in a fixed order.
func (c Capabilities) List() []Capability {
	return []Capability{
		boolCapability("queues", !c.TopicsOnly, "execution queues and named queues are supported", "only topics are supported; offline subscribers miss messages"),
		boolCapability("durable", c.Durable, "messages survive a broker restart", "messages are lost when the broker restarts"),
		boolCapability("retries", c.Retries, "failed messages are redelivered until their attempts are exhausted", "messages are delivered once and never retried"),
		{"delay", string(c.Delay), delayDescriptions[c.Delay]},
		boolCapability("dead_letters", c.DeadLetters, "exhausted messages are kept and can be listed, redriven and discarded", "exhausted messages are dropped"),
		boolCapability("delayed", c.DelayedAdmin, "delayed messages can be listed, released and canceled", "delayed messages inside the broker can only be counted and purged"),
		boolCapability("fifo", c.FIFO, "queues can preserve the order of each message group, even across failures", "order is not preserved across failures"),
		c.priorities(),
		boolCapability("scheduling", c.Scheduling, "a publish can set a due time", "messages are due as soon as they are published"),
		c.dedup(),
		boolCapability("survives_failover", c.SurvivesFailover, "the outcome of a running handler is applied after a router failover", "messages are redelivered after a router failover; the first handler's outcome is superseded"),
		boolCapability("external_producers", c.ExternalProducers, "messages that other programs write directly to a queue or topic channel are also handled", "only Waybill can write to queues"),
		c.maxName(),
		boolCapability("ready", c.ReadyAdmin, "ready messages can be read, listed and canceled", "ready messages inside the broker can only be counted and purged"),
		boolCapability("unique_keys", c.UniqueKeys, "a queue keeps at most one pending message for each unique key", "a publish with a unique key is refused"),
	}
}

var delayDescriptions = map[Delay]string{
	DelayExact: "each retry has its own delay, with millisecond resolution",
	DelayMesh:  "retries are held in the mesh, each with its own delay, with millisecond resolution",
	DelayFixed: "all retries of a queue have the same delay, unless it sets backoff options",
	DelayNone:  "messages cannot be delayed",
}

func boolCapability(name string, has bool, with, without string) Capability {
	if has {
		return Capability{name, yes, with}
	}
	return Capability{name, no, without}
}

func (c Capabilities) priorities() Capability {
	capability := boolCapability("priorities", c.Priorities, "the highest-priority message is delivered first", "priorities are ignored, with a warning")
	if c.MaxPriority > 0 {
		capability.Value, capability.Text = "up to "+strconv.Itoa(int(c.MaxPriority)), capability.Text+"; higher priorities are treated as equal, with a warning"
	}
	return capability
}

func (c Capabilities) dedup() Capability {
	if c.Dedup == 0 {
		return Capability{"dedup", no, "a repeated publish creates another message"}
	}
	return Capability{"dedup", c.Dedup.String(), "a publish that repeats an ID within this window is not stored again"}
}

func (c Capabilities) maxName() Capability {
	const text = "maximum length of a queue name on the broker, in bytes"
	if c.MaxName == 0 {
		return Capability{"max_name", "unbounded", text}
	}
	return Capability{"max_name", strconv.Itoa(c.MaxName), text}
}
