package protocol

import (
	"encoding/json"
	"time"
)

// RegisterRequest declares all of a worker's subscriptions and functions. Each request replaces the
// previous registration. The reply is a RegisterReply.
type RegisterRequest struct {
	WorkerID string `json:"worker_id"` // chosen by the worker; unique among its user's workers (22 random characters)
	Name     string `json:"name"`      // display name, such as host/program
	// Namespace qualifies Name. A restarted worker with the same name and namespace can reclaim its
	// observers (durable topic subscriptions). The default is DefaultNamespace.
	Namespace     string             `json:"namespace,omitempty"`
	SDK           string             `json:"sdk,omitempty"`
	Revision      uint64             `json:"revision"` // increases with each request
	Outcomes      []Outcome          `json:"outcomes,omitempty"`
	Subscriptions []SubscriptionSpec `json:"subscriptions,omitempty"`
	Functions     []DeclaredFunction `json:"functions,omitempty"`
	// Frames reports that the worker accepts batched deliveries (see package frame) and subscribes
	// to RegisterReply.Deliver.
	Frames bool `json:"frames,omitempty"`
	// Jobs reports that the worker accepts jobs for its functions on the subjects in
	// RegisterReply.Functions.
	Jobs bool `json:"jobs,omitempty"`
}

// Kind is the type of a subscription.
type Kind string

// Subscription kinds.
const (
	// KindWork consumes a queue in competition with its other consumers. It is the default.
	KindWork Kind = "work"
	// KindListen receives a copy of each topic message while the worker is connected. Each message
	// has one attempt, and a failure dead-letters only this subscription's copy. Unhandled messages
	// are discarded when the worker leaves.
	KindListen Kind = "listen"
	// KindObserve receives a copy of each topic message through a durable queue that belongs to the
	// observer or its consumer group. Retries do not affect other subscribers.
	KindObserve Kind = "observe"
)

// SubscriptionSpec requests the deliveries of one topic, or of one route (queue name) within an
// execution (pipeline run). Zero values mean unset: the queue keeps its stored QueueOptions, or
// else uses its broker's defaults. Concurrency is a pointer because 0 pauses the subscription.
type SubscriptionSpec struct {
	Ref string `json:"ref"` // chosen by the worker and unique among its subscriptions
	// Execution and Route name the queue for KindWork. A topic subscription may set Execution,
	// which then appears in the subscription's name.
	Execution string `json:"execution"`
	Route     string `json:"route"`
	Kind      Kind   `json:"kind,omitempty"`  // default KindWork
	Topic     string `json:"topic,omitempty"` // for KindListen and KindObserve
	// AllExecutions subscribes to Route in every present and future execution that the worker's user
	// may use. Execution must be empty. Concurrency then applies to all executions together, and each
	// delivery names its execution (see HeaderExecution).
	AllExecutions bool `json:"all_executions,omitempty"`
	// ObserverID names the durable queue for KindObserve. A worker that subscribes with the same ID
	// resumes the backlog. The default is stable only as long as the worker keeps its worker ID.
	// The registry prefixes the ID of an authenticated user's observer with "<user>:".
	ObserverID string `json:"observer_id,omitempty"`
	// Group is the consumer group. All observers of a topic in the same group share one durable
	// queue.
	Group string `json:"group,omitempty"`
	// Target is the function that handles an observer's messages. While the worker does not serve
	// it, the observer is inactive (OBSERVER_NOT_ACTIVE) and its messages stay queued. Its
	// namespace defaults to the worker's.
	Target *FunctionSpec `json:"target,omitempty"`
	// Filters selects the messages that an observer receives (see package filter). Other messages
	// are settled without delivery. QueueConfig sets options of the observer's queue in the spelling of
	// FunctionOnMessage. QueueOptions and Concurrency override it.
	Filters     json.RawMessage `json:"filters,omitempty"`
	QueueConfig json.RawMessage `json:"queue_config,omitempty"`
	// FunctionID and Args are an alternative way to observe a topic. FunctionID is
	// FunctionOnMessage, and Args is an object with topic (or queue), group, max_retries (or
	// maxRetries), backoff_ms (or backoffDelayMs) and queue_config. They replace Kind and the
	// fields with those names.
	FunctionID string          `json:"function_id,omitempty"`
	Args       json.RawMessage `json:"args,omitempty"`
	Name       string          `json:"name,omitempty"` // display name; defaults to the route
	// Concurrency limits this subscription's deliveries in flight. The default is DefaultConcurrency.
	Concurrency *int `json:"concurrency,omitempty"`
	QueueOptions
	// Draining stops new deliveries without affecting those in flight.
	Draining bool `json:"draining,omitempty"`
}

// FunctionSpec names a function.
type FunctionSpec struct {
	Namespace string `json:"namespace"`
	ID        string `json:"id"`
}

