package registry

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// editTimeout limits an edit. It is close to the request timeout of clients.
	editTimeout       = 28 * time.Second
	prepareTimeout    = 8 * time.Second // wait for the first router's reply
	prepareStall      = time.Second     // wait for each further reply
	countTimeout      = 30 * time.Second
	countStall        = 5 * time.Second
	minRetireInterval = time.Second
	maxRetireInterval = 10 * time.Second // between checks of a broker that is not empty
)

// placement returns the mapping of queues to brokers.
func (c *configState) placement() protocol.Placement {
	p := config.PlacementOf(c.config(), c.brokers)
	p.Revision = c.doc.PlacementRevision
	return p
}

// settings returns the subset of the configuration that is sent to routers.
func (c *configState) settings() protocol.Settings {
	settings := c.config().Settings(c.doc.revision)
	settings.PlacementRevision = c.doc.PlacementRevision
	return settings
}

// kindOf returns the adapter name of the broker that stores a queue.
func (c *configState) kindOf(queue string) string {
	p := c.placement()
	routing, err := config.NewRouting(&p)
	if err != nil {
		return protocol.BrokerBuiltin
	}
	id := routing.BrokerForQueue(queue)
	for _, b := range p.Brokers {
		if b.ID == id {
			return b.Adapter.Name
		}
	}
	return protocol.BrokerBuiltin
}

// idsOf returns the ids of the brokers with the given names.
func (c *configState) idsOf(names []string) (ids []string) {
	for _, b := range c.brokers {
		if slices.Contains(names, b.Name) {
			ids = append(ids, b.ID)
		}
	}
	return ids
}

// updatePlacement derives c's brokers from those of before, dropping the replaced brokers whose ids
// are in left. It increments the placement revision if the placement changed.
func (c *configState) updatePlacement(before *configState, left []string) {
	c.brokers = slices.DeleteFunc(config.ResolveBrokers(c.config(), before.brokers), func(b protocol.PlacedBroker) bool {
		return b.Replaced && slices.Contains(left, b.ID)
	})
	c.doc.Brokers, c.doc.PlacementRevision = c.brokers, before.doc.PlacementRevision
	if changesPlacement(before, c) {
		c.doc.PlacementRevision++
	}
}

// changesPlacement reports whether an edit changes the mapping of queues to brokers.
func changesPlacement(before, after *configState) bool {
	was, current := config.PlacementOf(before.config(), before.brokers), config.PlacementOf(after.config(), after.brokers)
	return !reflect.DeepEqual(was, current)
}

// checkBrokers verifies that retired brokers are empty and that every router can connect to the
// brokers of the new placement.
func (s *Service) checkBrokers(ctx context.Context, before, after *configState, abandon []string) error {
	if err := s.checkRetired(ctx, before, after, abandon); err != nil {
		return err
	}
	if !changesPlacement(before, after) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, prepareTimeout)
	defer cancel()
	duplicates, err := s.prepareRouters(ctx, after)
	if err != nil || len(duplicates) == 0 {
		return err
	}
	if err := after.mergeDuplicates(before, duplicates); err != nil {
		return err
	}
	_, err = s.prepareRouters(ctx, after)
	return err
}

// prepareRouters makes every router connect to the brokers of a configuration. It returns the pairs
// of entries that refer to the same broker.
func (s *Service) prepareRouters(ctx context.Context, after *configState) (duplicates []protocol.DuplicateBroker, err error) {
	routers, err := mesh.Gather[protocol.Ready](ctx, s.nc, protocol.SubjectReady, protocol.Empty{}, 0)
	if err != nil {
		return nil, err
	}
	routers = slices.DeleteFunc(routers, func(r protocol.Ready) bool { return r.Service != "router" })
	prepared, err := mesh.GatherUntil(ctx, s.nc, protocol.SubjectPrepare, after.placement(), prepareStall,
		func(all []protocol.PrepareReply) bool { return len(all) >= len(routers) })
	if err != nil {
		e := protocol.AsError(err)
		return nil, protocol.Errorf(e.Code, "a router cannot use the new broker configuration, so nothing was changed: %s", e.Message)
	}
	for _, r := range routers {
		i := slices.IndexFunc(prepared, func(p protocol.PrepareReply) bool { return p.Instance == r.Instance })
		if i < 0 {
			return nil, protocol.Errorf(protocol.CodeUnavailable, "router %s did not confirm the new broker configuration, so nothing was changed: it may be starting; try again", r.Instance)
		}
		duplicates = append(duplicates, prepared[i].Duplicates...)
	}
	return duplicates, nil
}

