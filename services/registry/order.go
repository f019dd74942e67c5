package registry

import (
	"fmt"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// order takes over in what order a subscription wants its queue's messages.
// An unset option stays empty.
func order(spec *protocol.SubscriptionSpec, sub *protocol.Subscription) error {
	switch spec.Type {
	case "":
	case protocol.TypeConcurrent, protocol.TypeStandard:
		sub.Type = protocol.TypeConcurrent
	case protocol.TypeFIFO:
		sub.Type = protocol.TypeFIFO
	default:
		return protocol.Errorf(protocol.CodeInvalidArgs, "type of a subscription of %s is %.64q: %s (or %s) and %s are types",
			sub.Queue, spec.Type, protocol.TypeConcurrent, protocol.TypeStandard, protocol.TypeFIFO)
	}
	switch spec.OnDeadLetter {
	case "", protocol.DeadLetterContinue:
	case protocol.DeadLetterBlock, protocol.DeadLetterDivert:
		if sub.Type != protocol.TypeFIFO {
			return protocol.Errorf(protocol.CodeInvalidArgs, "on_dead_letter of a subscription of %s is %s, which is for the type %s: only there does a group wait for anything",
				sub.Queue, spec.OnDeadLetter, protocol.TypeFIFO)
		}
	default:
		return protocol.Errorf(protocol.CodeInvalidArgs, "on_dead_letter of a subscription of %s is %.64q: it is %s, %s or %s",
			sub.Queue, spec.OnDeadLetter, protocol.DeadLetterContinue, protocol.DeadLetterBlock, protocol.DeadLetterDivert)
	}
	sub.OnDeadLetter, sub.MaxPriority = spec.OnDeadLetter, spec.MaxPriority
	return nil
}

// orderWarnings are for what a worker asks for and does not get.
func orderWarnings(w *protocol.Worker) []string {
	var warnings []string
	for i := range w.Subscriptions {
		sub := &w.Subscriptions[i]
		if sub.QueueOptions.Type == protocol.TypeFIFO && sub.MaxPriority > 0 {
			warnings = append(warnings, fmt.Sprintf("%s asks for max_priority %d on %s, which is ignored: a queue of the type %s keeps the order of publishing", sub.Name, sub.MaxPriority, sub.Queue, protocol.TypeFIFO))
		}
		if sub.QueueOptions.Type != protocol.TypeFIFO && sub.GroupField != "" {
			warnings = append(warnings, fmt.Sprintf("%s asks for message_group_field %q on %s, which has no effect unless the queue's type is %s", sub.Name, sub.GroupField, sub.Queue, protocol.TypeFIFO))
		}
		if sub.VisibilityMs >= sub.TimeoutMs {
			warnings = append(warnings, fmt.Sprintf("%s asks for a visibilityTimeout of %d ms on %s, which has no effect: a delivery has %d ms anyway", sub.Name, sub.VisibilityMs, sub.Queue, sub.TimeoutMs))
		}
	}
	return warnings
}

// describeOrdering lists the options that o sets, for error messages.
func describeOrdering(o protocol.Ordering) string {
	var parts []string
	if o.Type != "" {
		parts = append(parts, "type "+string(o.Type))
	}
	if o.Serial {
		parts = append(parts, "serial")
	}
	if o.GroupField != "" {
		parts = append(parts, fmt.Sprintf("message_group_field %q", o.GroupField))
	}
	if o.OnDeadLetter != "" {
		parts = append(parts, "on_dead_letter "+string(o.OnDeadLetter))
	}
	if o.MaxPriority > 0 {
		parts = append(parts, fmt.Sprintf("max_priority %d", o.MaxPriority))
	}
	return strings.Join(parts, ", ")
}
