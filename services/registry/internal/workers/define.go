package workers

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Define sets options of a route or of an observer's queue, given by its full name. It returns once they are stored and
// the routers apply them. It returns CONFLICT if they contradict the ordering that a registered worker has set.
func (d *Directory) Define(ctx context.Context, queue string, patch wire.OptionPatch) (protocol.DefineReply, error) {
	ctx, cancel := context.WithTimeout(ctx, registerTimeout)
	defer cancel()
	reply, err := d.tryDefine(ctx, queue, patch)
	for errors.Is(err, kvdoc.ErrConflict) {
		reply, err = d.tryDefine(ctx, queue, patch)
	}
	return reply, err
}

// tryDefine is like Define, but returns kvdoc.ErrConflict if another request has changed the queue's record first.
func (d *Directory) tryDefine(ctx context.Context, queue string, patch wire.OptionPatch) (reply protocol.DefineReply, err error) {
	doc, revision, err := d.store.policy(ctx, queue)
	if err != nil {
		return reply, err
	}
	cache, err := d.synced(ctx)
	if err != nil {
		return reply, err
	}
	for _, sub := range cache.subscribers(queue) { // a reopened execution has subscribers but no stored options
		doc.Options = doc.Options.Newer(sub.Stored)
	}
	var route policyDoc
	if _, name, invalid := scope.ParseScoped(queue); invalid == nil {
		if route, _, err = d.store.policy(ctx, scope.ScopedName(scope.AllExecutions, name)); err != nil {
			return reply, err
		}
	}
	next, err := patchOptions(queue, route.Options.QueueOptions, doc.Options.QueueOptions, patch)
	if err != nil {
		return reply, err
	}
	overrides, err := checkSubscribers(cache, queue, next, doc.Reservations)
	if err != nil {
		return reply, err
	}
	if err := d.applications.CheckOverride(ctx, queue, route.Options.Merge(doc.Options.QueueOptions), route.Options.Merge(next)); err != nil {
		return reply, err
	}
	unsupported, err := d.shards.Validate(ctx, []wire.Subscription{{Queue: queue, QueueOptions: next}})
	if err != nil {
		return reply, err
	}
	reply = protocol.DefineReply{Queue: queue, Warnings: slices.Concat(optionWarnings(queue, route.Options.QueueOptions, next), overrides, unsupported)}
	if scope.SubscribedTopic(queue) != "" && len(cache.subscribers(queue)) == 0 {
		reply.Warnings = append(reply.Warnings, "the queue has no subscriber, and defining it does not subscribe it to its topic: run `waybill observe "+queue+"`")
	}
	defined, _ := patch.WithResets().Apply(doc.defined()) // patchOptions has validated the patch
	defined = wire.NormalizeOptions(defined, kindOf(queue))
	isRedefined := defined != doc.defined() // also to the value that a subscriber has set
	doc.Definition = &defined
	if reply.Changed = doc.update(next, next != protocol.QueueOptions{}); reply.Changed || isRedefined {
		if err := d.store.putPolicy(ctx, queue, doc, revision); err != nil {
			return reply, err
		}
	}
	// An earlier identical request may not have reached the shards.
	return reply, d.shards.SetOptions(ctx, wire.SetOptionsRequest{Queue: queue, Options: doc.Options})
}

// optionWarnings describes the options of a definition that may not have the intended effect. inherited holds the options
// of the queue's route in all executions.
func optionWarnings(queue string, inherited, defined protocol.QueueOptions) []string {
	merged := inherited.Merge(defined)
	if _, isShared := scope.RouteOfAllExecutions(queue); isShared {
		return wire.SharedOptionWarnings(merged)
	}
	merged.GroupConcurrency = defined.GroupConcurrency // an inherited one spans the executions
	warnings := wire.OptionWarnings(merged)
	if scope.ExecutionOf(queue) != "" && defined.RateLimit+defined.GroupRateLimit != "" {
		warnings = append(warnings, "a rate limit of one execution does not replace that of its stage or of */"+scope.Template(queue)+", which also applies")
	}
	return warnings
}

