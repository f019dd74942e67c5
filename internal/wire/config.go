package wire

import (
	"encoding/json"
	"time"
)

// Config is the effective configuration of a mesh, with defaults applied. The registry stores it as
// one document, together with its history.
type Config struct {
	Adapter               Adapter                    `json:"adapter"`
	SubscriberRetentionMs int64                      `json:"subscriber_retention_ms"` // how long an offline durable subscriber's queue keeps receiving
	QueueConfigs          map[string]QueueDefinition `json:"queue_configs"`           // job queues, by name
	RunJobsIn             string                     `json:"run_jobs_in"`             // namespace of the functions that run jobs
	Observers             ObserverSettings           `json:"observers"`
	Brokers               map[string]Broker          `json:"brokers,omitempty"` // brokers other than Adapter, by name
	Routes                []Route                    `json:"routes,omitempty"`  // the first match wins
	MaxLivenessTimeoutMs  int64                      `json:"max_liveness_timeout_ms,omitempty"`
	DeadLetters           DLQRetention               `json:"dead_letters,omitzero"`
}

// Adapter selects and configures a broker driver.
type Adapter struct {
	Name string `json:"name"`
	// Config is a JSON object with driver-specific options.
	Config json.RawMessage `json:"config,omitempty"`
}

// Settings returns the settings in c, labeled with revision.
func (c *Config) Settings(revision uint64) Settings {
	return Settings{Observers: c.Observers, SubscriberRetentionMs: c.SubscriberRetentionMs, Revision: revision}
}

// ConfigRequest reads the configuration at Revision, or the current one if Revision is 0. It fails
// with NOT_FOUND if the revision is not in the history.
type ConfigRequest struct {
	Revision uint64 `json:"revision,omitempty"`
}

// StoredConfig is the reply to ConfigRequest.
type StoredConfig struct {
	ConfigRevision
	Config Config `json:"config"`
	// Set is a JSON object with the explicitly set keys. All other values are defaults.
	Set json.RawMessage `json:"set"`
	// Placement is the mapping of queues to brokers that results from Config.
	Placement Placement `json:"placement"`
}

// ConfigRevision describes one version of the configuration.
type ConfigRevision struct {
	// Revision increases with each change, not always by one. It is 0 if the mesh has never been
	// configured.
	Revision uint64    `json:"revision"`
	At       time.Time `json:"at,omitzero"`
	Actor    string    `json:"actor,omitempty"` // the authenticated user, or else the self-reported author
	// Restores is the revision that a rollback restored, or 0.
	Restores uint64 `json:"restores,omitempty"`
	// Differences lists the changes from the previous revision.
	Differences []ConfigDifference `json:"differences,omitempty"`
}

// ConfigDifference describes one changed key. An absent Before or After means that the key was
// unset.
type ConfigDifference struct {
	Key    string          `json:"key"` // path such as queue_configs.mail.concurrency
	Before json.RawMessage `json:"before,omitempty"`
	After  json.RawMessage `json:"after,omitempty"`
}

// ConfigEdit atomically applies Change or restores the revision Restore.
//
// It fails with INVALID_ARGS, naming the key, if a value is invalid. It fails with CONFLICT if the
// current revision is not IfRevision or the same key was changed concurrently.
type ConfigEdit struct {
	// Change is a JSON merge patch. An object updates the keys that it contains, and null removes a
	// key.
	Change json.RawMessage `json:"change,omitempty"`
	// Replace makes Change replace all explicitly set keys.
	Replace bool `json:"replace,omitempty"`
	// Restore is the revision to roll back to.
	Restore uint64 `json:"restore,omitempty"`
	// IfRevision, if not nil, is the revision that must be current.
	IfRevision *uint64 `json:"if_revision,omitempty"`
	// Actor is recorded in the history as the author. It is limited to MaxConfigActor bytes.
	Actor string `json:"actor,omitempty"`
	// Check validates the edit without applying it.
	Check bool `json:"check,omitempty"`
	// Purge allows the removal of named queues that hold jobs, and discards those jobs.
	Purge bool `json:"purge,omitempty"`
	// Abandon names brokers that the mesh may stop using even if they hold messages or are
	// unavailable. This edit retires each of them that the configuration no longer refers to.
	Abandon []string `json:"abandon,omitempty"`
}

// MaxConfigActor is the maximum length of ConfigEdit.Actor, in bytes.
const MaxConfigActor = 128

// ConfigEditReply is the reply to ConfigEdit, sent after the whole mesh has applied the change.
// Differences is empty if nothing changed.
type ConfigEditReply struct {
	ConfigRevision
	Warnings []string `json:"warnings,omitempty"`
}

// ConfigHistoryRequest lists up to Limit of the newest revisions. The default is all stored
// revisions.
type ConfigHistoryRequest struct {
	Limit int `json:"limit,omitempty"`
}

// ConfigHistory is the reply to ConfigHistoryRequest. The newest revision comes first.
type ConfigHistory struct {
	Revisions []ConfigRevision `json:"revisions"`
}