// DeclaredFunction is a function that a worker registers.
type DeclaredFunction struct {
	FunctionSpec
	// Concurrency is the maximum number of the function's jobs that the worker runs at once. With
	// 0, only the queues' limits apply.
	Concurrency int `json:"concurrency,omitempty"`
}

// ServedFunction is the registry's record of a worker's function.
type ServedFunction struct {
	DeclaredFunction
	// Deliver is the subject for the function's jobs. It is empty if the worker does not accept
	// jobs.
	Deliver string `json:"deliver,omitempty"`
}

// RegisterReply is the reply to RegisterRequest.
type RegisterReply struct {
	User        string `json:"user"`
	KeepaliveMs int64  `json:"keepalive_ms"`
	// Deliver is a wildcard subject that matches every RegisteredSubscription.Deliver and the
	// subject for frames (DeliverFrames). It is set only if the worker requested frames.
	Deliver       string                   `json:"deliver,omitempty"`
	Subscriptions []RegisteredSubscription `json:"subscriptions,omitempty"`
	// Functions gives the job subjects, if the worker requested jobs.
	Functions []ServedFunction `json:"functions,omitempty"`
	Warnings  []string         `json:"warnings,omitempty"`
	// Refused lists subscriptions that conflict with those of other workers. The rest of the
	// registration is in effect, and the worker may retry later.
	Refused []RefusedSubscription `json:"refused,omitempty"`
}

// RefusedSubscription gives the reason why a SubscriptionSpec was refused.
type RefusedSubscription struct {
	Ref   string `json:"ref"`
	Error Error  `json:"error"`
}

// RegisteredSubscription describes an accepted SubscriptionSpec.
type RegisteredSubscription struct {
	Ref     string `json:"ref"`
	ID      string `json:"id"`
	Name    string `json:"name"`    // <name>:<first 8 characters of the execution id>
	Queue   string `json:"queue"`   // see Subscription.Queue
	Deliver string `json:"deliver"` // the subject to subscribe to
}

// DeregisterRequest ends a worker's registration.
type DeregisterRequest struct {
	WorkerID string `json:"worker_id"`
	// Revision is that of the worker's newest RegisterRequest. The registry rejects late
	// registrations up to this revision. With 0, none are rejected.
	Revision uint64 `json:"revision,omitempty"`
}

// Keepalive is published by each worker on SubjectKeepalive + its ID, with a reply subject. A
// registry replies with KeepaliveReply only if it does not know the worker or revision. The worker
// must then register again.
type Keepalive struct {
	Revision uint64 `json:"revision"`
	InFlight int    `json:"in_flight"`
	// Reconnects counts the worker's reconnects to NATS. When it changes, the routers look for
	// deliveries that were lost with the previous connection.
	Reconnects uint64 `json:"reconnects,omitempty"`
}

// KeepaliveReply is the reply to a Keepalive with an unknown worker or revision.
type KeepaliveReply struct {
	Known bool `json:"known"`
}

// InFlightRequest requests a worker's running and recently completed deliveries for one shard.
type InFlightRequest struct {
	Shard string `json:"shard"`
	Epoch uint64 `json:"epoch"`
}

// InFlightReport is the reply to InFlightRequest. Running lists the deliveries whose handlers are
// running, each by the last token of its reply subject. Completed repeats recent outcomes, which
// the router may have missed.
type InFlightReport struct {
	Running   []string            `json:"running,omitempty"`
	Completed []CompletedDelivery `json:"completed,omitempty"`
}

// CompletedDelivery is the outcome of a recently completed delivery.
type CompletedDelivery struct {
	Token   string  `json:"token"`
	Outcome Outcome `json:"outcome"`
	Error   string  `json:"error,omitempty"`
	// RetryAfterMs is the minimum retry delay that the handler requested after a failure.
	RetryAfterMs int64 `json:"retry_after_ms,omitempty"`
}

// Worker is the registry's record of a worker.
type Worker struct {
	// ID and Name start with "<user>/" unless User is LocalUser.
	ID            string           `json:"id"`
	Name          string           `json:"name"`
	Namespace     string           `json:"namespace,omitempty"` // empty means DefaultNamespace
	User          string           `json:"user"`
	SDK           string           `json:"sdk,omitempty"`
	Revision      uint64           `json:"revision"`
	Since         time.Time        `json:"since"`
	Subscriptions []Subscription   `json:"subscriptions,omitempty"`
	Functions     []ServedFunction `json:"functions,omitempty"`
	// Restrictions are those of the worker's user. Routers send the worker jobs only from the named
	// queues that they permit.
	Restrictions Restrictions `json:"restrictions,omitzero"`
	// InFlightMiB is the user's LimitInFlightMiB at the time of the registration, or 0 if it has none.
	InFlightMiB int `json:"in_flight_mib,omitempty"`
	// Frames is the subject for delivery frames. It is empty if the worker does not accept frames.
	Frames     string `json:"frames,omitempty"`
	Removed    bool   `json:"removed,omitempty"` // only in WorkerChanged: the worker deregistered or expired
	KVRevision uint64 `json:"kv_revision"`       // orders the changes of one worker
}

