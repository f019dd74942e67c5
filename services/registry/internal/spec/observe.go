package spec

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// normalizeSource converts a subscription's FunctionID and Args to the equivalent fields, such as
// Topic and Group. Later code then handles only one way to declare an observer (a durable topic
// subscriber).
func normalizeSource(spec *clientwire.SubscriptionSpec) error {
	if spec.FunctionID == "" && spec.Args == nil {
		return checkTopic(spec)
	}
	if spec.FunctionID == "" {
		return protocol.Errorf(protocol.CodeInvalidArgs, "subscription has args but no function_id: set it to %s", protocol.FunctionOnMessage)
	}
	if spec.Kind != "" && spec.Kind != protocol.KindObserve {
		return protocol.Errorf(protocol.CodeInvalidArgs, "subscription with function_id %s cannot have kind %.64q: omit kind", spec.FunctionID, spec.Kind)
	}
	if spec.Topic+spec.Group+spec.Route != "" || spec.MaxRetries != 0 || spec.BackoffMs != 0 || spec.QueueConfig != nil {
		return protocol.Errorf(protocol.CodeInvalidArgs, "subscription with a function_id must set topic, group, max_retries, backoff_ms and queue_config in args, not as fields")
	}
	spec.Kind = protocol.KindObserve
	if err := readArgs(spec); err != nil {
		return err
	}
	spec.FunctionID, spec.Args = "", nil
	return checkTopic(spec)
}

// namingOf returns wire.Subscription.Naming. It must precede normalizeSource.
func namingOf(spec *clientwire.SubscriptionSpec) wire.Naming {
	switch {
	case spec.FunctionID != "":
		return wire.NamingFunction
	case spec.Kind != protocol.KindObserve || spec.Group != "":
		return ""
	case spec.ObserverID == "":
		return wire.NamingGenerated
	case strings.HasSuffix(spec.Ref, clientwire.RefStableID):
		return wire.NamingStable
	default:
		return ""
	}
}

// checkTopic rejects an observer without a topic. It returns INVALID_ARGS and not INVALID_NAME,
// because an argument is missing.
func checkTopic(spec *clientwire.SubscriptionSpec) error {
	if spec.Kind == protocol.KindObserve && strings.TrimSpace(spec.Topic) == "" {
		return protocol.Errorf(protocol.CodeInvalidArgs, "observer has no topic: set topic (or queue)")
	}
	return nil
}

// readArgs copies spec.Args into the fields of spec. For protocol.FunctionOnMessage, the args name
// the topic. For a change feed (a built-in topic of worker or function changes), the function id
// determines the topic.
func readArgs(spec *clientwire.SubscriptionSpec) error {
	args := map[string]json.RawMessage{}
	if spec.Args != nil {
		if err := json.Unmarshal(spec.Args, &args); err != nil || args == nil {
			return protocol.Errorf(protocol.CodeInvalidArgs, "args of %s must be a JSON object", spec.FunctionID)
		}
	}
	a := arguments{given: args}
	if feed := feedTopics[spec.FunctionID]; feed != "" {
		spec.Topic = feed
	} else {
		a.read("topic", "queue", func(name string, v json.RawMessage) error { return decodeArg(name, v, &spec.Topic) })
	}
	a.read("group", "", func(name string, v json.RawMessage) error {
		if err := decodeArg(name, v, &spec.Group); err != nil {
			return err
		}
		return scope.CheckGroup(spec.Group)
	})
	a.read("max_retries", "maxRetries", func(name string, v json.RawMessage) error { return decodePositiveArg(name, v, &spec.MaxRetries) })
	a.read("backoff_ms", "backoffDelayMs", func(name string, v json.RawMessage) error { return decodePositiveArg(name, v, &spec.BackoffMs) })
	a.read("queue_config", "", func(_ string, v json.RawMessage) error { spec.QueueConfig = v; return nil })
	return cmp.Or(a.err, a.checkUnknown(spec.FunctionID))
}

// arguments holds the unread fields of a JSON object and the first error.
type arguments struct {
	given map[string]json.RawMessage
	err   error
}

// read calls set with the argument that has the given name or alias. Null counts as omitted. If
// both are present, their values must be equal.
func (a *arguments) read(name, alias string, set func(name string, v json.RawMessage) error) {
	v, other := a.take(name), a.take(alias)
	switch {
	case a.err != nil:
		return
	case v != nil && other != nil && !sameJSON(v, other):
		a.err = protocol.Errorf(protocol.CodeInvalidArgs, "%s is %.64s, but its alias %s is %.64s: set only one", name, v, alias, other)
		return
	case v == nil:
		name, v = alias, other
	}
	if v != nil {
		a.err = set(name, v)
	}
}

func (a *arguments) take(name string) json.RawMessage {
	v := a.given[name]
	delete(a.given, name)
	if string(v) == "null" {
		return nil
	}
	return v
}

