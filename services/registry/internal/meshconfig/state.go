package meshconfig

import (
	"reflect"
	"slices"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// State is the configuration at one revision. It is immutable once it is stored.
type State struct {
	doc     *configDoc
	result  *config.Result
	brokers []wire.PlacedBroker // remote brokers
	queues  map[string]wire.QueueDefinition
	stages  wire.Declarations
	fenced  []string // sorted keys of the fenced declarations
}

func newState(doc *configDoc) *State {
	c := &State{doc: doc, result: config.Check(doc.set)}
	c.brokers = config.ResolveBrokers(c.Config(), doc.Brokers)
	c.resolveQueues()
	return c
}

// Config returns the effective configuration, including defaults.
func (c *State) Config() *wire.Config { return &c.result.Config }

// metadata returns the revision's metadata.
func (c *State) metadata() wire.ConfigRevision {
	return wire.ConfigRevision{Revision: c.doc.revision, At: c.doc.At, Actor: c.doc.By, Restores: c.doc.Restores}
}

// placement returns the mapping of queues to brokers.
func (c *State) placement() wire.Placement {
	p := config.PlacementOf(c.Config(), c.brokers)
	p.Revision = c.doc.PlacementRevision
	return p
}

// settings returns the subset of the configuration that is sent to routers.
func (c *State) settings() wire.Settings {
	settings := c.Config().Settings(c.doc.revision)
	settings.PlacementRevision = c.doc.PlacementRevision
	return settings
}

// BrokerKind returns the adapter name of the broker that stores a queue.
func (c *State) BrokerKind(queue string) string {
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

// Definition returns a named queue's effective options, or nil if the queue is neither defined nor declared.
func (c *State) Definition(queue string) *protocol.QueueOptions {
	if d, defined := c.queues[queue]; defined {
		return &d.QueueOptions
	}
	return nil
}

// HasRemoteBrokers reports whether any queue may be on a remote broker, which may lack features of
// the builtin broker.
func (c *State) HasRemoteBrokers() bool {
	return c.Config().Adapter.Name != config.AdapterBuiltin || len(c.Config().Brokers) > 0
}

// idsOf returns the ids of the brokers with the given names.
func (c *State) idsOf(names []string) (ids []string) {
	for _, b := range c.brokers {
		if slices.Contains(names, b.Name) {
			ids = append(ids, b.ID)
		}
	}
	return ids
}

// updatePlacement derives c's brokers from those of before. It drops each broker that is no longer
// configured and whose id is in left. It increments PlacementRevision if the mapping of queues to
// brokers changed.
func (c *State) updatePlacement(before *State, left []string) {
	c.brokers = slices.DeleteFunc(config.ResolveBrokers(c.Config(), before.brokers), func(b wire.PlacedBroker) bool {
		return b.Replaced && slices.Contains(left, b.ID)
	})
	c.doc.Brokers, c.doc.PlacementRevision = c.brokers, before.doc.PlacementRevision
	if changesPlacement(before, c) {
		c.doc.PlacementRevision++
	}
}

// changesPlacement reports whether an edit changes the mapping of queues to brokers.
func changesPlacement(before, after *State) bool {
	was, current := config.PlacementOf(before.Config(), before.brokers), config.PlacementOf(after.Config(), after.brokers)
	return !reflect.DeepEqual(was, current)
}

// mergeDuplicates handles pairs of entries that the routers found to be the same broker. If only
// the broker's address changed, the new entry takes over the id of the old entry. If both entries
// are configured, it returns an error, because they would consume each other's queues.
func (c *State) mergeDuplicates(before *State, duplicates []wire.DuplicateBroker) error {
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
			c.brokers = slices.DeleteFunc(c.brokers, func(p wire.PlacedBroker) bool { return p.ID == id })
			c.brokerByID(current.ID).ID = id
			c.doc.Brokers = c.brokers
		}
	}
	return nil
}

// brokerByID returns the broker with the given id, or nil if there is none.
func (c *State) brokerByID(id string) *wire.PlacedBroker {
	for i := range c.brokers {
		if c.brokers[i].ID == id {
			return &c.brokers[i]
		}
	}
	return nil
}