// patchOptions returns the valid, normalized result of a patch. It validates the result together with the options that
// the queue inherits from its route in all executions.
func patchOptions(queue string, inherited, stored protocol.QueueOptions, patch wire.OptionPatch) (protocol.QueueOptions, error) {
	kind := kindOf(queue)
	if cmp.Or(stored.Type, inherited.Type) != protocol.TypeFIFO { // a subscriber that turns FIFO order off leaves this behind
		stored.OnDeadLetter = ""
	}
	// The default of Serial does not apply to a queue that already uses its publishers' groups.
	stored.Serial.IsSet = stored.Type == protocol.TypeFIFO && stored.GroupField == ""
	next, err := patch.WithResets().Apply(stored)
	if next.Serial.IsSet { // Merge ignores Serial without a type
		next.Type = cmp.Or(next.Type, inherited.Type)
	}
	// Inherited FIFO options must not prevent one execution from turning FIFO order off.
	merged := inherited.Merge(next)
	merged.Serial, merged.OnDeadLetter = next.Serial, next.OnDeadLetter
	return wire.NormalizeOptions(next, kind), cmp.Or(err, merged.Validate(kind))
}

func kindOf(queue string) protocol.Kind {
	if scope.SubscribedTopic(queue) != "" {
		return protocol.KindObserve
	}
	return protocol.KindWork
}

// StoredOptions returns the options of a route or an observer's queue, and those that definitions have set.
func (d *Directory) StoredOptions(ctx context.Context, queue string) (all wire.StoredOptions, defined protocol.QueueOptions, err error) {
	doc, _, err := d.store.policy(ctx, queue)
	for _, sub := range d.cache.subscribers(queue) { // a listener or a reopened execution has no record
		doc.Options = doc.Options.Newer(sub.Stored)
	}
	return doc.Options, doc.defined(), err
}

// checkSubscribers returns CONFLICT if next contradicts the ordering of a worker that is registered or registering. It
// returns a warning if a subscriber sets another option to a different value.
func checkSubscribers(cache *workerCache, queue string, next protocol.QueueOptions, reservations []orderingReservation) (warnings []string, err error) {
	var orderings []protocol.QueueOptions
	for _, r := range reservations {
		record := cache.worker(r.Worker)
		if r.Expires.After(meshtime.Now()) && !cache.hasEnded(r.Worker) && (record == nil || record.Revision < r.Revision) {
			orderings = append(orderings, r.Ordering)
		}
	}
	for _, sub := range cache.subscribers(queue) {
		orderings = append(orderings, sub.Ordering())
		if wire.OptionsConflict(next, sub.QueueOptions) {
			warnings = []string{fmt.Sprintf("a subscriber sets (%s): it keeps its own retry options and timeout, and the definition overrides the others", sub.Describe())}
		}
	}
	for _, held := range orderings {
		if next.Merge(held) != next {
			return nil, protocol.Errorf(protocol.CodeConflict, "cannot change the ordering of %s: a worker is subscribed with (%s); stop that worker first (a crashed worker counts until its keepalive expires)", queue, held.Describe())
		}
	}
	return warnings, nil
}

// ForgetOptions deletes the stored options of an execution's queues. Registered subscriptions keep their own copy.
func (d *Directory) ForgetOptions(ctx context.Context, q wire.ForgetOptionsRequest) (protocol.Empty, error) {
	if err := scope.CheckExecution(q.Execution); err != nil {
		return protocol.Empty{}, err
	}
	if err := d.store.dropPoliciesBefore(ctx, q.Execution, q.Before); err != nil {
		return protocol.Empty{}, err
	}
	return protocol.Empty{}, d.routes.release(ctx, q.Execution)
}