// mergeDuplicates gives a broker whose address changed its previous id. It rejects two configured
// entries for the same broker, because they would consume each other's queues.
func (c *configState) mergeDuplicates(before *configState, duplicates []protocol.DuplicateBroker) error {
	for _, pair := range duplicates {
		a, b := c.brokerByID(pair.ID), c.brokerByID(pair.Other)
		if a == nil || b == nil || a.Replaced && b.Replaced {
			continue // already merged, or both are being retired
		}
		if !a.Replaced && !b.Replaced {
			return config.DuplicateBrokerError(a, b)
		}
		current, was := a, b
		if a.Replaced {
			current, was = b, a
		}
		if !config.SameQueueNames(current.Adapter, was.Adapter) {
			return protocol.Errorf(protocol.CodeConflict,
				"cannot change the queue prefix of %s (%s): it is the same broker as %s, whose queues keep their prefix; keep the prefix, or migrate the messages and retire the broker first", current.Name, current.Address, was.Address)
		}
		if before.brokerByID(current.ID) == nil {
			id := was.ID
			c.brokers = slices.DeleteFunc(c.brokers, func(p protocol.PlacedBroker) bool { return p.ID == id })
			c.brokerByID(current.ID).ID = id
			c.doc.Brokers = c.brokers
		}
	}
	return nil
}

// brokerByID returns the broker with the given id, or nil if there is none.
func (c *configState) brokerByID(id string) *protocol.PlacedBroker {
	for i := range c.brokers {
		if c.brokers[i].ID == id {
			return &c.brokers[i]
		}
	}
	return nil
}

// checkRetired rejects the removal of a broker unless it is draining and empty, or is listed in
// abandon.
func (s *Service) checkRetired(ctx context.Context, before, after *configState, abandon []string) error {
	for _, name := range abandon {
		if !slices.ContainsFunc(before.brokers, func(b protocol.PlacedBroker) bool { return b.Name == name }) {
			return protocol.Errorf(protocol.CodeNotFound, "broker %.64q not found (see waybill broker ls)", name)
		}
	}
	for _, b := range before.brokers {
		kept := slices.ContainsFunc(after.brokers, func(a protocol.PlacedBroker) bool { return a.ID == b.ID })
		if kept || slices.Contains(abandon, b.Name) {
			continue
		}
		if b.State != protocol.BrokerDraining {
			return protocol.Errorf(protocol.CodeConflict, "broker %s is %s: set it to draining, and retire it when it is empty", b.Name, b.State)
		}
		if left, err := s.retirementBlocker(ctx, b.ID, before.doc.PlacementRevision); left != "" || err != nil {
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
func (s *Service) retirementBlocker(ctx context.Context, id string, placed uint64) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, countTimeout)
	defer cancel()
	pages, err := mesh.GatherUntil(ctx, s.nc, protocol.SubjectBrokers, protocol.BrokersRequest{Count: true, ID: id}, countStall, protocol.AllShards)
	if err != nil {
		return "", err
	}
	var sum protocol.BrokerInfo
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
		return fmt.Sprintf("%d messages are missing from its queues (restore them, or run `waybill reconcile --accept-loss`)", sum.Missing), nil
	case sum.UnreconciledQueues > 0:
		return fmt.Sprintf("the counters of %d queues do not confirm yet that it is empty (see `waybill reconcile`)", sum.UnreconciledQueues), nil
	case sum.PendingOps > 0:
		return "its queues are still being unbound from their topics, which takes a few seconds", nil
	case !protocol.AllShards(pages):
		return "some shards currently have no owner", nil
	}
	return "", nil
}

// retireReplaced retires each broker that is no longer configured once two consecutive checks find
// it empty.
func (s *Service) retireReplaced(ctx context.Context) {
	wait := minRetireInterval
	empty := map[string]bool{}
	for mesh.Sleep(ctx, wait) {
		wait = min(2*wait, maxRetireInterval)
		now := s.configuration.state()
		for _, b := range now.brokers {
			if !b.Replaced {
				continue
			}
			left, err := s.retirementBlocker(ctx, b.ID, now.doc.PlacementRevision)
			was := empty[b.ID]
			empty[b.ID] = err == nil && left == ""
			if !empty[b.ID] {
				continue
			}
			wait = minRetireInterval
			if was {
				s.retire(ctx, b)
			}
		}
		if !slices.ContainsFunc(now.brokers, func(b protocol.PlacedBroker) bool { return b.Replaced }) {
			wait = minRetireInterval
		}
	}
}

func (s *Service) retire(ctx context.Context, b protocol.PlacedBroker) {
	_, err := s.editConfig(ctx, configEdit{by: "waybill", retire: []string{b.ID}, change: func(now *configState) (config.Document, error) { return now.doc.set, nil }})
	if err != nil {
		s.log.Warn("failed to retire empty broker", "broker", b.Name, "error", err)
		return
	}
	s.log.Info("retired empty broker that is no longer configured", "broker", b.Name, "address", b.Address)
}

// brokerWarnings returns a warning for each broker that the edit starts to drain implicitly.
func brokerWarnings(edit *editResult) (warnings []string) {
	for _, b := range edit.after.brokers {
		was := slices.ContainsFunc(edit.before.brokers, func(p protocol.PlacedBroker) bool { return p.ID == b.ID && p.Replaced })
		if b.Replaced && !was {
			warnings = append(warnings, fmt.Sprintf("the broker at %s no longer receives new messages; it is draining as %s and will be retired when it is empty (waybill broker ls)", b.Address, b.Name))
		}
	}
	return warnings
}
