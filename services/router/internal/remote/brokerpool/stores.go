package brokerpool

import (
	"context"
	"slices"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Stores attaches a shard's stores to the brokers of a placement. It must be used on the shard's goroutine.
type Stores struct {
	*stores.Set

	// Placement is the one that the shard has applied. It can be older than the pool's.
	Placement *Placement
	// OpenStore creates the shard's store on b.
	OpenStore func(b *Broker) broker.RemoteStore
}

// Of returns the broker of an attachment that Stores.Attach has created.
func Of(r *stores.Remote) *Broker { return r.Remote.(*Broker) } //nolint:errcheck,forcetypeassert // only Attach creates attachments

// SetPlacement makes p decide the stores of queues and topics. Attach must follow.
func (ss *Stores) SetPlacement(p *Placement) { ss.Placement, ss.Routing = p, p.Routing }

// Attach opens a store on each broker of the placement that the shard is not attached to
// yet.
func (ss *Stores) Attach() {
	for _, b := range ss.Placement.Connected {
		name := ss.Placement.NameOf(b.ID)
		if r := ss.Active(b.ID); r != nil && Of(r) == b {
			r.AckTemplate = stores.NewAckTemplate(name)
			continue
		}
		store := ss.OpenStore(b)
		b.AttachedShards.Add(1)
		ss.Remotes = append(ss.Remotes, &stores.Remote{
			Remote: b, ID: b.ID, QueryError: b.QueryError,
			Store: store, AckTemplate: stores.NewAckTemplate(name), Caps: b.Capabilities(), IsShared: config.HasExternalConsumers(b.Adapter),
			CheckingEmpty: make(map[string]bool), PausedQueues: make(map[string]bool),
		})
	}
}

// Close closes all remote stores.
func (ss *Stores) Close() {
	for _, r := range ss.Remotes {
		r.Store.Close()
		Of(r).AttachedShards.Add(-1)
	}
	ss.Remotes = nil
}

// RemotesByID returns the shard's attachments to a broker. There are two while a reconfigured
// broker's old connection is being replaced.
func (ss *Stores) RemotesByID(id string) (all []*stores.Remote) {
	for _, r := range ss.Remotes {
		if r.ID == id {
			all = append(all, r)
		}
	}
	return all
}

// ByID returns the shard's store on a broker, or nil.
func (ss *Stores) ByID(id string) broker.Store {
	if r := ss.Active(id); r != nil {
		return r.Store
	}
	if id == builtin.Name {
		return ss.Builtin
	}
	return nil
}

// BrokerIDOf returns the id of a store's broker, or "" if the broker was detached.
func (ss *Stores) BrokerIDOf(s broker.Store) string {
	if r := ss.RemoteOfStore(s); r != nil {
		return r.ID
	}
	if s == ss.Builtin {
		return builtin.Name
	}
	return ""
}

// RemoteWithoutDLQ returns the broker of the queue or topic if it has no DLQ, and nil otherwise.
func (ss *Stores) RemoteWithoutDLQ(queue, topic string) *stores.Remote {
	if len(ss.Remotes) == 0 || queue == "" && topic == "" {
		return nil
	}
	id := ss.Routing.BrokerForTopic(topic)
	if queue != "" {
		id = ss.Routing.BrokerForQueue(queue)
	}
	if r := ss.Active(id); r != nil && !r.Caps.DeadLetters {
		return r
	}
	return nil
}

// MarkStarted keeps the entries that a handler has received from expiring under the shard's next owner.
func (ss *Stores) MarkStarted(hasStarted func(e *broker.Entry) bool) {
	for _, r := range ss.Remotes {
		for e := range r.Store.Entries() {
			if hasStarted(e) {
				r.Store.MarkStarted(e)
			}
		}
	}
}

// HasPendingPublishes reports whether a remote broker has yet to confirm a publish.
func (ss *Stores) HasPendingPublishes() bool {
	return slices.ContainsFunc(ss.Remotes, func(r *stores.Remote) bool { return r.PendingPublishes > 0 })
}

// LiveHistories returns the histories of the received remote entries with the given id.
func (ss *Stores) LiveHistories(id protocol.MessageID) (all []wire.History) {
	for _, r := range ss.Remotes {
		s := r.Store
		for e := range s.Entries() {
			if m := s.Message(e); e.ID == id && m != nil {
				all = append(all, shardhost.HistoryOf(&ledger.EntryHistory{Ledger: ss.ShardName, Key: e.Key, Message: m, Meta: s.Meta(e)}))
			}
		}
	}
	return all
}

// RemoteQueues returns snapshots of the shard's matching remote queues.
func (ss *Stores) RemoteQueues(match func(queue string) bool) (all []Queue) {
	for _, r := range ss.Remotes {
		for queue := range r.Store.Queues() {
			if match(queue) {
				all = append(all, snapshot(r, queue))
			}
		}
	}
	return all
}

// RemoteQueuesNamed is like RemoteQueues for one name, and visits no other queue.
func (ss *Stores) RemoteQueuesNamed(queue string) (all []Queue) {
	for _, r := range ss.Remotes {
		if r.Store.HasQueue(queue) {
			all = append(all, snapshot(r, queue))
		}
	}
	return all
}

// BrokersOf returns a snapshot of a queue for each remote broker that has it.
func (ss *Stores) BrokersOf(queue string) (all []Queue) {
	for _, r := range slices.Backward(ss.Remotes) { // a reconfigured broker has two connections for a while, of which the last is current
		if r.Store.HasQueue(queue) && !slices.ContainsFunc(all, func(other Queue) bool { return other.ID == r.ID }) {
			all = append(all, snapshot(r, queue))
		}
	}
	return all
}

func snapshot(r *stores.Remote, queue string) Queue {
	return Queue{
		Broker: Of(r), QueueName: queue, Delays: r.Store.Delays(queue), Live: int64(r.Store.LiveCount(queue)), InTransit: int64(r.Store.InTransit(queue)),
	}
}

// QueryDepth queries a queue's depth in the background and calls done on the shard's goroutine.
func (ss *Stores) QueryDepth(r *stores.Remote, name string, done func(driver.Depth, error)) {
	delays := r.Store.Delays(name)
	ss.Spawn(func() {
		ctx, cancel := context.WithTimeout(context.Background(), shardenv.QueryTimeout)
		defer cancel()
		depth, err := r.Depth(ctx, name, delays)
		ss.Post(func() { done(depth, err) })
	})
}
