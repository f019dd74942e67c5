package meshconfig

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cenkalti/backoff/v5"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// editTimeout limits an edit. It is close to the request timeout of clients.
	editTimeout       = 28 * time.Second
	defineTimeout     = 8 * time.Second // limits defining or removing one queue
	prepareTimeout    = 8 * time.Second // wait for the first router's reply
	prepareStall      = time.Second     // wait for each further reply
	countTimeout      = 30 * time.Second
	countStall        = 5 * time.Second
	minRetireInterval = time.Second
	maxRetireInterval = 10 * time.Second // between checks of a broker that is not empty
	retireJitter      = 0.1              // spreads the checks of several registries
)

// checkBrokers verifies that the brokers that an edit removes are empty and that every router can
// connect to the brokers of the new configuration.
func (m *Manager) checkBrokers(ctx context.Context, before, after *State, abandon []string) error {
	if err := m.checkRetired(ctx, before, after, abandon); err != nil {
		return err
	}
	if !changesPlacement(before, after) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, prepareTimeout)
	defer cancel()
	duplicates, err := m.prepareRouters(ctx, after)
	if err != nil || len(duplicates) == 0 {
		return err
	}
	if err := after.mergeDuplicates(before, duplicates); err != nil {
		return err
	}
	_, err = m.prepareRouters(ctx, after)
	return err
}

// prepareRouters makes every router connect to the brokers of a configuration. It returns the pairs
// of entries that refer to the same broker.
func (m *Manager) prepareRouters(ctx context.Context, after *State) (duplicates []wire.DuplicateBroker, err error) {
	routers, err := m.shards.Routers(ctx)
	if err != nil {
		return nil, err
	}
	prepared, missing, err := mesh.Gather(ctx, m.nc, wire.OpPrepare.Subject, after.placement(), mesh.Members[wire.PrepareReply]{
		Timeout: prepareStall, Linger: mesh.Linger,
		Missing: func(all []wire.PrepareReply) mesh.Missing {
			return slices.DeleteFunc(slices.Clone(routers), func(name string) bool {
				return slices.ContainsFunc(all, func(p wire.PrepareReply) bool { return p.Instance == name })
			})
		},
	})
	if err != nil {
		e := protocol.AsError(err)
		return nil, protocol.Errorf(e.Code, "a router cannot use the new broker configuration, so nothing was changed: %s", e.Message)
	}
	// Without any responder, the configuration may be the reason that no router starts, so it must stay editable.
	if len(missing) > 0 && len(prepared) > 0 {
		return nil, protocol.Errorf(protocol.CodeUnavailable, "router %s did not confirm the new broker configuration, so nothing was changed: it may be starting; try again", missing[0])
	}
	for _, p := range prepared {
		duplicates = append(duplicates, p.Duplicates...)
	}
	return duplicates, nil
}

// checkRetired rejects the removal of a broker unless it is draining and empty, or is listed in
// abandon.
func (m *Manager) checkRetired(ctx context.Context, before, after *State, abandon []string) error {
	for _, name := range abandon {
		if !slices.ContainsFunc(before.brokers, func(b wire.PlacedBroker) bool { return b.Name == name }) {
			return protocol.Errorf(protocol.CodeNotFound, "broker %.64q not found (see waybill broker ls)", name)
		}
	}
	for _, b := range before.brokers {
		if after.brokerByID(b.ID) != nil || slices.Contains(abandon, b.Name) {
			continue
		}
		if b.State != wire.BrokerDraining {
			return protocol.Errorf(protocol.CodeConflict, "broker %s is %s: set it to draining, and retire it when it is empty", b.Name, b.State)
		}
		if left, err := m.retirementBlocker(ctx, b.ID, before.doc.PlacementRevision); left != "" || err != nil {
			if err != nil {
				left = protocol.AsError(err).Message
			}
			return protocol.Errorf(protocol.CodeConflict, "broker %s cannot be retired: %s; wait until it is empty (waybill broker ls), or abandon its messages (waybill broker retire %s --force)", b.Name, left, b.Name)
		}
	}
	return nil
}

