package wire

import (
	"encoding/json"
	"maps"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// StoredOptions holds the last explicit value of each option of a route or an observer's queue. The values outlive the
// subscribers that set them.
type StoredOptions struct {
	protocol.QueueOptions
	// Defined reports that a DefineRequest has set options. The queue is then listed although it is unused.
	Defined bool `json:"defined,omitempty"`
	// UpdatedAt strictly increases with each change, so it identifies the newer of two copies.
	UpdatedAt time.Time `json:"updated_at,omitzero"`
}

// Newer returns other if it was updated after o, and o otherwise.
func (o StoredOptions) Newer(other StoredOptions) StoredOptions {
	if other.UpdatedAt.After(o.UpdatedAt) {
		return other
	}
	return o
}

// SetOptionsRequest sends the new options of a queue, or of a route in all executions, to a router shard.
type SetOptionsRequest struct {
	Queue   string        `json:"queue"`
	Options StoredOptions `json:"options"`
}

// VerbSetOptions is the verb of a SetOptionsRequest.
const VerbSetOptions = "set-options"

// Shared returns the subscription's options that its queue stores.
func (s *Subscription) Shared() protocol.QueueOptions {
	o := s.QueueOptions
	o.TimeoutMs = 0
	return o
}

// Ordering returns the subscription's options that determine the delivery order. The subscribers of a queue must
// agree on them.
func (s *Subscription) Ordering() protocol.QueueOptions {
	return protocol.QueueOptions{Type: s.Type, GroupField: s.GroupField, Serial: s.Serial, OnDeadLetter: s.OnDeadLetter, MaxPriority: s.MaxPriority}
}

// OptionsConflict reports whether a and b set an option to different values.
func OptionsConflict(a, b protocol.QueueOptions) bool { return a.Merge(b) != b.Merge(a) }

// NormalizeOptions returns the stored form of the options that a request sets for a route or an observer. In that
// form, equal settings compare equal, and an unset Serial means false for every kind.
func NormalizeOptions(o protocol.QueueOptions, kind protocol.Kind) protocol.QueueOptions {
	if o.Type == protocol.TypeStandard {
		o.Type = protocol.TypeConcurrent
	}
	if kind == protocol.KindObserve && o.Type == protocol.TypeFIFO && o.GroupField == "" && !o.Serial.IsSet {
		o.Serial.Value = true
	}
	if d, isLimited := o.Retention.Duration(); isLimited {
		o.Retention = protocol.Retention(d.String())
	}
	o.Serial.IsSet = o.Serial.Value
	return o
}

// OptionWarnings returns a warning for each option of a queue that has no effect.
func OptionWarnings(o protocol.QueueOptions) (warnings []string) {
	fifo := o.Type == protocol.TypeFIFO
	if fifo && o.GroupConcurrency > 1 {
		warnings = append(warnings, "group_concurrency has no effect: fifo queues deliver one message of each group at a time")
	}
	if fifo && o.MaxPriority > 0 {
		warnings = append(warnings, "max_priority has no effect: fifo queues deliver in publish order")
	}
	if o.MaxPriority == 0 && o.PriorityField != "" {
		warnings = append(warnings, "priority_field has no effect: priorities need max_priority (1 to 255), which a named queue must have from its creation")
	}
	return warnings
}

// SharedOptionWarnings is like OptionWarnings for the options of a stage or of */ROUTE. Their group_concurrency limits a
// FIFO group across executions.
func SharedOptionWarnings(o protocol.QueueOptions) []string {
	o.GroupConcurrency = 0
	return OptionWarnings(o)
}

// OptionPatch maps the JSON names of QueueOptions to new values. The value null unsets an option.
type OptionPatch map[string]json.RawMessage

// Apply returns o with the patch applied. It returns INVALID_ARGS if a name or a value is invalid, but does not
// check the combination.
func (p OptionPatch) Apply(o protocol.QueueOptions) (protocol.QueueOptions, error) {
	for _, name := range slices.Sorted(maps.Keys(p)) {
		if err := o.Set(name, p[name]); err != nil {
			return o, err
		}
	}
	return o, nil
}

// WithResets returns a canonical copy of p that also unsets the options that contradict those in p: the FIFO options if
// p turns FIFO order off, and the other way of forming groups if p chooses one.
func (p OptionPatch) WithResets() OptionPatch {
	all, null := OptionPatch{}, json.RawMessage("null")
	requested, _ := p.Apply(protocol.QueueOptions{}) // applying the result reports the error
	switch {
	case p["type"] != nil && requested.Type != protocol.TypeFIFO:
		all["group_field"], all["serial"], all["on_dead_letter"] = null, null, null
	case requested.Serial.IsSet, requested.GroupField != "":
		all["group_field"], all["serial"] = null, null
	}
	maps.Copy(all, p)
	clientwire.CanonicalizeOptions(all)
	return all
}