// checkUnknown returns an error if any argument was not read.
func (a *arguments) checkUnknown(function string) error {
	topic := "topic (or queue), "
	if feedTopics[function] != "" {
		topic = ""
	}
	for name := range a.given {
		return protocol.Errorf(protocol.CodeInvalidArgs, "%s has no argument %.64q: valid arguments are %sgroup, max_retries (or maxRetries), backoff_ms (or backoffDelayMs) and queue_config", function, name, topic)
	}
	return nil
}

func sameJSON(a, b json.RawMessage) bool {
	var x, y bytes.Buffer
	return json.Compact(&x, a) == nil && json.Compact(&y, b) == nil && bytes.Equal(x.Bytes(), y.Bytes())
}

func decodeArg[T any](name string, v json.RawMessage, target *T) error {
	if json.Unmarshal(v, target) != nil {
		kind := "a string"
		if _, isText := any(target).(*string); !isText {
			kind = "a whole number"
		}
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s for %s: got %.64s, must be %s", name, protocol.FunctionOnMessage, v, kind)
	}
	return nil
}

func decodePositiveArg[T int | int64](name string, v json.RawMessage, target *T) error {
	if err := decodeArg(name, v, target); err != nil {
		return err
	}
	if *target < 1 {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s for %s: got %.64s, must be at least 1", name, protocol.FunctionOnMessage, v)
	}
	return nil
}

// applyObserverOptions validates and copies the options that only observers have:
// filters and the target function.
func applyObserverOptions(spec *clientwire.SubscriptionSpec, sub *wire.Subscription, h *clientwire.RegisterRequest) error {
	if sub.Kind != protocol.KindObserve {
		if spec.Target != nil || spec.Filters != nil || spec.QueueConfig != nil {
			return protocol.Errorf(protocol.CodeInvalidArgs, "target, filters and queue_config require kind %s, but the subscription to %s has kind %s", protocol.KindObserve, sub.Queue, sub.Kind)
		}
		return nil
	}
	var err error
	if sub.Filters, err = compileFilters(spec, sub); err != nil {
		return err
	}
	if spec.Target == nil {
		return nil
	}
	target := clientwire.FunctionSpec{Namespace: cmp.Or(spec.Target.Namespace, h.Namespace, protocol.DefaultNamespace), ID: spec.Target.ID}
	if err := checkFunction(target); err != nil {
		return err
	}
	sub.Target = &target
	sub.Inactive = !slices.ContainsFunc(h.Functions, func(f clientwire.DeclaredFunction) bool { return f.FunctionSpec == target })
	sub.Draining = sub.Draining || sub.Inactive
	return nil
}

// CheckSources rejects a subscription whose function_id is neither protocol.FunctionOnMessage nor a
// change feed. The isServed callback reports whether any worker serves the function, which
// determines the error code.
func CheckSources(h *clientwire.RegisterRequest, isServed func(id string) bool) error {
	const can = protocol.FunctionOnMessage + ", " + clientwire.FeedFunctions + " and " + clientwire.FeedWorkers + " can be observed"
	for i := range h.Subscriptions {
		id := h.Subscriptions[i].FunctionID
		switch {
		case id == "" || id == protocol.FunctionOnMessage || feedTopics[id] != "":
		case id == clientwire.FunctionOnEngineChange:
			return protocol.Errorf(protocol.CodeForbidden, "%s is private to the mesh: %s", id, can)
		case isServed(id):
			return protocol.Errorf(protocol.CodeUnsupported, "function %.64q cannot be observed: %s", id, can)
		default:
			return protocol.Errorf(protocol.CodeFunctionNotFound, "no worker serves function %.64q: %s", id, can)
		}
	}
	return nil
}

// Warnings returns a warning for each option of w's queues that has no effect, and for each observer whose worker
// does not serve its target function.
func Warnings(w *wire.Worker) []string {
	var warnings []string
	for i := range w.Subscriptions {
		sub := &w.Subscriptions[i]
		warningsOf := wire.OptionWarnings
		if sub.Execution == scope.AllExecutions {
			warningsOf = wire.SharedOptionWarnings
		}
		for _, warning := range warningsOf(sub.Stored.QueueOptions) {
			if sub.Shared() != (protocol.QueueOptions{}) { // a subscriber without options has not caused it
				warnings = append(warnings, sub.Queue+": "+warning)
			}
		}
		if sub.Inactive {
			warnings = append(warnings, fmt.Sprintf("%s: the observer of %s targets function %s in namespace %s, which its worker does not serve: messages are queued until it does",
				protocol.CodeObserverNotActive, sub.Queue, sub.Target.ID, sub.Target.Namespace))
		}
	}
	return warnings
}

// IsExclusive reports whether only one worker at a time may consume the subscription's queue.
func IsExclusive(sub *wire.Subscription) bool {
	return sub.Kind == protocol.KindObserve && sub.Group == ""
}

// feedTopics maps the function id of each change feed to its topic.
var feedTopics = map[string]string{
	clientwire.FeedFunctions: wire.TopicFunctionsChanged,
	clientwire.FeedWorkers:   wire.TopicWorkersChanged,
}
