package protocol

import (
	"cmp"
	"encoding/json"
	"iter"
	"slices"
	"strings"
	"time"
)

// MaxDurationMs is one year, the limit for durations that have no tighter one.
const MaxDurationMs = int64(365 * 24 * time.Hour / time.Millisecond)

// Merge returns o with the options that other sets. Type, GroupField and Serial are replaced together.
func (o QueueOptions) Merge(other QueueOptions) QueueOptions {
	merged := o.mergeFields(other)
	merged.GroupField, merged.Serial = o.GroupField, o.Serial
	if other.Type != "" || other.GroupField != "" {
		merged.GroupField, merged.Serial = other.GroupField, other.Serial
	}
	return merged
}

// Set sets the option with the given JSON name to a JSON value, or unsets it if the value is null. It returns
// INVALID_ARGS, with the valid names or values, if either is invalid. o must not be used after an error.
func (o *QueueOptions) Set(name string, value json.RawMessage) error {
	var names []string
	for f := range o.fields {
		if f.Name == name {
			return f.set(value)
		}
		names = append(names, f.Name)
	}
	return Errorf(CodeInvalidArgs, "unknown queue option %.64q: valid options are %s", name, strings.Join(names, ", "))
}

// Validate returns INVALID_ARGS, naming the option, unless o is valid for a queue that subscriptions of the given
// kind consume. Named queues count as KindWork.
func (o QueueOptions) Validate(kind Kind) error {
	queues := workQueues
	switch kind {
	case KindWork:
	case KindObserve:
		queues = []QueueKind{QueueKindObserver}
	case KindListen:
		queues = []QueueKind{QueueKindListener}
		if o.MaxRetries == 1 { // the registry sets this value for every listener
			o.MaxRetries = 0
		}
	}
	if err := o.CheckQueueKind(queues...); err != nil {
		return err
	}
	for f := range o.fields {
		switch {
		case !f.isSet():
		case !f.isValid():
			return f.invalid(f.encode())
		case kind == KindObserve && f.ObserverMax != 0 && f.number() > f.ObserverMax:
			return Errorf(CodeInvalidArgs, "invalid %s %d: must be from %d to %d for an observer", f.Name, f.number(), f.Type.Min, f.ObserverMax)
		}
	}
	switch fifo := o.Type == TypeFIFO; {
	case o.ResultMaxBytes != 0 && o.ResultTTLMs == 0:
		return Errorf(CodeInvalidArgs, "result_max_bytes requires result_ttl_ms: set or reset both")
	case o.BackoffMaxMs != 0 && o.BackoffMaxMs < o.BackoffMs:
		return Errorf(CodeInvalidArgs, "invalid backoff_max_ms %d: must not be less than backoff_ms %d", o.BackoffMaxMs, o.BackoffMs)
	case o.Serial.IsSet && !fifo, o.Serial.Value && o.GroupField != "":
		return Errorf(CodeInvalidArgs, "serial requires type %s and no group_field (message_group_field)", TypeFIFO)
	case !fifo && o.OnDeadLetter != "" && o.OnDeadLetter != DeadLetterContinue:
		return Errorf(CodeInvalidArgs, "on_dead_letter %s requires type %s", o.OnDeadLetter, TypeFIFO)
	}
	return nil
}

// CheckQueueKind returns INVALID_ARGS, naming the option, if o sets an option that applies to none of the given kinds.
func (o QueueOptions) CheckQueueKind(kinds ...QueueKind) error {
	for f := range o.fields {
		if f.isSet() && !slices.ContainsFunc(kinds, f.AppliesTo) {
			return Errorf(CodeInvalidArgs, "%s does not apply to %s, only to %s: %s", f.Name, describeKinds(kinds), describeKinds(f.Queues), cmp.Or(f.remedy, "omit it"))
		}
	}
	return nil
}

func describeKinds(kinds []QueueKind) string {
	words := make([]string, len(kinds))
	for i, kind := range kinds {
		if words[i] = "a " + string(kind); kind == QueueKindObserver {
			words[i] = "an observer of a topic"
		}
	}
	return joinWithOr(words)
}

// All yields the JSON name and the value, as text, of each option that is set.
func (o QueueOptions) All() iter.Seq2[string, string] {
	return func(yield func(string, string) bool) {
		for f := range o.fields {
			if f.isSet() && !yield(f.Name, strings.Trim(string(f.encode()), `"`)) {
				return
			}
		}
	}
}

// Describe lists the options that are set, such as "type fifo, max_retries 5".
func (o QueueOptions) Describe() string {
	var parts []string
	for name, value := range o.All() {
		parts = append(parts, name+" "+value)
	}
	return strings.Join(parts, ", ")
}
