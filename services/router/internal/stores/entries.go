package stores

import (
	"cmp"
	"iter"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
)

// IsRemote reports whether e is stored on a remote broker.
func IsRemote(e *broker.Entry) bool { return e.Key&broker.RemoteKey != 0 }

// Entry returns the entry (the shard's record of an unsettled message) with key k, or nil.
func (ss *Set) Entry(k ledger.Key) *broker.Entry {
	if k&broker.RemoteKey == 0 {
		return ss.Ledger.Entry(k)
	}
	for _, r := range ss.Remotes {
		if e := r.Store.Entry(k); e != nil {
			return e
		}
	}
	if current, ok := ss.aliases[k]; ok {
		return ss.Ledger.Entry(current)
	}
	return nil
}

// Find returns the live entries of a message in a queue. It scans only the entries that were received from remote
// brokers, which their prefetch windows limit.
func (ss *Set) Find(name string, id protocol.MessageID) []*broker.Entry {
	remote := slices.DeleteFunc(ss.RemoteEntriesOf(name), func(e *broker.Entry) bool { return e.ID != id })
	return append(ss.Ledger.Find(name, id), remote...)
}

// AddAlias makes Entry return the ledger entry e for the key that its message had on a remote broker,
// until RemoveAlias is called.
func (ss *Set) AddAlias(remoteKey ledger.Key, e *broker.Entry) {
	if ss.aliases == nil {
		ss.aliases = make(map[ledger.Key]ledger.Key)
	}
	ss.aliases[remoteKey] = e.Key
}

// RemoveAlias reverses AddAlias.
func (ss *Set) RemoveAlias(remoteKey ledger.Key) { delete(ss.aliases, remoteKey) }

// RemoteEntriesOf returns the live entries of a queue that the shard has received from remote brokers. The queue's
// prefetch window limits their number.
func (ss *Set) RemoteEntriesOf(name string) (all []*broker.Entry) {
	for _, r := range ss.Remotes {
		all = append(all, r.Store.EntriesOf(name)...)
	}
	return all
}

// EntriesOf iterates over the live entries of a queue in all stores.
func (ss *Set) EntriesOf(name string) iter.Seq[*broker.Entry] {
	return func(yield func(*broker.Entry) bool) {
		for e := range ss.Ledger.EntriesOf(name, 0) {
			if !yield(e) {
				return
			}
		}
		slices.Values(ss.RemoteEntriesOf(name))(yield)
	}
}

// Scan iterates over the live entries of all queues in all stores. The shard may run between two steps.
func (ss *Set) Scan() iter.Seq[*broker.Entry] {
	return func(yield func(*broker.Entry) bool) {
		sources := make([]iter.Seq[*broker.Entry], 0, len(ss.Remotes)+1)
		for _, r := range ss.Remotes {
			sources = append(sources, r.Store.Entries())
		}
		for _, source := range append(sources, ss.Ledger.Scan()) { // the ledger is last, because it can take over remote entries
			for e := range source {
				if !yield(e) {
					return
				}
			}
		}
	}
}

// Read calls done on the shard's goroutine with e's message and its complete delivery state, which it may have to read
// from the log. m is nil if e was removed or is unreadable.
func (ss *Set) Read(e *broker.Entry, done func(m *broker.Message, meta *broker.Meta)) {
	if !IsRemote(e) {
		ss.Reader.LoadOne(ss.Ledger, e, done)
		return
	}
	store := ss.Of(e)
	done(store.Message(e), new(store.Meta(e)))
}

// FunctionOf returns the ID of the function that a job calls, or "" for any other entry. It does not read the log.
func (ss *Set) FunctionOf(e *broker.Entry) string {
	if name := e.Function(); name != "" {
		return name
	}
	if m := ss.Of(e).Message(e); m != nil {
		return m.Function()
	}
	return ""
}

