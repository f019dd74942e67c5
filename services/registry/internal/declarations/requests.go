package declarations

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry/internal/meshconfig"
)

// Admit adds those declarations of a registering worker that are missing. It changes nothing if they exceed the user's
// limit (LIMIT_EXCEEDED) or if a broker does not support an option (UNSUPPORTED).
func (m *Manager) Admit(ctx context.Context, w *wire.Declarer, user *wire.User) error {
	if err := cmp.Or(m.Schedules.admit(ctx, w), m.checkBrokers(ctx, w)); err != nil {
		return err
	}
	_, err := m.update(ctx, user, func(now *meshconfig.State, next wire.Declarations) error {
		alone := m.elect([]*wire.Declarer{w}, now)
		for key, o := range w.Queues {
			if _, found := next[key]; found {
				continue
			}
			d, _ := alone.winner(key)
			d.Applied = m.applicable(now, key, o)
			if exists(now, key) { // Apply decides whether this worker changes the options of a defined queue
				d = wire.Declaration{Application: w.Application}
			}
			next[key] = d
		}
		return m.Config.CheckRoom(now, w, user)
	})
	return err
}

// Define handles the request of an application's producer. It stores the options as the first declaration of a named
// queue that does not exist, which requires that user has the application. Otherwise it changes nothing.
func (m *Manager) Define(ctx context.Context, q protocol.DefineRequest, user *wire.User) (protocol.DefineReply, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	reply := protocol.DefineReply{Queue: q.Queue}
	if q.Config != nil {
		return reply, protocol.Errorf(protocol.CodeInvalidArgs, "the request has both application and config: use options")
	}
	key := wire.DeclarationKey(q.Queue)
	if wire.IsStage(key) {
		return reply, protocol.Errorf(protocol.CodeInvalidArgs, "cannot declare %.200q: a producer declares only named queues, and a stage gets its options from its workers", q.Queue)
	}
	options, err := wire.OptionPatch(q.Options).Apply(protocol.QueueOptions{})
	if err != nil {
		return reply, err
	}
	producer, err := parse(&clientwire.Application{Name: q.Application, Queues: map[string]protocol.QueueOptions{key: options}}, "")
	if err := cmp.Or(err, access.CheckName(user, access.Queue, key)); err != nil {
		return reply, err
	}
	now, err := m.update(ctx, user, func(now *meshconfig.State, next wire.Declarations) error {
		if exists(now, key) {
			return nil
		}
		if err := access.CheckName(user, access.Application, q.Application); err != nil {
			return err
		}
		next[key] = wire.Declaration{Application: q.Application, Declared: producer.Queues[key], Applied: producer.Queues[key]}
		reply.Changed = true
		return cmp.Or(m.Config.CheckRoom(now, producer, user), m.checkBrokers(ctx, producer))
	})
	if err != nil {
		return reply, err
	}
	if d := now.Declarations()[key]; d.IsPending() && d.Applied.Serial.Value { // the producer's jobs must not postpone the first groups
		if now, err = m.reconcile(ctx, q.Application); err != nil {
			return reply, err
		}
	}
	reply.Revision = now.Revision()
	return reply, m.confirm(ctx, now, q.Application)
}

// CheckOverride returns CONFLICT if changing the stored options of a route from before to after would put the messages
// of a declared stage into other FIFO groups. Like a named queue, a stage can always give up its order.
func (m *Manager) CheckOverride(ctx context.Context, queue string, before, after protocol.QueueOptions) error {
	now, err := m.Config.Load(ctx)
	if err != nil {
		return err
	}
	d, isDeclared := now.Declarations()[wire.DeclarationKey(queue)]
	next := wire.OverrideDeclared(d.Applied, after)
	if !isDeclared || next.Type != protocol.TypeFIFO || !wire.Regroups(wire.OverrideDeclared(d.Applied, before), next) {
		return nil
	}
	return m.Config.CheckEmpty(ctx, strings.TrimPrefix(queue, scope.QueuePrefix), "they keep their groups, so wait until they finish before changing type, group_field or serial")
}