// Subscription is a worker's consumer of a queue, in the form that routers use for dispatch.
// Options that the worker left unset are zero.
type Subscription struct {
	ID     string `json:"id"`
	Ref    string `json:"ref"`
	Name   string `json:"name"`
	Worker string `json:"worker"`
	// Queue is /queue/<execution>/<route>. For a topic it is <topic>::observer:<id>,
	// <topic>::@<group> or <topic>::listen:<subscription id>. For a subscription to all executions,
	// Execution is "*", both here and in Queue.
	Queue      string `json:"queue"`
	Execution  string `json:"execution"`
	Route      string `json:"route"`
	Kind       Kind   `json:"kind,omitempty"` // empty means KindWork
	Topic      string `json:"topic,omitempty"`
	ObserverID string `json:"observer_id,omitempty"`
	Group      string `json:"group,omitempty"`
	// Target is the function that handles an observer's messages. Inactive reports that the worker
	// does not currently serve it, in which case Draining is also set.
	Target      *FunctionSpec   `json:"target,omitempty"`
	Inactive    bool            `json:"inactive,omitempty"`
	Filters     json.RawMessage `json:"filters,omitempty"` // as in SubscriptionSpec
	Deliver     string          `json:"deliver"`
	Concurrency int             `json:"concurrency"`
	// ConcurrencyDefault distinguishes an unset Concurrency from 0, which pauses.
	ConcurrencyDefault bool `json:"concurrency_default,omitempty"`
	Draining           bool `json:"draining,omitempty"`
	QueueOptions
	// Stored is a copy of the queue's options after this subscription's were merged in.
	Stored StoredOptions `json:"queue_options,omitzero"`
	// Since is the time of registration or of the last policy change.
	Since time.Time `json:"since"`
}

// WorkerChanged is the event published when a worker registers, changes or leaves. Worker is the
// complete new record.
type WorkerChanged struct {
	Worker Worker `json:"worker"`
	// Settings holds the registry's current settings.
	Settings *Settings `json:"settings,omitempty"`
}

// WorkersRequest lists up to Limit worker records (default 1,000) in ID order, starting after
// After.
type WorkersRequest struct {
	After string `json:"after,omitempty"`
	Limit int    `json:"limit,omitempty"`
}

// WorkersPage is the reply to WorkersRequest.
type WorkersPage struct {
	Workers  []Worker  `json:"workers"`
	More     bool      `json:"more,omitempty"`
	Settings *Settings `json:"settings,omitempty"`
}

// SubscriptionsRequest lists up to Limit subscriptions, ordered by queue and ID, starting at
// Offset. Execution or Topic narrows the list.
type SubscriptionsRequest struct {
	Execution string `json:"execution,omitempty"`
	Topic     string `json:"topic,omitempty"`
	Offset    int    `json:"offset,omitempty"`
	Limit     int    `json:"limit,omitempty"` // default 1,000
	// Effective includes each subscription's effective policy in the reply.
	Effective bool `json:"effective,omitempty"`
}

// SubscriptionsPage is the reply to SubscriptionsRequest.
type SubscriptionsPage struct {
	Subscriptions []SubscriptionInfo `json:"subscriptions"`
	More          bool               `json:"more,omitempty"`
}

// SubscriptionInfo is a Subscription with details for operators.
type SubscriptionInfo struct {
	Subscription
	WorkerName string `json:"worker_name"`
	Namespace  string `json:"namespace,omitempty"` // the worker's namespace; empty means DefaultNamespace
	// Effective is set if it was requested and a router provided it. Concurrency, MaxRetries and
	// BackoffMs then hold the effective values where they were unset.
	Effective *EffectivePolicy `json:"effective,omitempty"`
}

// PolicyRequest reads the QueueOptions that a new subscriber of a queue inherits. The defaults are missing if no
// router is available to resolve them.
type PolicyRequest struct {
	Queue string `json:"queue"` // as in Subscription
}

// FunctionsRequest lists functions, optionally of one namespace.
type FunctionsRequest struct {
	Namespace string `json:"namespace,omitempty"`
}

// FunctionsPage is the reply to FunctionsRequest.
type FunctionsPage struct {
	Functions []FunctionInfo `json:"functions"`
}

// FunctionInfo is a function and the workers that serve it.
type FunctionInfo struct {
	FunctionSpec
	Workers []string `json:"workers"`
}
