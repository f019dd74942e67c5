// Package stores finds the store, builtin or remote, that holds each of a shard's queues and
// entries.
package stores

import (
	"iter"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
)

// Ledger is the part of ledger.Ledger that this package uses.
type Ledger interface {
	EntriesOf(queue string, after ledger.Key) iter.Seq[*ledger.Entry]
	Entry(k ledger.Key) *ledger.Entry
	Find(queue string, id protocol.MessageID) []*ledger.Entry
	shardhost.Loader
	Scan() iter.Seq[*ledger.Entry]
}

// Set holds a shard's builtin store and its stores on remote brokers.
type Set struct {
	shardenv.Loop

	ShardName string
	Ledger    Ledger
	Reader    *shardhost.Reader

	Builtin broker.Store
	Remotes []*Remote
	// Routing assigns queues and topics to brokers.
	Routing *config.Routing

	lastRemoteKey ledger.Key                // the last key that NextKey allocated
	aliases       map[ledger.Key]ledger.Key // ledger keys by former remote key; see AddAlias
}

// Open sets the builtin store. epoch is that of the shard's ledger.
func (ss *Set) Open(store broker.Store, epoch uint64) {
	ss.Builtin = store
	ss.lastRemoteKey = broker.RemoteKey | ledger.Key(epoch&(1<<(63-keyEpochShift)-1))<<keyEpochShift
}

// Active returns the attachment to a broker, or nil if there is none or it is being detached.
func (ss *Set) Active(id string) *Remote {
	for _, r := range ss.Remotes {
		if r.ID == id && !r.Detaching {
			return r
		}
	}
	return nil
}

// ForQueue returns the store that the placement assigns to a queue.
func (ss *Set) ForQueue(name string, kind scope.Kind) broker.Store {
	if len(ss.Remotes) == 0 {
		return ss.Builtin
	}
	r := ss.Active(ss.Routing.BrokerForQueue(name))
	if r == nil || RequiresBuiltin(kind, &r.Caps) {
		return ss.Builtin
	}
	return r.Store
}

// RequiresBuiltin reports whether a queue of the given kind uses the builtin broker, although it is routed to a remote broker
// with the capabilities c. A listener's queue is not durable, so only a broker that stores nothing serves it.
func RequiresBuiltin(kind scope.Kind, c *driver.Capabilities) bool {
	return kind == scope.KindListener && !c.TopicsOnly
}

// Of returns the store that holds e.
func (ss *Set) Of(e *broker.Entry) broker.Store {
	if !IsRemote(e) {
		return ss.Builtin
	}
	if r := ss.RemoteOf(e); r != nil {
		return r.Store
	}
	return detachedStore{}
}

// Capabilities returns the features of a store's broker, or those of the builtin broker if it was detached. The caller
// must not modify them.
func (ss *Set) Capabilities(s broker.Store) *driver.Capabilities {
	if r := ss.RemoteOfStore(s); r != nil {
		return &r.Caps
	}
	return &builtin.Capabilities
}

// Defaults returns the default options of a store's broker, or those of the builtin broker if it was detached.
func (ss *Set) Defaults(s broker.Store) driver.Defaults {
	if r := ss.RemoteOfStore(s); r != nil {
		return r.Info().Defaults
	}
	return builtin.Defaults
}

// RemoteOfStore returns the remote broker that s belongs to, or nil for builtin.
func (ss *Set) RemoteOfStore(s broker.Store) *Remote {
	for _, r := range ss.Remotes {
		if r.Store == s {
			return r
		}
	}
	return nil
}

// RemoteOf returns the remote broker that holds e, or nil.
func (ss *Set) RemoteOf(e *broker.Entry) *Remote {
	if !IsRemote(e) {
		return nil
	}
	for _, r := range ss.Remotes {
		if r.Store.Entry(e.Key) == e {
			return r
		}
	}
	return nil
}

// TopicRemote returns the remote broker that the placement assigns to a topic, or nil.
func (ss *Set) TopicRemote(topic string) *Remote {
	if len(ss.Remotes) == 0 {
		return nil
	}
	return ss.Active(ss.Routing.BrokerForTopic(topic))
}

// DedupStore returns the store that has already accepted p's deduplication id, so that it can
// report the duplicate. If there is none, it returns to.
func (ss *Set) DedupStore(p broker.Publish, to broker.Store) broker.Store {
	if !p.IsDeduplicated() || len(ss.Remotes) == 0 || to.IsDuplicate(p) {
		return to
	}
	if ss.Builtin.IsDuplicate(p) {
		return ss.Builtin
	}
	for _, r := range ss.Remotes {
		if r.Store.IsDuplicate(p) {
			return r.Store
		}
	}
	return to
}

// keyEpochShift is the bit position of the shard's epoch in a remote entry's key. Including the
// epoch makes keys unique across owners.
const keyEpochShift = 40

// NextKey allocates the key for an entry received from a remote broker.
func (ss *Set) NextKey() ledger.Key {
	ss.lastRemoteKey++
	return ss.lastRemoteKey
}

// LastKey returns the last key that NextKey allocated.
func (ss *Set) LastKey() ledger.Key { return ss.lastRemoteKey }

// IsFromPreviousOwner reports whether another owner of the shard allocated k for a remote entry.
func (ss *Set) IsFromPreviousOwner(k ledger.Key) bool {
	return k&broker.RemoteKey != 0 && k>>keyEpochShift != ss.lastRemoteKey>>keyEpochShift
}