// Membership returns the relation of e's message to the joins of its execution.
func (ss *Set) Membership(e *broker.Entry) message.Membership { return ss.Of(e).Membership(e) }

// IsOnRemote reports whether a remote broker may hold messages of the queue.
func (ss *Set) IsOnRemote(name string) bool {
	return slices.ContainsFunc(ss.Remotes, func(r *Remote) bool { return r.Store.HasQueue(name) })
}

// SetDemand sets a queue's demand on the remote brokers that have it.
func (ss *Set) SetDemand(name string, d broker.Demand) {
	for _, r := range ss.Remotes {
		if r.Store.HasQueue(name) {
			r.Store.Demand(name, d)
		}
	}
}

// Unbind removes a queue's binding to a topic from all remote brokers.
func (ss *Set) Unbind(name, topic string) {
	for _, r := range ss.Remotes {
		r.Store.Unbind(name, topic)
	}
}

// RequeueTimeout returns the longest driver.Info.RequeueTimeout of the remote brokers that have the queue.
func (ss *Set) RequeueTimeout(name string) (longest time.Duration) {
	for _, r := range ss.Remotes {
		if r.Store.HasQueue(name) {
			longest = max(longest, r.Info().RequeueTimeout)
		}
	}
	return longest
}

// LiveCount returns the number of unsettled messages of a queue that the shard has received from
// remote brokers.
func (ss *Set) LiveCount(name string) (n int) {
	for _, r := range ss.Remotes {
		n += r.Store.LiveCount(name)
	}
	return n
}

// ReadySince returns when e became deliverable, in Unix nanoseconds: when it was published, became due
// or was redriven. m is e's message, or nil if the body is not in memory.
func (ss *Set) ReadySince(e *broker.Entry, m *broker.Message) int64 {
	if m == nil { // the id of a published message holds its publish time in milliseconds
		return max(e.Due, cmp.Or(ss.Of(e).ReturnedAt(e), time.Unix(e.ID.Time().UnixTime()).UnixNano()))
	}
	return max(e.Due, m.PublishedAt, ss.Of(e).ReturnedAt(e))
}

// detachedStore is a no-op store for an entry that has been returned to its broker.
type detachedStore struct{}

func (detachedStore) Publish(broker.Publish) error { return publish.ErrShardMoving }

func (detachedStore) IsDuplicate(broker.Publish) bool { return false }

func (detachedStore) Demand(string, broker.Demand) {}

func (detachedStore) Message(*broker.Entry) *broker.Message { return nil }

func (detachedStore) Expiry(*broker.Entry) int64 { return 0 }

func (detachedStore) TraceState(*broker.Entry) (spans string, lastFailure int64) { return "", 0 }

func (detachedStore) ReturnedAt(*broker.Entry) int64 { return 0 }

func (detachedStore) Load([]*broker.Entry) {}

func (detachedStore) Meta(e *broker.Entry) broker.Meta { return broker.Meta{Queue: e.Queue.Name} }

func (detachedStore) Settle(*broker.Entry, broker.Counter) {}

func (detachedStore) SettleSync(*broker.Entry, broker.Counter) {}

func (detachedStore) Return(*broker.Entry, broker.Meta) bool { return false }

func (detachedStore) Retry(*broker.Entry, broker.Meta) bool { return false }

func (detachedStore) DeadLetter(*broker.Entry, broker.Meta) bool { return false }

func (detachedStore) Membership(*broker.Entry) message.Membership { return message.Membership{} }

func (detachedStore) IsSuperseded(*broker.Entry) bool { return false }

func (detachedStore) CheckSupport(broker.Publish) error { return nil }

func (detachedStore) CopyID(*broker.Entry) (driver.CopyID, bool) { return driver.CopyID{}, false }

func (detachedStore) IsBatched(*broker.Entry) bool { return false }

func (detachedStore) SettlesWithCommit(*broker.Entry) bool { return false }

func (detachedStore) KeepsHistory() bool { return false }