// retirementBlocker returns the reason why a broker cannot be retired, or the empty string if every
// shard confirms that it is empty.
func (m *Manager) retirementBlocker(ctx context.Context, id string, placed uint64) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, countTimeout)
	defer cancel()
	pages, missing, err := mesh.Gather(ctx, m.nc, wire.OpBrokers.Subject, wire.BrokersRequest{Count: true, ID: id}, mesh.AllShards[wire.BrokersPage]("router", countStall))
	if err != nil {
		return "", err
	}
	var sum wire.BrokerInfo
	for _, page := range pages {
		if page.Revision < placed {
			return "the router " + page.Instance + " has not applied the latest configuration yet", nil
		}
		for _, b := range page.Brokers {
			if b.UnavailableReason != "" || !b.Counted {
				return "its messages cannot be counted (" + b.UnavailableReason + ")", nil
			}
			sum.Ready, sum.Delayed, sum.InFlight, sum.Dead = sum.Ready+b.Ready, sum.Delayed+b.Delayed, sum.InFlight+b.InFlight, sum.Dead+b.Dead
			sum.PendingOps += b.PendingOps
			sum.Missing, sum.UnreconciledQueues = sum.Missing+b.Missing, sum.UnreconciledQueues+b.UnreconciledQueues
		}
	}
	switch {
	case sum.Stored() > 0:
		return fmt.Sprintf("it holds %d ready, %d delayed, %d in flight and %d dead messages", sum.Ready, sum.Delayed, sum.InFlight, sum.Dead), nil
	case sum.Missing > 0:
		return fmt.Sprintf("%d messages are missing from its queues (restore them, or run `waybill mesh reconcile --accept-loss`)", sum.Missing), nil
	case sum.UnreconciledQueues > 0:
		return fmt.Sprintf("the counters of %d queues do not confirm yet that it is empty (see `waybill mesh reconcile`)", sum.UnreconciledQueues), nil
	case sum.PendingOps > 0:
		return "its queues are still being unbound from their topics, which takes a few seconds", nil
	case len(missing) > 0:
		return "some router shards have no owner or did not reply", nil
	}
	return "", nil
}

// RetireReplaced retires each broker that is no longer configured once two consecutive checks find
// it empty. It runs until ctx ends.
func (m *Manager) RetireReplaced(ctx context.Context) {
	wait := backoff.ExponentialBackOff{InitialInterval: minRetireInterval, MaxInterval: maxRetireInterval, Multiplier: 2, RandomizationFactor: retireJitter}
	empty := map[string]bool{}
	for mesh.Sleep(ctx, wait.NextBackOff()) {
		now := m.Current()
		for _, b := range now.brokers {
			if !b.Replaced {
				continue
			}
			left, err := m.retirementBlocker(ctx, b.ID, now.doc.PlacementRevision)
			was := empty[b.ID]
			empty[b.ID] = err == nil && left == ""
			if !empty[b.ID] {
				continue
			}
			wait.Reset()
			if was {
				m.retire(ctx, b)
			}
		}
		if !slices.ContainsFunc(now.brokers, func(b wire.PlacedBroker) bool { return b.Replaced }) {
			wait.Reset()
		}
	}
}

func (m *Manager) retire(ctx context.Context, b wire.PlacedBroker) {
	_, err := m.editConfig(ctx, configEdit{by: "waybill", retire: []string{b.ID}, change: func(now *State) (config.Document, error) { return now.doc.set, nil }})
	if err != nil {
		m.log.Warn("failed to retire empty broker", "broker", b.Name, "error", err)
		return
	}
	m.log.Info("retired empty broker that is no longer configured", "broker", b.Name, "address", b.Address)
}

// brokerWarnings returns a warning for each broker that the edit replaces. Such a broker starts
// draining although the operator did not request it.
func brokerWarnings(edit *editResult) (warnings []string) {
	for _, b := range edit.after.brokers {
		was := slices.ContainsFunc(edit.before.brokers, func(p wire.PlacedBroker) bool { return p.ID == b.ID && p.Replaced })
		if b.Replaced && !was {
			warnings = append(warnings, fmt.Sprintf("the broker at %s no longer receives new messages; it is draining as %s and will be retired when it is empty (waybill broker ls)", b.Address, b.Name))
		}
	}
	return warnings
}

// maxUnsupportedWarnings limits the warnings in the reply to an edit.
const maxUnsupportedWarnings = 20

// unsupportedWarnings logs and returns the features that subscriptions and named queues request but
// their brokers lack after an edit.
func (m *Manager) unsupportedWarnings(ctx context.Context, edit *editResult) []string {
	if !changesPlacement(edit.before, edit.after) {
		return nil
	}
	subs, listErr := m.o.Subscriptions(ctx)
	for name, d := range edit.after.queues {
		subs = append(subs, subscriptionOf(name, &d.QueueOptions))
	}
	all, err := m.shards.EffectivePolicies(ctx, subs)
	unique := map[string]bool{}
	if err := cmp.Or(listErr, err); err != nil {
		unique["not all subscriptions were checked against their brokers: "+protocol.AsError(err).Message] = true
	}
	for _, e := range all {
		if e == nil {
			continue
		}
		for _, text := range e.Warnings {
			unique[text] = true
		}
		if e.Unsupported != "" {
			unique[e.Unsupported] = true
		}
	}
	warnings := slices.Sorted(maps.Keys(unique))
	for _, text := range warnings {
		m.log.Warn("broker does not support a requested queue feature", "warning", text)
	}
	if more := len(warnings) - maxUnsupportedWarnings; more > 0 {
		warnings = append(warnings[:maxUnsupportedWarnings], fmt.Sprintf("and %d more similar warnings (waybill worker subscriptions, waybill mesh diagnose)", more))
	}
	return warnings
}
