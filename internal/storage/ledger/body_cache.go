package ledger

import (
	"container/list"
	"sync"
	"sync/atomic"

	"github.com/waybill-mq/waybill/internal/storage/message"
)

// DefaultBodyCacheSize is the size in bytes of the cache that a ledger uses if Options.BodyCache is
// nil.
const DefaultBodyCacheSize = 64 << 20

// BodyCache limits the memory that the ledgers of a process use for recently committed or loaded
// messages and for recently read frames. A frame is the log message that holds one commit.
type BodyCache struct {
	limit int64
	used  atomic.Int64

	mu         sync.Mutex
	frames     map[frameKey]*list.Element
	recent     *list.List // of *cachedFrame, most recently used first
	frameBytes int64
}

type frameKey struct {
	ledger string
	seq    uint64
}

type cachedFrame struct {
	key  frameKey
	data []byte
}

// body is a cached message with the number of entries (one per queue that holds the message) that
// share it.
type body struct {
	message *message.Message
	refs    int32
	cost    int64
}

// These constants approximate memory overhead in bytes, excluding headers and body. messageOverhead
// applies to a message read from the log or received from another ledger, and includes the map of its
// headers. publishOverhead applies to a published message and includes its NATS buffers and the request
// that contains it. metaOverhead applies to the delivery state (message.Meta) of a message that is being
// transferred to another ledger.
const (
	messageOverhead = 768
	publishOverhead = 1024
	metaOverhead    = 256
)

// NewBodyCache returns a cache of limit bytes, a quarter of which is reserved for frames.
func NewBodyCache(limit int64) *BodyCache {
	return &BodyCache{limit: limit, frames: map[frameKey]*list.Element{}, recent: list.New()}
}

// reserve reserves n bytes and reports whether they were available.
func (b *BodyCache) reserve(n int64) bool {
	if b.used.Add(n) > b.limit-b.limit/4 {
		b.used.Add(-n)
		return false
	}
	return true
}

func (b *BodyCache) release(n int64) { b.used.Add(-n) }

// frame returns a cached frame, or nil.
func (b *BodyCache) frame(k frameKey) []byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	el := b.frames[k]
	if el == nil {
		return nil
	}
	b.recent.MoveToFront(el)
	c, _ := el.Value.(*cachedFrame)
	return c.data
}

// putFrame caches a frame and evicts the least recently used frames as needed.
func (b *BodyCache) putFrame(k frameKey, data []byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.frames[k] != nil || int64(len(data)) > b.limit/4 {
		return
	}
	b.frames[k] = b.recent.PushFront(&cachedFrame{k, data})
	b.frameBytes += int64(len(data))
	for b.frameBytes > b.limit/4 {
		b.evict(b.recent.Back())
	}
}

func (b *BodyCache) evict(el *list.Element) {
	if old, ok := b.recent.Remove(el).(*cachedFrame); ok {
		delete(b.frames, old.key)
		b.frameBytes -= int64(len(old.data))
	}
}

// attach caches a message for entries if the cache has free space.
func (b *BodyCache) attach(m *message.Message, size uint32, overhead int64, entries []*Entry) {
	cached := &body{message: m, cost: int64(size) + int64(len(m.History)) + overhead}
	if !b.reserve(cached.cost) {
		return
	}
	for _, e := range entries {
		e.setBody(cached)
		cached.refs++
	}
}

// detach releases the entry's reference to its cached message.
func (b *BodyCache) detach(e *Entry) {
	cached := e.body()
	if cached == nil {
		return
	}
	e.setBody(nil)
	cached.refs--
	if cached.refs == 0 {
		b.release(cached.cost)
	}
}
