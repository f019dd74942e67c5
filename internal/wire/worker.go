package wire

import (
	"encoding/json"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Worker is the registry's record of a worker.
type Worker struct {
	// ID and Name start with "<user>/" unless User is LocalUser.
	ID            string                      `json:"id"`
	Name          string                      `json:"name"`
	Namespace     string                      `json:"namespace,omitempty"` // empty means DefaultNamespace
	User          string                      `json:"user"`
	SDK           string                      `json:"sdk,omitempty"`
	Revision      uint64                      `json:"revision"`
	Since         time.Time                   `json:"since"`
	Subscriptions []Subscription              `json:"subscriptions,omitempty"`
	Functions     []clientwire.ServedFunction `json:"functions,omitempty"`
	// WithdrewJobs reports that the worker has stopped accepting the jobs of a function, and may still be running some.
	WithdrewJobs bool `json:"withdrew_jobs,omitempty"`
	// LivenessTimeoutMs is the value in the worker's clientwire.RegisterRequest, or 0 if it set none.
	LivenessTimeoutMs int64 `json:"liveness_timeout_ms,omitempty"`
	// Restrictions are those of the worker's user. Routers send the worker jobs only from the named
	// queues that they permit.
	Restrictions Restrictions `json:"restrictions,omitzero"`
	// InFlightMiB is the user's LimitInFlightMiB at the time of the registration, or 0 if it has none.
	InFlightMiB int `json:"in_flight_mib,omitempty"`
	// EnforcesTimeouts reports that the worker times out its own handlers.
	EnforcesTimeouts bool `json:"enforces_timeouts,omitempty"`
	// HasApplication reports that the worker has declared an application. Concurrency is then the number of handlers that
	// it runs at once in total, or 0 if only the limits of its subscriptions and functions apply.
	HasApplication bool `json:"has_application,omitempty"`
	Concurrency    int  `json:"concurrency,omitempty"`
	// Slow reports a recent clientwire.Keepalive with that field. It is set only in a WorkersPage.
	Slow bool `json:"slow,omitempty"`
	// Frames is the subject for delivery frames. It is empty if the worker does not accept frames.
	Frames     string `json:"frames,omitempty"`
	Removed    bool   `json:"removed,omitempty"` // only in WorkerChanged: the worker deregistered or expired
	KVRevision uint64 `json:"kv_revision"`       // orders the changes of one worker
}

// LivenessTimeout returns LivenessTimeoutMs as a duration.
func (w *Worker) LivenessTimeout() time.Duration { return ms(w.LivenessTimeoutMs) }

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
	Queue      string        `json:"queue"`
	Execution  string        `json:"execution"`
	Route      string        `json:"route"`
	Kind       protocol.Kind `json:"kind,omitempty"` // empty means KindWork
	Topic      string        `json:"topic,omitempty"`
	ObserverID string        `json:"observer_id,omitempty"`
	Group      string        `json:"group,omitempty"`
	// Naming is set for an observer whose queue name alone would give the wrong result; see NamingOf.
	Naming Naming `json:"naming,omitempty"`
	// Target is the function that handles an observer's messages. Inactive reports that the worker
	// does not currently serve it, in which case Draining is also set.
	Target      *clientwire.FunctionSpec `json:"target,omitempty"`
	Inactive    bool                     `json:"inactive,omitempty"`
	Filters     json.RawMessage          `json:"filters,omitempty"` // as in SubscriptionSpec
	Deliver     string                   `json:"deliver"`
	Concurrency int                      `json:"concurrency"`
	// ConcurrencyDefault distinguishes an unset Concurrency from 0, which pauses.
	ConcurrencyDefault bool `json:"concurrency_default,omitempty"`
	Draining           bool `json:"draining,omitempty"`
	protocol.QueueOptions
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
	// Digest is the WorkersDigest of the workers on all pages.
	Digest string `json:"digest,omitempty"`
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
	clientwire.FunctionSpec
	Workers []string `json:"workers"`
}
