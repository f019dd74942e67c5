package wire

import (
	"reflect"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Declarer is what one worker declares for its application.
type Declarer struct {
	Application string `json:"application"`
	Worker      string `json:"worker"` // the worker's name
	// StartedAt is when the worker started, by the clock of the registry that it first registered with.
	StartedAt time.Time `json:"started_at"`
	// Queues has the same keys as Declarations.
	Queues map[string]protocol.QueueOptions `json:"queues"`
	// Schedules holds the application's schedules in their stored form. It needs format.DeclaredSchedules.
	Schedules []ScheduleSpec `json:"schedules,omitempty"`
	// SchedulesDigest is a hash of Schedules, and User is the worker's authenticated user, if any. Both accompany Schedules.
	SchedulesDigest string `json:"schedules_digest,omitempty"`
	User            string `json:"user,omitempty"`
}

// Declaration holds the options that an application has declared for a named queue or a stage.
type Declaration struct {
	Application string `json:"application"`
	// Worker names the worker that first declared these options. It is empty if a producer has created the named
	// queue, or if the stage held messages before its first worker.
	Worker string `json:"worker,omitempty"`
	// Declared differs from Applied while stored messages prevent a change, which they do only below format.KeptDeclarations.
	Declared  protocol.QueueOptions `json:"declared"`
	Applied   protocol.QueueOptions `json:"applied"`
	UpdatedAt time.Time             `json:"updated_at"`
	// Fenced makes the routers refuse publishes, so that the queue stays empty while a registry counts its messages. Only
	// a pending declaration has it. Any registry ends the fence, and applies the change if the queue is empty.
	Fenced bool `json:"fenced,omitempty"`
	// Versions orders the sets of options that workers have declared recently. It maps a hash of each set to the
	// Declarer.StartedAt of its first worker, in Unix microseconds. It needs format.KeptDeclarations, and is replaced, never modified.
	Versions map[string]int64 `json:"versions,omitempty"`
}

// Equal reports whether d and other have the same fields.
func (d Declaration) Equal(other Declaration) bool { return reflect.DeepEqual(d, other) }

// IsPending reports whether a part of the declaration waits for the queue to be empty.
func (d Declaration) IsPending() bool { return d.Declared != d.Applied }

// Declarations maps the name of a named queue, or StagePrefix and the route of a stage, to its declaration.
type Declarations map[string]Declaration

// StagePrefix precedes the route in a key of Declarations, because a stage has one declaration for all executions.
const StagePrefix = scope.AllExecutions + "/"

// IsStage reports whether a key of Declarations identifies a stage.
func IsStage(key string) bool { return strings.Contains(key, "/") }

// DeclarationKey returns the key of Declarations that applies to a named queue or a route, given its full name. It returns
// any other name unchanged.
func DeclarationKey(queue string) string {
	if name, isNamed := scope.NamedQueue(queue); isNamed {
		return name
	}
	if scope.ExecutionOf(queue) != "" {
		return StagePrefix + scope.Template(queue)
	}
	return queue
}

// OverrideDeclared returns the declared options with those that overrides sets. If two options are invalid together,
// the declared one is dropped or adjusted.
func OverrideDeclared(declared, overrides protocol.QueueOptions) protocol.QueueOptions {
	o := declared.Merge(overrides)
	if o.Type != protocol.TypeFIFO {
		o.OnDeadLetter = overrides.OnDeadLetter
	}
	if o.ResultTTLMs == 0 {
		o.ResultMaxBytes = 0
	}
	switch {
	case o.BackoffMaxMs == 0 || o.BackoffMaxMs >= o.BackoffMs:
	case overrides.BackoffMaxMs == 0:
		o.BackoffMaxMs = o.BackoffMs
	default:
		o.BackoffMs = o.BackoffMaxMs
	}
	return o
}

// Regroups reports whether a change turns FIFO order on or off, or forms the groups of a FIFO queue differently.
func Regroups(before, after protocol.QueueOptions) bool {
	if before.Type != protocol.TypeFIFO && after.Type != protocol.TypeFIFO {
		return false
	}
	return before.Type != after.Type || before.GroupField != after.GroupField || before.Serial.Value != after.Serial.Value
}

// VerbAwaitDefinitions waits until a router shard applies the named queues and stages of a configuration revision, or of
// a later one, and is storing no publish to a fenced queue: ConfigChanged → protocol.Empty.
const VerbAwaitDefinitions = "await-definitions"

// OptionSource is the layer that an option's value comes from.
type OptionSource string

// Option sources.
const (
	SourceDefinition  OptionSource = "definition"  // a define request, or the configuration
	SourceSubscriber  OptionSource = "subscriber"  // a subscription of a plain client
	SourceDeclaration OptionSource = "declaration" // an application
	SourceDefault     OptionSource = "default"
)

// OptionsRequest reads the options of a queue with their sources.
type OptionsRequest struct {
	Queue string `json:"queue"` // as in a DefineRequest
}

// OptionsReport is the reply to OptionsRequest.
type OptionsReport struct {
	Queue string `json:"queue"` // full name
	// Application is set if the queue has a declaration. Worker names the worker that it comes from, which may have
	// stopped. It is empty if the declaration comes from a producer.
	Application string `json:"application,omitempty"`
	Worker      string `json:"worker,omitempty"`
	// Options has every queue option, by its JSON name.
	Options map[string]ReportedOption `json:"options"`
	// Pending describes a declared change that stored messages prevent.
	Pending string `json:"pending,omitempty"`
}

// ReportedOption is one option in an OptionsReport.
type ReportedOption struct {
	Value  any          `json:"value"` // the value in effect; nil if the option is off
	Source OptionSource `json:"source"`
	// Declared is the application's value, if it sets one. Pending reports that stored messages prevent the change to it.
	Declared any  `json:"declared,omitempty"`
	Pending  bool `json:"pending,omitempty"`
}
