package ledger

import (
	"crypto/sha256"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// DedupKey is a 128-bit hash of a queue or topic name and a publisher's deduplication ID.
type DedupKey [16]byte

// NewDedupKey hashes a queue or topic name and a deduplication ID. The hash is collision resistant,
// because a collision would drop a publish.
func NewDedupKey(queue, id string) DedupKey {
	b := make([]byte, 0, 256)
	b = append(b, queue...)
	b = append(b, 0)
	b = append(b, id...)
	sum := sha256.Sum256(b)
	return DedupKey(sum[:16])
}

const (
	// dedupBucket is the granularity at which deduplication keys expire.
	dedupBucket = int64(10 * time.Second)
	dedupWindow = int64(protocol.DedupWindow)
	// maxDedup is the maximum number of deduplication keys per ledger.
	maxDedup = 1_000_000
)

// dedupIndex holds the deduplication keys of the last protocol.DedupWindow, bucketed by commit
// time.
type dedupIndex struct {
	seen    map[DedupKey]dedupState
	buckets []dedupBucketKeys // oldest first
}

type dedupState struct {
	id     protocol.MessageID
	seq    uint64
	bucket int64 // bucket start in Unix nanoseconds
	at     *frame
}

type dedupBucketKeys struct {
	start  int64
	hashes []DedupKey
}

func bucketOf(t int64) int64 { return t - t%dedupBucket }

func expired(bucket, now int64) bool { return bucket+dedupBucket+dedupWindow <= now }

// find looks up a key and reports whether it is present and unexpired at now. The caller's publish
// is committed at now or later, so a key that has expired at now is also expired at that commit.
func (d *dedupIndex) find(h DedupKey, now int64) (dedupState, bool) {
	s, ok := d.seen[h]
	return s, ok && !expired(s.bucket, now)
}

// count returns the number of keys that are unexpired at now.
func (d *dedupIndex) count(now int64) (n int64) {
	for _, b := range d.buckets {
		if !expired(b.start, now) {
			n += int64(len(b.hashes))
		}
	}
	return n
}

// put adds a key and pins at, the frame (log message) that stores the key, so that the frame is not
// truncated. If the key exists, as after compaction, its previous frame is unpinned.
func (d *dedupIndex) put(e dedupEntry, bucket int64, at *frame) {
	if d.seen == nil {
		d.seen = make(map[DedupKey]dedupState)
	}
	old, known := d.seen[e.hash]
	if known {
		old.at.unpin()
	}
	at.pins++
	d.seen[e.hash] = dedupState{id: e.id, seq: e.seq, bucket: bucket, at: at}
	if !known || old.bucket != bucket {
		b := d.bucket(bucket)
		b.hashes = append(b.hashes, e.hash)
	}
}

// bucket returns the bucket for start and creates it if needed. It is almost always the last one.
func (d *dedupIndex) bucket(start int64) *dedupBucketKeys {
	i := len(d.buckets)
	for i > 0 && d.buckets[i-1].start > start {
		i--
	}
	if i > 0 && d.buckets[i-1].start == start {
		return &d.buckets[i-1]
	}
	d.buckets = slices.Insert(d.buckets, i, dedupBucketKeys{start: start})
	return &d.buckets[i]
}

// expire deletes the keys that are older than the window at time now.
func (d *dedupIndex) expire(now int64) {
	for len(d.buckets) > 0 && expired(d.buckets[0].start, now) {
		for _, h := range d.buckets[0].hashes {
			if s := d.seen[h]; s.bucket == d.buckets[0].start && s.at != nil {
				s.at.unpin()
				delete(d.seen, h)
			}
		}
		d.buckets[0] = dedupBucketKeys{}
		d.buckets = d.buckets[1:]
	}
}
