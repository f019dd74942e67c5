package wire

import (
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// WorkerReplyPrefix is followed by <user> and the requester's inbox in the reply subject of a
// service's request to one of the user's workers. Only that user can publish to it.
const WorkerReplyPrefix = "_REPLY."

// HeaderUser names the user on whose behalf a service sends a request to another service. It has no
// effect on a subject that starts with SubjectUser.
const HeaderUser = "Waybill-User"

// WorkerReplySubject returns the reply subject for a service's request to a worker, whose id must be
// qualified. It is inbox itself for a worker of LocalUser.
func WorkerReplySubject(worker, inbox string) string {
	if user, _ := clientwire.SplitWorker(worker); user != protocol.LocalUser {
		return WorkerReplyPrefix + user + "." + inbox
	}
	return inbox
}

// Role is a set of permitted operations.
type Role string

// Roles of users.
const (
	// RoleProducer publishes messages, enqueues jobs and calls functions.
	RoleProducer Role = "producer"
	// RoleWorker is a producer that also handles messages, serves functions and defines named queues.
	RoleWorker Role = "worker"
	// RoleMetrics reads only the gateway's /metrics, which contains no payloads. It needs format.MetricsRole.
	RoleMetrics Role = "metrics"
	// RoleViewer reads queues, dead letters, histories and metrics, and changes nothing.
	RoleViewer Role = "viewer"
	// RoleOperator is a worker and a viewer that also redrives, discards and deletes messages,
	// manages webhooks and reads the audit log.
	RoleOperator Role = "operator"
	// RoleAdmin is an operator that also changes the configuration and manages users.
	RoleAdmin Role = "admin"
	// RoleService is for the mesh's own service programs. It can use every subject, including storage.
	RoleService Role = "service"
)

// Restrictions confines a producer, worker or operator to the listed names. The zero value permits
// everything. Otherwise an empty list permits nothing of its kind, and the entry "*" permits all of
// its kind, except in Applications. Topics and Queues can also use the wildcards of NATS subjects, as in "orders.>". An entry of
// Executions that ends in "*", such as "acme-*", permits every id with that prefix.
type Restrictions struct {
	// Applications permits, for each application APP, the routes, named queues and consumer groups APP.*, the namespace
	// APP and the application's executions. The other lists permit only sending to what an application owns. An operator
	// can have no other restriction.
	Applications []string `json:"applications,omitempty"`
	// Executions permits only executions and routes that belong to no application.
	Executions []string `json:"executions,omitempty"`
	Topics     []string `json:"topics,omitempty"`
	Queues     []string `json:"queues,omitempty"`     // named queues
	Namespaces []string `json:"namespaces,omitempty"` // of functions, including those that jobs address
}

// IsZero reports whether r permits everything.
func (r Restrictions) IsZero() bool {
	return len(r.Applications)+len(r.Executions)+len(r.Topics)+len(r.Queues)+len(r.Namespaces) == 0
}

// Limit names a resource of which each user may use only a certain amount.
type Limit string

// Limits of a user.
const (
	// LimitConnections counts the connections to each embedded NATS server and, separately, the
	// function calls in progress on each gateway.
	LimitConnections   Limit = "connections"
	LimitWorkers       Limit = "workers"       // registered at a time
	LimitSubscriptions Limit = "subscriptions" // of all the user's workers together
	LimitFunctions     Limit = "functions"     // of all the user's workers together
	// LimitObservers counts the queues of observers and consumer groups that the user has subscribed
	// to, for as long as they receive their topic or hold messages.
	LimitObservers Limit = "observers"
	LimitQueues    Limit = "queues" // named queues and declared stages that the user has created
	// LimitRoutes counts the routes on which the user's workers have set queue options, until those are deleted.
	LimitRoutes Limit = "routes"
	// LimitInFlightMiB is the size, in MiB, of the unfinished deliveries from one router shard to the
	// user's workers. At this limit, further deliveries wait.
	LimitInFlightMiB Limit = "in_flight_mib"
)

// Limits holds the values of limits. A limit that is absent or 0 has its default value.
type Limits map[Limit]int

// User describes a user. It contains no secret.
type User struct {
	Name         string       `json:"name"`
	Role         Role         `json:"role"`
	Restrictions Restrictions `json:"restrictions,omitzero"`
	// Limits holds the limits that an admin has set. Replies also include the default values of the
	// others. The roles admin and service have no limits.
	Limits  Limits    `json:"limits,omitempty"`
	Created time.Time `json:"created,omitzero"`
	// Credentials are ordered from oldest to newest. There are several during the grace period of a
	// rotation.
	Credentials []Credential `json:"credentials,omitempty"`
}

// Credential is the public part of what a user logs in with. The client generates the secrets, and
// they never reach the mesh's storage.
type Credential struct {
	// Key is the public user nkey for NATS. It is empty if an external NATS server authenticates the
	// user.
	Key string `json:"key,omitempty"`
	// TokenHash is the SHA-256 hash of the HTTP bearer token, in hexadecimal. Replies omit it.
	TokenHash string `json:"token_hash,omitempty"`
	// Expires is when the credential stops working. The zero value means never.
	Expires time.Time `json:"expires,omitzero"`
}

// UserList is the reply on OpUsers. Users are ordered by name.
type UserList struct {
	Users []User `json:"users"`
}

// UserAddRequest creates a user. It fails with CONFLICT if the name is in use, or if a removed user of that name has left
// observer queues and KeepObservers is not set.
type UserAddRequest struct {
	Name         string       `json:"name"`
	Role         Role         `json:"role"`
	Restrictions Restrictions `json:"restrictions,omitzero"`
	Limits       Limits       `json:"limits,omitempty"`
	Credential   Credential   `json:"credential"`
	// KeepObservers gives the user the observer queues of a removed user of the same name, with their messages.
	KeepObservers bool `json:"keep_observers,omitempty"`
}

// UserLimitsRequest changes the listed limits of a user and keeps the others. The value 0 restores a
// limit's default.
type UserLimitsRequest struct {
	Name   string `json:"name"`
	Limits Limits `json:"limits"`
}

// UserRotateRequest replaces a user's credentials. The previous ones keep working for GraceMs
// milliseconds; with 0 they are revoked immediately.
type UserRotateRequest struct {
	Name       string     `json:"name" audit:"user"`
	Credential Credential `json:"credential"`
	GraceMs    int64      `json:"grace_ms,omitempty" audit:"grace_ms"`
}

// UserRemoveRequest deletes a user, revokes its credentials and deregisters its workers.
type UserRemoveRequest struct {
	Name string `json:"name" audit:"user"`
}
