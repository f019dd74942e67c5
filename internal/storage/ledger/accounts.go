package ledger

import (
	"maps"
	"strings"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
)

const (
	// largeAccountDivisor selects the accounts with at least 1/256 of the usage of all accounts.
	largeAccountDivisor = 256
	// freeDetailBytes is the part of an entry's queue name, history and error text that its owner is not charged for.
	freeDetailBytes = 256
)

// accounts holds the usage that each user has caused, by owner. An owner is the message.PublisherHash of a user, or 0
// for none. The log stores the owner of each object, so replay restores the accounts. dedupIndex counts the
// deduplication keys, because they expire without a commit.
type accounts map[uint32]wire.Usage

func (a accounts) add(owner uint32, change wire.Usage) {
	if owner == 0 || change == (wire.Usage{}) {
		return
	}
	if usage := a[owner].Add(change); usage != (wire.Usage{}) {
		a[owner] = usage
	} else {
		delete(a, owner)
	}
}

// addEntry charges the full size of a message even if it shares its body, because a retry or a dead letter stores a copy.
func (a accounts) addEntry(e *Entry) {
	a.claimQueue(e.Queue, e.publisher)
	a.add(e.publisher, e.usage(1))
}

func (a accounts) removeEntry(e *Entry) { a.add(e.publisher, e.usage(-1)) }

// claimQueue sets the owner of a queue that has none.
func (a accounts) claimQueue(q *Queue, owner uint32) {
	if q.owner == 0 {
		a.assignQueue(q, owner)
	}
}

// assignQueue replaces the owner of a queue, unless owner is 0.
func (a accounts) assignQueue(q *Queue, owner uint32) {
	if owner != 0 {
		a.removeQueue(q)
		q.owner = owner
		a.add(owner, wire.Usage{Memory: MemoryPerQueue})
	}
}

func (a accounts) removeQueue(q *Queue) { a.add(q.owner, wire.Usage{Memory: -MemoryPerQueue}) }

// chargeDetails adds (sign 1) or removes (sign -1) the detailSize of e.
func (s *state) chargeDetails(e *Entry, sign int64) {
	s.details += sign * int64(e.detailSize)
	if e.detailSize > freeDetailBytes {
		s.accounts.add(e.publisher, wire.Usage{Storage: sign * int64(e.detailSize-freeDetailBytes)})
	}
}

// chargeMetadata adds (sign 1) or removes (sign -1) the size of an entry, unless its value is nil.
func (s *state) chargeMetadata(key string, value []byte, owner uint32, sign int64) {
	if value == nil {
		return
	}
	size := sign * int64(len(key)+len(value))
	s.weight += size
	s.metadataBytes += size
	s.accounts.add(owner, wire.Usage{Memory: size + sign*MemoryPerMetadata, Storage: size})
}

// chargeTrace adds (sign 1) or removes (sign -1) the span references of e.
func (s *state) chargeTrace(e *Entry, spans string, sign int64) {
	size := sign * (weightTraced + int64(len(spans)))
	s.weight += size
	s.accounts.add(e.publisher, wire.Usage{Memory: sign * memoryPerTrace, Storage: size})
}

// ownerOfExecution returns the owner of an execution's committed record, or 0.
func (s *state) ownerOfExecution(id string) uint32 {
	_, owner := s.metadata.get(wire.ExecutionKeyPrefix + id)
	return owner
}

// ownerOfKey returns the owner of the execution whose queue a metadata key names, or 0.
func (s *state) ownerOfKey(key string) uint32 {
	if i := strings.Index(key, scope.QueuePrefix); i >= 0 {
		return s.ownerOfExecution(scope.ExecutionOf(key[i:]))
	}
	return 0
}

// Account returns the message.PublisherHash of the user who is charged for q. It returns 0 if q is nil.
func (q *Queue) Account() uint32 {
	if q == nil {
		return 0
	}
	return q.owner
}

// Publisher returns the message.PublisherHash of the user who is charged for e.
func (e *Entry) Publisher() uint32 { return e.publisher }

// ownerOverride returns the Meta.Owner with which the message e was stored.
func (e *Entry) ownerOverride() uint32 {
	if e.flags.has(flagOwnerOverride) {
		return e.publisher
	}
	return 0
}

// SetPublisher sets the Publisher of an entry that belongs to no ledger, such as one of a remote broker.
func (e *Entry) SetPublisher(owner uint32) { e.publisher = owner }

// AccountUsage is like Usage for the user with the given message.PublisherHash.
func (l *Ledger) AccountUsage(owner uint32, now int64) wire.Usage {
	keys := int64(l.dedup.keysOf(owner, now+l.clock.lead))
	return l.accounts[owner].Add(wire.Usage{Memory: keys * memoryPerDedupID, Storage: keys * dedupEntryBytes})
}

// LargestAccounts returns the AccountUsage of each user that has at least 1/256 of the memory or storage of all users.
func (l *Ledger) LargestAccounts(now int64) map[uint32]wire.Usage {
	all := maps.Clone(l.accounts)
	for owner := range l.dedup.byOwner {
		all[owner] = l.AccountUsage(owner, now)
	}
	var total wire.Usage
	for _, usage := range all {
		total = total.Add(usage)
	}
	maps.DeleteFunc(all, func(_ uint32, usage wire.Usage) bool {
		return usage.Memory*largeAccountDivisor <= total.Memory && usage.Storage*largeAccountDivisor <= total.Storage
	})
	return all
}
