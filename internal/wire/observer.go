package wire

import (
	"time"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/pkg/scope"
)

// Naming is the origin of a durable subscriber's name. It selects the default retention.
type Naming string

// Origins of a subscriber's name.
const (
	// NamingStable is a consumer group, or an observer whose id a user has chosen. It keeps receiving while it is offline.
	NamingStable Naming = "stable"
	// NamingGenerated is an observer whose id an SDK or the registry has generated. It expires, except on RabbitMQ.
	NamingGenerated Naming = "generated"
	// NamingFunction is a subscription through a function_id, such as queue::on-message. It expires on the builtin broker.
	NamingFunction Naming = "function"
)

// NamingOf returns the Naming of a subscriber's queue whose Subscription has none. The SDKs generate random UUIDs, which
// can follow the prefix of a user.
func NamingOf(queue string) Naming {
	const uuidLength = 36
	n, _ := scope.ParseSubscriber(queue)
	start := len(n.Member) - uuidLength
	if n.Kind != scope.KindObserver || start < 0 || start > 0 && n.Member[start-1] != ':' {
		return NamingStable
	}
	if id, err := uuid.Parse(n.Member[start:]); err != nil || id.Version() != 4 {
		return NamingStable
	}
	return NamingGenerated
}

// MemberFilter is a filter that the members of a consumer group use, or that an offline member has used.
type MemberFilter struct {
	Filter string `json:"filter,omitempty"` // JSON; empty if the member receives all messages
	Member string `json:"member,omitempty"` // the member's observer id, if it has one
	// OfflineSince is zero while a member with the filter is connected.
	OfflineSince time.Time `json:"offline_since,omitzero"`
}

// ObserversRequest lists up to Limit observers and consumer groups (default 1,000) in queue name
// order, starting after After. Topic or Queue narrows the list. Orphans selects only those without
// consumers.
type ObserversRequest struct {
	Topic   string `json:"topic,omitempty"`
	Queue   string `json:"queue,omitempty"` // full name: <topic>::observer:<id> or <topic>::@<group>
	Orphans bool   `json:"orphans,omitempty"`
	After   string `json:"after,omitempty"`
	Limit   int    `json:"limit,omitempty"`
}

// ObserversPage is the reply to ObserversRequest. It may hold fewer than Limit items. If Next is
// set, pass it as After to get the next page.
type ObserversPage struct {
	Observers []ObserverInfo `json:"observers"`
	Next      string         `json:"next,omitempty"`
}

// ObserverState describes whether an observer receives and consumes its topic.
type ObserverState string

// Observer states.
const (
	ObserverActive    ObserverState = "active"     // a worker consumes the queue
	ObserverNotActive ObserverState = "not_active" // workers are connected, but draining or not serving the target function
	ObserverRetained  ObserverState = "retained"   // no worker; the queue receives messages until RetainedUntil, or forever
	ObserverOrphan    ObserverState = "orphan"     // no worker; the queue keeps its backlog, and keeps receiving on a remote broker
)

// ObserverInfo describes an observer or consumer group: its queue, its subscriptions and the owner
// of its ID.
type ObserverInfo struct {
	QueueInfo
	ObserverID string             `json:"observer_id,omitempty"`
	Group      string             `json:"group,omitempty"`
	State      ObserverState      `json:"state"`
	Members    []SubscriptionInfo `json:"members,omitempty"`
	Owner      *ObserverOwner     `json:"owner,omitempty"` // nil for a consumer group
}

// ObserverOwner is the current or last worker to hold an observer ID.
type ObserverOwner struct {
	WorkerName     string    `json:"worker_name"`
	Namespace      string    `json:"namespace"`
	Since          time.Time `json:"since"`
	DisconnectedAt time.Time `json:"disconnected_at,omitzero"` // zero while the worker holds the ID
	// ReservedUntil is when the ID stops being reserved for the disconnected worker.
	ReservedUntil time.Time `json:"reserved_until,omitzero"`
}

// ObserverRemoveRequest deletes an observer or consumer group with its ready, delayed and dead
// messages. It fails with CONFLICT if a worker is still subscribed, and with NOT_FOUND if the
// observer does not exist.
type ObserverRemoveRequest struct {
	Queue string `json:"queue" audit:"queue"` // full name: <topic>::observer:<id> or <topic>::@<group>
	Actor string `json:"actor,omitempty"`
}

// ObserverRemoveReply gives the numbers of messages that were deleted with an observer.
type ObserverRemoveReply struct {
	Queue       string `json:"queue"`
	Discarded   int64  `json:"discarded" audit:"discarded"`       // ready and delayed messages
	DeadLetters int64  `json:"dead_letters" audit:"dead_letters"` // not included in Discarded
}

// ObserverExpireRequest ends a retention immediately. An observer or consumer group without workers stops receiving its
// topic and keeps its messages. A group with workers forgets the filters of its offline members. The request fails with
// NOT_FOUND if the subscriber does not exist. A router shard receives it with VerbExpire.
type ObserverExpireRequest struct {
	Queue string `json:"queue" audit:"queue"` // full name: <topic>::observer:<id> or <topic>::@<group>
	Actor string `json:"actor,omitempty"`
}

// ObserverExpireReply describes a subscriber after an ObserverExpireRequest.
type ObserverExpireReply struct {
	Queue     string `json:"queue"`
	Receiving bool   `json:"receiving"`               // the queue has workers, so it still receives its topic
	Filters   int    `json:"filters" audit:"filters"` // the number of forgotten filters
}

// DeleteQueueRequest deletes an observer's queue that has no consumers and discards its messages.
// It is sent to a router shard with VerbDeleteQueue.
type DeleteQueueRequest struct {
	Queue string `json:"queue"`
}

// DeleteQueueReply is the reply to DeleteQueueRequest.
type DeleteQueueReply struct {
	Known     bool  `json:"known"`     // the queue existed in the shard
	Discarded int64 `json:"discarded"` // messages discarded by this request
	Remaining int64 `json:"remaining"` // messages that cannot be discarded yet
	// DeadLetters is the number of dead letters deleted with the queue on a remote broker.
	DeadLetters int64 `json:"dead_letters,omitempty"`
}
