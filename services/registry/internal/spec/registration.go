// Package spec validates worker registrations and converts them to normalized records, without I/O.
package spec

import (
	"cmp"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Limits of a registration.
const (
	maxPerWorker = 4096 // applies separately to subscriptions and functions
	maxText      = 256  // bytes in a worker name, SDK name or subscription ref (its worker-chosen label)
)

// BuildWorker validates a registration and builds the worker's record. h.WorkerID must come from
// access.WorkerID. For a new worker, before is nil. A subscription whose queue options are unchanged
// keeps its Since and Stored.
func BuildWorker(h *clientwire.RegisterRequest, before *wire.Worker, now time.Time) (wire.Worker, error) {
	user := userOf(h)
	w := wire.Worker{
		ID: h.WorkerID, Name: clientwire.QualifyWorker(user, h.Name), Namespace: cmp.Or(h.Namespace, protocol.DefaultNamespace), User: user,
		SDK: h.SDK, Revision: h.Revision, Since: now, Functions: servedFunctions(h), EnforcesTimeouts: h.EnforcesTimeouts,
	}
	w.WithdrewJobs = withdrewJobs(before, w.Functions)
	if h.Frames {
		w.Frames = deliverSubject(h, wire.DeliverFrames)
	}
	if err := checkWorker(h); err != nil {
		return w, err
	}
	earlier := map[string]wire.Subscription{}
	if before != nil {
		w.Since = before.Since
		for _, sub := range before.Subscriptions {
			earlier[sub.ID] = sub
		}
	}
	refs, observers := make(map[string]bool, len(h.Subscriptions)), make(map[string]bool)
	for i := range h.Subscriptions {
		sub, err := buildSubscription(h, h.Subscriptions[i])
		if err != nil {
			return w, err
		}
		if refs[sub.Ref] {
			return w, protocol.Errorf(protocol.CodeInvalidArgs, "duplicate subscription ref %q: each ref must be unique", sub.Ref)
		}
		refs[sub.Ref] = true
		if IsExclusive(&sub) && observers[sub.Queue] {
			return w, protocol.Errorf(protocol.CodeInvalidArgs, "two subscriptions observe %s with the same id %q: use different ids or a group", sub.Topic, sub.ObserverID)
		}
		observers[sub.Queue] = true
		sub.Since = now
		if old, ok := earlier[sub.ID]; ok && old.Queue == sub.Queue && old.Shared() == sub.Shared() {
			sub.Since, sub.Stored = old.Since, old.Stored
		}
		w.Subscriptions = append(w.Subscriptions, sub)
	}
	return w, nil
}

func checkWorker(h *clientwire.RegisterRequest) error {
	for field, text := range map[string]string{"name": h.Name, "sdk": h.SDK} {
		if err := checkText(field, text); err != nil {
			return err
		}
	}
	if h.Namespace != "" {
		if err := scope.CheckNamespace(h.Namespace); err != nil {
			return err
		}
	}
	if len(h.Subscriptions) > maxPerWorker || len(h.Functions) > maxPerWorker {
		return protocol.Errorf(protocol.CodeLimitExceeded, "the worker has %d subscriptions and %d functions, but the limit is %d of each: use several workers",
			len(h.Subscriptions), len(h.Functions), maxPerWorker)
	}
	for _, f := range h.Functions {
		if err := checkFunction(f.FunctionSpec); err != nil {
			return err
		}
		if f.Concurrency < 0 || f.Concurrency > protocol.MaxConcurrency {
			return protocol.Errorf(protocol.CodeInvalidArgs, "invalid concurrency for function %s: got %d, must be from 1 to %d, or omitted to use the limits of its queues", f.ID, f.Concurrency, protocol.MaxConcurrency)
		}
	}
	return nil
}

// servedFunctions returns the worker's functions without duplicates, with their delivery subjects
// if the worker accepts jobs.
func servedFunctions(h *clientwire.RegisterRequest) []clientwire.ServedFunction {
	var served []clientwire.ServedFunction
	known := make(map[clientwire.FunctionSpec]bool, len(h.Functions))
	for _, f := range h.Functions {
		if known[f.FunctionSpec] {
			continue
		}
		known[f.FunctionSpec] = true
		one := clientwire.ServedFunction{DeclaredFunction: f}
		if h.Jobs {
			one.Deliver = deliverSubject(h, subscriptionID(h.WorkerID, functionRef+f.Namespace+"\x00"+f.ID))
		}
		served = append(served, one)
	}
	return served
}

// JobSubjects returns the worker's functions with the delivery subjects that they have once it accepts jobs.
func JobSubjects(h clientwire.RegisterRequest) []clientwire.ServedFunction {
	h.Jobs = true
	return servedFunctions(&h)
}

// functionRef is prepended to a function's name when its id is derived with subscriptionID. The NUL
// byte is invalid in a subscription's ref, so the ids of functions and subscriptions cannot
// collide.
const functionRef = "function\x00"

func checkFunction(f clientwire.FunctionSpec) error {
	if f.IsReserved() {
		return protocol.Errorf(protocol.CodeForbidden, "function %s in namespace %s is reserved by the mesh: choose another name", f.ID, f.Namespace)
	}
	return cmp.Or(scope.CheckNamespace(f.Namespace), scope.CheckFunction(f.ID))
}

// checkText rejects text that is too long or cannot be printed in a listing.
func checkText(field, text string) error {
	if len(text) > maxText || !utf8.ValidString(text) || strings.ContainsFunc(text, unicode.IsControl) {
		return protocol.Errorf(protocol.CodeInvalidArgs, "%s must be at most %d bytes of UTF-8 without control characters", field, maxText)
	}
	return nil
}

// buildSubscription validates one subscription. It leaves unset options for the router to resolve.
func buildSubscription(h *clientwire.RegisterRequest, requested clientwire.SubscriptionSpec) (wire.Subscription, error) {
	spec, naming := &requested, namingOf(&requested)
	if err := normalizeSource(spec); err != nil {
		return wire.Subscription{}, err
	}
	if err := applyQueueConfig(spec); err != nil {
		return wire.Subscription{}, err
	}
	id := subscriptionID(h.WorkerID, spec.Ref)
	sub := wire.Subscription{
		ID: id, Ref: spec.Ref, Worker: h.WorkerID, Kind: cmp.Or(spec.Kind, protocol.KindWork), Execution: spec.Execution,
		Deliver: deliverSubject(h, id), Naming: naming,
		ConcurrencyDefault: spec.Concurrency == nil,
		Draining:           spec.Draining, QueueOptions: wire.NormalizeOptions(spec.QueueOptions, spec.Kind),
	}
	if spec.Concurrency != nil {
		sub.Concurrency = *spec.Concurrency
	}
	subscribe := resolveRouteQueue
	switch sub.Kind {
	case protocol.KindWork:
	case protocol.KindListen, protocol.KindObserve:
		subscribe = resolveTopicQueue
	default:
		return sub, protocol.Errorf(protocol.CodeInvalidArgs, "invalid subscription kind %.64q: must be %s, %s or %s", spec.Kind, protocol.KindWork, protocol.KindListen, protocol.KindObserve)
	}
	if spec.AllExecutions {
		subscribe = resolveAllExecutions
	}
	if err := subscribe(spec, &sub); err != nil {
		return sub, err
	}
	name := cmp.Or(spec.Name, sub.Route, sub.Topic)
	sub.Name = name
	if sub.Execution != "" {
		sub.Name = scope.SubscriptionName(name, sub.Execution)
	}
	if err := scope.CheckSubscription(name); err != nil {
		return sub, err
	}
	if err := applyObserverOptions(spec, &sub, h); err != nil {
		return sub, err
	}
	err := checkOptions(&sub)
	return sub, err
}

func resolveRouteQueue(spec *clientwire.SubscriptionSpec, sub *wire.Subscription) (err error) {
	if spec.Topic+spec.ObserverID+spec.Group != "" {
		return protocol.Errorf(protocol.CodeInvalidArgs, "subscription to route %q cannot have a topic, observer id or group: these require kind %s or %s", spec.Route, protocol.KindListen, protocol.KindObserve)
	}
	if sub.Route, err = scope.Route(spec.Execution, spec.Route); err != nil {
		return err
	}
	if err := scope.CheckReserved(sub.Execution); err != nil {
		return err
	}
	sub.Queue = scope.ScopedName(sub.Execution, sub.Route)
	return nil
}

// resolveTopicQueue validates a topic subscription and sets its queue.
func resolveTopicQueue(spec *clientwire.SubscriptionSpec, sub *wire.Subscription) (err error) {
	if spec.Route != "" {
		return protocol.Errorf(protocol.CodeInvalidArgs, "subscription of kind %s cannot have route %q: set a topic instead", spec.Kind, spec.Route)
	}
	if spec.Execution != "" {
		if err := scope.CheckExecution(spec.Execution); err != nil {
			return err
		}
	}
	if sub.Topic, err = scope.Topic(spec.Topic); err != nil {
		return err
	}
	if err := scope.CheckReserved(sub.Topic); err != nil {
		return err
	}
	var name scope.Name
	user, _ := clientwire.SplitWorker(sub.Worker)
	switch {
	case sub.Kind == protocol.KindListen && (spec.ObserverID+spec.Group != "" || spec.MaxRetries > 1):
		return protocol.Errorf(protocol.CodeInvalidArgs, "listener of %s cannot have retries, an id or a group, because it is a non-durable subscription: use kind %s instead", sub.Topic, protocol.KindObserve)
	case sub.Kind == protocol.KindListen:
		sub.MaxRetries = 1
		name = scope.ListenerName(sub.Topic, sub.ID)
	case user != protocol.LocalUser && strings.HasPrefix(spec.Group, webhookGroupPrefix):
		return protocol.Errorf(protocol.CodeForbidden, "group %.200q has the prefix %s, which is reserved for webhooks: choose another name", spec.Group, webhookGroupPrefix)
	case spec.Group != "":
		sub.ObserverID, err = qualifyObserver(user, spec.ObserverID)
		sub.Group = spec.Group
		name = scope.GroupName(sub.Topic, sub.Group)
	default:
		sub.ObserverID, err = qualifyObserver(user, cmp.Or(spec.ObserverID, observerID(sub.ID)))
		name = scope.ObserverName(sub.Topic, sub.ObserverID)
	}
	if err != nil {
		return err
	}
	sub.Queue, err = scope.Ledger{}.Format(name)
	return err
}

// observerID derives the default id of an observer (a durable topic subscriber) from its
// subscription id.
func observerID(subscription string) string {
	sum := sha256.Sum256([]byte(subscription))
	return hex.EncodeToString(sum[:16])
}

func checkOptions(sub *wire.Subscription) error {
	if sub.Ref == "" {
		return protocol.Errorf(protocol.CodeInvalidArgs, "subscription to %s has no ref: set ref to an identifier that is unique within the worker", sub.Queue)
	}
	if err := checkText("ref", sub.Ref); err != nil {
		return err
	}
	if sub.Concurrency < 0 || sub.Concurrency > protocol.MaxConcurrency {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid concurrency for subscription to %s: got %d, must be from 0 to %d; 0 pauses", sub.Queue, sub.Concurrency, protocol.MaxConcurrency)
	}
	if err := sub.Validate(sub.Kind); err != nil {
		return protocol.Errorf(protocol.CodeInvalidArgs, "subscription to %s: %s", sub.Queue, protocol.AsError(err).Message)
	}
	return nil
}

// deliverSubject returns a delivery subject whose final token is last. If the worker accepts frames
// (several deliveries batched in one NATS message), its subjects share a prefix, so that one
// wildcard subscription receives them all.
func deliverSubject(h *clientwire.RegisterRequest, last string) string {
	if h.Frames {
		last = subscriptionID(h.WorkerID, "") + "." + last
	}
	return wire.DeliverSubject(userOf(h), last)
}

// subscriptionID returns an id that is stable for a worker and ref.
func subscriptionID(worker, ref string) string {
	sum := sha256.Sum256([]byte(worker + "\x00" + ref))
	return base64.RawURLEncoding.EncodeToString(sum[:16])
}

// RegisterReply builds the reply to a registration.
func RegisterReply(w *wire.Worker, keepalive time.Duration, warnings []string) clientwire.RegisterReply {
	r := clientwire.RegisterReply{User: w.User, KeepaliveMs: keepalive.Milliseconds(), Warnings: warnings}
	if all, ok := strings.CutSuffix(w.Frames, wire.DeliverFrames); ok {
		r.Deliver = all + "*"
	}
	if slices.ContainsFunc(w.Functions, func(f clientwire.ServedFunction) bool { return f.Deliver != "" }) {
		r.Functions = w.Functions
	}
	for i := range w.Subscriptions {
		sub := &w.Subscriptions[i]
		r.Subscriptions = append(r.Subscriptions, clientwire.RegisteredSubscription{
			Ref: sub.Ref, ID: sub.ID, Name: sub.Name, Queue: sub.Queue, Deliver: sub.Deliver,
		})
	}
	return r
}

// Namespace returns a worker's namespace, or the default namespace if it has none.
func Namespace(w *wire.Worker) string { return cmp.Or(w.Namespace, protocol.DefaultNamespace) }

// withdrewJobs reports whether a worker has ever stopped accepting the jobs of a function. For a new worker, before is nil.
func withdrewJobs(before *wire.Worker, now []clientwire.ServedFunction) bool {
	if before == nil {
		return false
	}
	accepted := make(map[clientwire.FunctionSpec]bool, len(now))
	for _, f := range now {
		accepted[f.FunctionSpec] = f.Deliver != ""
	}
	isWithdrawn := func(f clientwire.ServedFunction) bool { return f.Deliver != "" && !accepted[f.FunctionSpec] }
	return before.WithdrewJobs || slices.ContainsFunc(before.Functions, isWithdrawn)
}
