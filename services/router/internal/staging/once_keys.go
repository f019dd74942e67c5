package staging

import (
	"crypto/sha256"
	"maps"
	"slices"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// onceKeyOverhead is the most that a key takes in a commit, apart from the name of its queue.
const onceKeyOverhead = 80

var errOnceKeyDeleted = protocol.Errorf(protocol.CodeExecutionClosed, "the execution has ended and accepts no messages: use another execution id")

// OnceKeys holds the staged and committed once keys of a shard's executions. It must be used on the shard's goroutine.
//
// A key is a ledger record that is committed with the first message that has it, and deleted with its execution. Only a
// 128-bit hash of the key and its queue is stored.
type OnceKeys struct {
	Ledger *ledger.Ledger
	Reader *shardhost.Reader

	// records maps the hashes of each queue to their records, or to 0 until those are committed. A queue has its own map,
	// because a map does not shrink.
	records map[string]map[protocol.MessageID]ledger.Key
	// holders has the queues that were passed to LoadHolders.
	holders map[string]*holderSet
}

// holderSet holds the IDs of the messages that were stored with the once keys of one queue.
type holderSet struct {
	ids        map[protocol.MessageID]bool
	isComplete bool
	hasGaps    bool // a key was unreadable
}

// onceKeyHash returns the id of a key's record. It is stored, so it must not change.
func onceKeyHash(queueName, key string) protocol.MessageID {
	sum := sha256.Sum256([]byte(queueName + "\x00" + key))
	return protocol.MessageID(sum[:16])
}

// OnceKeySize returns the bytes that a key of the queue adds to a commit.
func OnceKeySize(queueName string) int { return onceKeyOverhead + len(queueName) }

// Open indexes the keys that the ledger holds.
func (x *OnceKeys) Open() {
	x.records, x.holders = make(map[string]map[protocol.MessageID]ledger.Key), make(map[string]*holderSet)
	for e := range x.Ledger.Records() {
		if e.RecordKind() == ledger.RecordOnce {
			x.set(e.Queue.Name, e.ID, e.Key)
		}
	}
}

func (x *OnceKeys) set(queueName string, id protocol.MessageID, record ledger.Key) {
	if x.records[queueName] == nil {
		x.records[queueName] = make(map[protocol.MessageID]ledger.Key)
	}
	x.records[queueName][id] = record
}

// Committed must be called for each commit of a record or of its deletion.
func (x *OnceKeys) Committed(c *ledger.Commit) {
	switch e := c.Entries[0]; {
	case e.RecordKind() != ledger.RecordOnce:
	case c.Kind == ledger.KindAccept:
		x.set(e.Queue.Name, e.ID, e.Key)
	case c.Kind == ledger.KindSettle: // keys are deleted only after their execution has ended
		delete(x.records, e.Queue.Name)
		x.Forget(e.Queue.Name)
	}
}

// Has reports whether a queue has had a message with the key.
func (x *OnceKeys) Has(queueName, key string) bool {
	_, ok := x.records[queueName][onceKeyHash(queueName, key)]
	return ok
}

// Add calls store, which stages size bytes for m. If that succeeds, it stages m's new key in the same commit. Check must
// have succeeded.
func (x *OnceKeys) Add(queueName, key string, m *message.Message, size int, store func() error) (err error) {
	holder := m.ID // a slice of m would keep its body in memory
	content := &message.Message{ID: onceKeyHash(queueName, key), Body: holder[:]}
	record := ledger.Record{Kind: ledger.RecordOnce, Queue: queueName, Owner: m.Account()}
	x.Ledger.Atomically(size+OnceKeySize(queueName), func() {
		if err = store(); err == nil {
			err = x.Ledger.StoreRecord(record, content)
		}
	})
	if err != nil {
		return err
	}
	x.set(queueName, content.ID, 0)
	if set := x.holders[queueName]; set != nil {
		set.ids[holder] = true
	}
	return nil
}

// LoadHolder reads the id of the message that was stored with a committed key, and passes it to done.
func (x *OnceKeys) LoadHolder(queueName, key string, done func(protocol.MessageID, error)) {
	var holder protocol.MessageID
	record, ok := x.records[queueName][onceKeyHash(queueName, key)]
	if !ok {
		done(holder, errOnceKeyDeleted)
		return
	}
	x.Reader.Load(x.Ledger, []*ledger.Entry{x.Ledger.Record(record)}, func(_ int, _ *ledger.Entry, m *message.Message, _ message.Meta, err error) {
		if m != nil {
			copy(holder[:], m.Body)
		} else if err == nil {
			err = errOnceKeyDeleted
		}
		done(holder, err)
	}, func() {})
}

// LoadHolders reads which messages of a queue have once keys, unless that is known, and then calls done.
func (x *OnceKeys) LoadHolders(queueName string, done func()) {
	if x.KnowsHolders(queueName) {
		done()
		return
	}
	set := &holderSet{ids: make(map[protocol.MessageID]bool)}
	x.holders[queueName] = set
	err := stores.AfterCommit(x.Ledger, func() { // Add has entered the keys that are still uncommitted then
		x.readHolders(set, slices.Collect(maps.Values(x.records[queueName])), done)
	})
	if err != nil {
		done() // the shard is closing
	}
}

func (x *OnceKeys) readHolders(set *holderSet, unread []ledger.Key, done func()) {
	if set.isComplete = len(unread) == 0; set.isComplete {
		done()
		return
	}
	var batch []*ledger.Entry
	n := min(len(unread), revisionBatchEntries)
	for _, key := range unread[:n] {
		if record := x.Ledger.Record(key); record != nil {
			batch = append(batch, record)
		}
	}
	x.Reader.Load(x.Ledger, batch, func(_ int, _ *ledger.Entry, m *message.Message, _ message.Meta, err error) {
		if m != nil {
			set.ids[protocol.MessageID(m.Body)] = true
		}
		set.hasGaps = set.hasGaps || err != nil
	}, func() { x.readHolders(set, unread[n:], done) })
}

// KnowsHolders reports whether LoadHolders has finished for a queue.
func (x *OnceKeys) KnowsHolders(queueName string) bool {
	set := x.holders[queueName]
	return set != nil && set.isComplete
}

// MayHold reports whether the message id may have been stored with a once key. KnowsHolders must be true.
func (x *OnceKeys) MayHold(queueName string, id protocol.MessageID) bool {
	set := x.holders[queueName]
	return set.hasGaps || set.ids[id]
}

// Forget frees what LoadHolders has read.
func (x *OnceKeys) Forget(queueName string) { delete(x.holders, queueName) }