// checkBrokers returns an error if the broker of a queue does not support its name or its declared options.
func (m *Manager) checkBrokers(ctx context.Context, w *wire.Declarer) error {
	now, err := m.Config.Load(ctx)
	if err != nil || !now.HasRemoteBrokers() {
		return err
	}
	var subs []wire.Subscription
	for key, o := range w.Queues {
		o.MaxPriority = 0 // a shard refuses it only because of a backlog, which merely postpones a declaration
		subs = append(subs, wire.Subscription{Queue: queueOf(key), QueueOptions: o})
	}
	_, err = m.shards.Validate(ctx, subs)
	return err
}

// queueOf returns the full name of a declaration's named queue, or of its route in all executions.
func queueOf(key string) string {
	if _, route, isStage := strings.Cut(key, "/"); isStage {
		return scope.ScopedName(scope.AllExecutions, route)
	}
	return scope.JobsQueue(key)
}

// Warnings describes the pending changes of a worker's queues, its options and schedules that have no effect, and the
// stages that it drops.
func (m *Manager) Warnings(ctx context.Context, w *wire.Declarer) (warnings []string) {
	now := m.Config.Current()
	var subs []wire.Subscription
	for _, key := range slices.Sorted(maps.Keys(w.Queues)) {
		d := now.Declarations()[key]
		if d.IsPending() {
			warnings = append(warnings, describePending(key, d))
		}
		if d.Declared != w.Queues[key] {
			warnings = append(warnings, fmt.Sprintf("%s: this worker's options do not apply until the workers with newer options, such as %q, have stopped", key, d.Worker))
		}
		warningsOf := wire.OptionWarnings
		if wire.IsStage(key) {
			warningsOf = wire.SharedOptionWarnings
		}
		for _, text := range warningsOf(w.Queues[key]) {
			warnings = append(warnings, key+": "+text)
		}
		if now.HasRemoteBrokers() && d.Applied != (protocol.QueueOptions{}) {
			subs = append(subs, wire.Subscription{Queue: queueOf(key), QueueOptions: d.Applied})
		}
	}
	warnings = slices.Concat(warnings, m.Schedules.warnings(w), m.Dropped.warnings(ctx, w))
	ctx, cancel := context.WithTimeout(ctx, optionalTimeout)
	defer cancel()
	ignored, err := m.shards.Validate(ctx, subs)
	if err != nil {
		m.log.Debug("failed to check declared queue options against the brokers", "application", w.Application, "error", err)
	}
	return slices.Concat(warnings, ignored)
}

// Remove removes a named queue with its definition and declaration, or the declaration of a stage. It returns CONFLICT
// if a registered worker declares the queue, if it holds messages that the request does not purge, or if runs hold messages
// for the stage.
func (m *Manager) Remove(ctx context.Context, q wire.QueueRemoveRequest) (wire.QueueRemoveReply, error) {
	reply := wire.QueueRemoveReply{Queue: q.Queue}
	workers, err := m.Workers.Declarers(ctx)
	if err != nil {
		return reply, err
	}
	for _, w := range workers {
		if _, isDeclared := w.Queues[q.Queue]; isDeclared {
			return reply, protocol.Errorf(protocol.CodeConflict, "cannot remove %s: worker %q of application %s declares it; stop that worker first (a crashed worker counts until its keepalive expires)", q.Queue, w.Worker, w.Application)
		}
	}
	if !wire.IsStage(q.Queue) {
		return m.Config.RemoveQueue(ctx, q)
	}
	if q.Purge {
		return reply, protocol.Errorf(protocol.CodeInvalidArgs, "cannot purge stage %.200q: omit purge, and first cancel the executions that have messages in it", q.Queue)
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	now, err := m.update(ctx, nil, func(_ *meshconfig.State, next wire.Declarations) error {
		if _, found := next[q.Queue]; !found {
			return nil
		}
		reply.Removed = true
		delete(next, q.Queue)
		// A released message moves to its queue, so the held ones are counted first. Routers of level 6 cannot count them.
		if err := m.Dropped.checkNoneHeld(ctx, q.Queue, m.keepsDeclarations()); err != nil {
			return err
		}
		return m.Config.CheckEmpty(ctx, q.Queue, "wait until they finish, or cancel the execution")
	})
	if err != nil {
		return reply, err
	}
	reply.Revision = now.Revision()
	return reply, m.awaitRouters(ctx, now)
}
