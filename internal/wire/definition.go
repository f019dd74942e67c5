package wire

import (
	"cmp"
	"encoding/json"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// QueueDefinition is a named queue in the configuration and in the built-in functions. Its JSON form is that of
// QueueOptions, except for the names in ConfigNames.
type QueueDefinition struct {
	protocol.QueueOptions
	// PollIntervalMs and RedeliverOnEngineRestart are accepted but have no effect. The mesh does
	// not poll, and always redelivers jobs that a restart interrupted.
	PollIntervalMs           int64 `json:"poll_interval_ms,omitempty"`
	RedeliverOnEngineRestart bool  `json:"redeliver_on_engine_restart,omitempty"`
}

// ConfigNames maps the options that have another name in a QueueDefinition to that name.
var ConfigNames = map[string]string{"group_field": "message_group_field", "queue_concurrency": "concurrency"}

// DefaultQueueDefinition returns a definition with every field at its default.
func DefaultQueueDefinition() QueueDefinition {
	return QueueDefinition{
		Type: protocol.TypeStandard, QueueConcurrency: protocol.DefaultConcurrency,
		MaxRetries: protocol.DefaultMaxRetries, BackoffMs: protocol.DefaultBackoffMs, TimeoutMs: protocol.DefaultTimeoutMs,
	}
}

// plainDefinition is a QueueDefinition without its JSON methods.
type plainDefinition QueueDefinition

// encodedDefinition is the JSON form of a QueueDefinition.
type encodedDefinition struct {
	plainDefinition
	MessageGroupField string `json:"message_group_field,omitempty"`
	Concurrency       int    `json:"concurrency"`
}

// MarshalJSON implements json.Marshaler.
func (d QueueDefinition) MarshalJSON() ([]byte, error) {
	e := encodedDefinition{plainDefinition(d), d.GroupField, d.QueueConcurrency}
	e.GroupField, e.QueueConcurrency = "", 0
	return json.Marshal(e)
}

// UnmarshalJSON decodes a stored definition. Missing fields take their defaults, and unknown fields are ignored.
func (d *QueueDefinition) UnmarshalJSON(b []byte) error {
	e := encodedDefinition{plainDefinition: plainDefinition(DefaultQueueDefinition()), Concurrency: protocol.DefaultConcurrency}
	err := json.Unmarshal(b, &e)
	*d = QueueDefinition(e.plainDefinition)
	d.GroupField, d.QueueConcurrency = e.MessageGroupField, e.Concurrency
	return err
}

// Validate returns INVALID_ARGS, naming the option and its valid values, if the definition is invalid.
func (d QueueDefinition) Validate() error {
	if d.Type == protocol.TypeFIFO && d.GroupField == "" && !d.Serial.IsSet {
		return protocol.Errorf(protocol.CodeInvalidArgs, "message_group_field is missing: a %s named queue requires the name of the job data field that holds the group (group_field), or the option serial", protocol.TypeFIFO)
	}
	return cmp.Or(d.CheckQueueKind(protocol.QueueKindNamed), d.QueueOptions.Validate(protocol.KindWork))
}

// Warnings returns a message for each field that is set but has no effect.
func (d QueueDefinition) Warnings() (warnings []string) {
	if d.PollIntervalMs > 0 {
		warnings = append(warnings, "poll_interval_ms has no effect: jobs are delivered on arrival and retries when due, without polling")
	}
	if d.RedeliverOnEngineRestart {
		warnings = append(warnings, "redeliver_on_engine_restart has no effect: interrupted jobs are always redelivered, without consuming an attempt")
	}
	return append(warnings, OptionWarnings(d.QueueOptions)...)
}
