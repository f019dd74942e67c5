package protocol

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// OptionDefinition describes one of the QueueOptions. The mesh's validation, the SDKs, the CLI's flags, the
// configuration's keys and the reference are derived from it.
//
// Its texts put values and the JSON names of other options in backticks.
type OptionDefinition struct {
	// Name is the JSON name. It ends in _ms for FormDuration, and in _bytes for FormSize.
	Name string
	Type OptionType
	// ObserverMax replaces Type.Max for an observer, unless it is 0.
	ObserverMax int64
	// Queues lists the kinds of queue that accept the option.
	Queues []QueueKind
	// Scope names the unit to which the value applies, such as "Queue" or "Message".
	Scope string
	// Summary is one sentence. It starts with a verb whose imperative lacks only the final s, such as "Limits".
	Summary string
	// Details has further sentences, or is empty.
	Details string
	// Default describes the behavior without the option, or is empty.
	Default string

	remedy string // for a kind of queue that refuses the option; the default is to omit it
}

// OptionDefinitions returns the definition of each field of QueueOptions, in order. The caller must not modify them.
func OptionDefinitions() []OptionDefinition { return slices.Clip(optionDefinitions) }

// AppliesTo reports whether a queue of the given kind accepts the option.
func (d OptionDefinition) AppliesTo(kind QueueKind) bool { return slices.Contains(d.Queues, kind) }

// Values describes the valid values, such as "1ms to 365d".
func (d OptionDefinition) Values() string {
	t, format := d.Type, typed.FormatInt
	switch t.Form {
	case FormBoolean:
		return "true or false"
	case FormChoice:
		return "`" + strings.Join(t.Choices, "`, `") + "`"
	case FormPayloadField:
		return fmt.Sprintf("the name of a payload field, %d to %d bytes without surrounding space", t.Min, t.Max)
	case FormRate:
		return "a rate such as `10/s` or `100/5m`, or `none`"
	case FormRetention:
		return "a duration from " + formatMs(t.Min) + " to " + formatMs(t.Max) + ", or forever"
	case FormDuration:
		format = formatMs
	case FormSize:
		format = formatBytes
	case FormInteger:
	}
	if d.ObserverMax != 0 {
		return fmt.Sprintf("%s to %s, and at most %s for an observer", format(t.Min), format(t.Max), format(d.ObserverMax))
	}
	return format(t.Min) + " to " + format(t.Max)
}

// QueueKind distinguishes the queues that accept different options.
type QueueKind string

// Kinds of queue.
const (
	QueueKindRoute    QueueKind = "route"       // a route of an execution, or a stage
	QueueKindNamed    QueueKind = "named queue" // the queue of jobs
	QueueKindObserver QueueKind = "observer"    // the queue of an observer, a consumer group or a topic's webhook
	QueueKindListener QueueKind = "listener"    // the queue of a subscription of KindListen
)

// OptionForm determines the JSON type and the unit of an option.
type OptionForm string

// Forms of options.
const (
	FormBoolean      OptionForm = "boolean"
	FormInteger      OptionForm = "integer"
	FormDuration     OptionForm = "duration"  // an integer, in milliseconds
	FormSize         OptionForm = "size"      // an integer, in bytes
	FormChoice       OptionForm = "choice"    // a string from OptionType.Choices
	FormPayloadField OptionForm = "field"     // the name of a payload field, without surrounding space
	FormRate         OptionForm = "rate"      // a RateLimit
	FormRetention    OptionForm = "retention" // a Retention
)

// OptionType describes the valid values of an option.
type OptionType struct {
	Form OptionForm
	// Field is the type of the option's field in QueueOptions. It is an Optional if the zero value is valid.
	Field reflect.Type
	// Min and Max are the inclusive bounds of an integer, of the bytes of a name, or of the milliseconds of a Retention.
	Min, Max int64
	// Choices lists the valid values for FormChoice.
	Choices []string
}

var (
	booleanType      = OptionType{Form: FormBoolean, Field: reflect.TypeFor[Optional[bool]]()}
	rateType         = OptionType{Form: FormRate, Field: reflect.TypeFor[RateLimit]()}
	payloadFieldType = boundedType[string](FormPayloadField, 1, MaxGroup)
	durationType     = boundedType[int64](FormDuration, 1, MaxDurationMs)
)

func boundedType[Field any](form OptionForm, low, high int64) OptionType {
	return OptionType{Form: form, Field: reflect.TypeFor[Field](), Min: low, Max: high}
}

func choiceType[Field ~string](choices ...Field) OptionType {
	t := OptionType{Form: FormChoice, Field: reflect.TypeFor[Field]()}
	for _, choice := range choices {
		t.Choices = append(t.Choices, string(choice))
	}
	return t
}

// formatMs formats milliseconds without trailing zero units, such as 30m.
func formatMs(ms int64) string {
	return strings.NewReplacer("h0m0s", "h", "m0s", "m").Replace(typed.FormatDuration(time.Duration(ms) * time.Millisecond))
}

// formatBytes formats a size in the largest unit that divides it, such as 1MiB.
func formatBytes(n int64) string {
	units := []string{"B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"}
	for n != 0 && n%1024 == 0 {
		n, units = n/1024, units[1:]
	}
	return typed.FormatInt(n) + units[0]
}
