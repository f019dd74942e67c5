//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"math"
	"math/bits"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// The sizes of the hash table in which a RabbitMQ node stores the names of its quorum queues. After a crash, the node can
// forget all queues of a bucket that has more than maxBucketBytes. See docs/design/broker-behavior.md#queues-with-similar-names.
const (
	minBuckets     = 256
	maxBucketBytes = 8<<10 - 8
	nameOverhead   = 33 // bytes per queue in addition to its name
)

// reservationTTL is how long a name that was admitted counts without being declared.
const reservationTTL = time.Minute

// nameTable models RabbitMQ's table of names for the queues that this router has declared and not deleted. It omits those of
// executions, whose messages the mesh can write again. It is safe for concurrent use.
type nameTable struct {
	prefix string // see raftPrefix

	mu    sync.Mutex
	names map[string]nameEntry
}

type nameEntry struct {
	hash    uint32
	expires time.Time // zero for a queue that exists
}

// raftPrefix returns the text that RabbitMQ puts before the names of a virtual host's queues in its table.
func raftPrefix(vhost string) string {
	if vhost == "/" {
		return "%2F_"
	}
	return vhost + "_"
}

// atomHash returns Erlang's hash of an atom, which is the PJW hash of its text. The last bits, which select the bucket,
// depend on only about every sixth character.
func atomHash(text string) (h uint32) {
	for _, c := range []byte(text) {
		h = h<<4 + uint32(c)
		high := h & 0xf0000000
		h ^= high>>24 | high
	}
	return h
}

// reserve reports whether the queue is known or its bucket has room for it. The queue then counts for reservationTTL.
func (t *nameTable) reserve(queue string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	if e, isKnown := t.names[queue]; isKnown && !e.isExpired(now) || len(t.prefix+queue) > math.MaxUint8 { // RabbitMQ replaces a longer name
		return true
	}
	// The table has at least as many buckets as names.
	mask := uint32(1)<<(bits.Len(uint(max(len(t.names), minBuckets)))-1) - 1
	hash, size := atomHash(t.prefix+queue), t.sizeOf(queue)
	for other, e := range t.names {
		if e.isExpired(now) {
			delete(t.names, other)
		} else if e.hash&mask == hash&mask {
			size += t.sizeOf(other)
		}
	}
	if size > maxBucketBytes {
		return false
	}
	t.names[queue] = nameEntry{hash, now.Add(reservationTTL)}
	return true
}

func (e nameEntry) isExpired(now time.Time) bool { return !e.expires.IsZero() && now.After(e.expires) }

func (t *nameTable) sizeOf(queue string) int { return len(t.prefix) + len(queue) + nameOverhead }

// add records a queue that exists.
func (t *nameTable) add(queue string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.names[queue] = nameEntry{hash: atomHash(t.prefix + queue)}
}

func (t *nameTable) remove(queue string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.names, queue)
}

// guardsNames reports whether the queues of n are in the nameTable.
func (t *topology) guardsNames(n names) bool {
	return !t.layout.o.AllowSimilarNames && scope.ExecutionOf(n.ledger) == ""
}

// checkNames returns CONFLICT if the creation of one of the given queues, which belong to n, would let a crash of RabbitMQ
// lose other queues.
func (t *topology) checkNames(ctx context.Context, n names, queues ...string) error {
	for _, name := range queues {
		if !t.guardsNames(n) || t.nameTable.reserve(name) {
			continue
		}
		_, exists, err := t.prober.passive(ctx, name)
		if err != nil {
			return err
		}
		if !exists {
			return t.Errorf(protocol.CodeConflict, "did not create queue %s, because it has too many queues whose names differ only in a counter, and a crash of a single RabbitMQ node can lose them all; "+
				"put a hash or a random id in the name, or set the broker's key allow_similar_names if the queues are replicated in a cluster", name)
		}
	}
	return nil
}
