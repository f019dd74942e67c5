package clientwire

import (
	"encoding/json"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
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
	Outcomes      []protocol.Outcome `json:"outcomes,omitempty"`
	Subscriptions []SubscriptionSpec `json:"subscriptions,omitempty"`
	Functions     []DeclaredFunction `json:"functions,omitempty"`
	// LivenessTimeoutMs replaces KeepaliveTimeout for this worker. The range is from KeepaliveTimeout to the mesh's
	// max_liveness_timeout_ms. 0 means unset.
	LivenessTimeoutMs int64 `json:"liveness_timeout_ms,omitempty"`
	// Frames reports that the worker accepts batched deliveries (see package frame) and subscribes
	// to RegisterReply.Deliver.
	Frames bool `json:"frames,omitempty"`
	// Jobs reports that the worker accepts jobs for its functions on the subjects in
	// RegisterReply.Functions.
	Jobs bool `json:"jobs,omitempty"`
	// EnforcesTimeouts reports that the worker measures each timeout from the start of the handler, and sends
	// protocol.SignalOverdue and protocol.Timeout. Otherwise routers measure it from the dispatch.
	EnforcesTimeouts bool `json:"enforces_timeouts,omitempty"`
	// Application is set by the worker of an application, whose subscriptions then have no queue options.
	Application *Application `json:"application,omitempty"`
}

// HoldTimeout is how long protocol.SignalHold keeps a slot occupied if no protocol.SignalReady arrives.
const HoldTimeout = 5 * time.Second

// SubscriptionSpec requests the deliveries of one topic, or of one route (queue name) within an
// execution (pipeline run). Zero values mean unset: the queue keeps its stored QueueOptions, or
// else uses its broker's defaults. Concurrency is a pointer because 0 pauses the subscription.
type SubscriptionSpec struct {
	Ref string `json:"ref"` // chosen by the worker and unique among its subscriptions; see also RefStableID
	// Execution and Route name the queue for KindWork. A topic subscription may set Execution,
	// which then appears in the subscription's name.
	Execution string        `json:"execution"`
	Route     string        `json:"route"`
	Kind      protocol.Kind `json:"kind,omitempty"`  // default KindWork
	Topic     string        `json:"topic,omitempty"` // for KindListen and KindObserve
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
	protocol.QueueOptions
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
	Ref   string         `json:"ref"`
	Error protocol.Error `json:"error"`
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
	// Slow reports that the worker's last two round trips to NATS each took 3.5 s or more. Routers then prefer other
	// workers for KeepaliveTimeout.
	Slow bool `json:"slow,omitempty"`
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
	Token   string           `json:"token"`
	Outcome protocol.Outcome `json:"outcome"`
	Error   string           `json:"error,omitempty"`
	// RetryAfterMs is the minimum retry delay that the handler requested after a failure, or the delay of a snooze.
	RetryAfterMs int64 `json:"retry_after_ms,omitempty"`
	// FollowUps marks an acknowledgment that had follow-ups or a result. The router never applies it without them, and
	// sends a ResendRequest if it needs them.
	FollowUps bool `json:"follow_ups,omitempty"`
}

// A worker sends a Keepalive at each interval.
const (
	KeepaliveInterval = 5 * time.Second
	KeepaliveTimeout  = 15 * time.Second // a worker without a keepalive for this long is lost
)
