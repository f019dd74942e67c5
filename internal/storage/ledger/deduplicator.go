package ledger

import "github.com/waybill-mq/waybill/pkg/protocol"

var errDedupFull = protocol.Errorf(protocol.CodeLimitExceeded,
	"limit of %d deduplication IDs within %s reached; publish without %s or at a lower rate", maxDedup, protocol.DedupWindow, protocol.HeaderDedup)

// deduplicator recognizes the publishes that repeat a committed or a staged one.
type deduplicator struct {
	state *state
	env   env

	staged     map[DedupKey]bool
	waiting    map[DedupKey][]any // tags of the duplicates of staged publishes
	duplicates []Commit           // duplicates of committed publishes, to be reported
}

func newDeduplicator(s *state, e env) *deduplicator {
	return &deduplicator{state: s, env: e, staged: map[DedupKey]bool{}, waiting: map[DedupKey][]any{}}
}

func (d *deduplicator) now() int64 { return max(d.state.time, d.env.now().UnixNano()) }

// check reports whether k is known. If needsRoom is set, it returns an error for a new key that exceeds the limit.
func (d *deduplicator) check(k DedupKey, needsRoom bool) (isDuplicate bool, err error) {
	if _, known := d.state.dedup.find(k, d.now()); known || d.staged[k] {
		return true, nil
	}
	if needsRoom && d.usedIDs() >= maxDedup {
		return false, errDedupFull
	}
	return false, nil
}

func (d *deduplicator) usedIDs() int { return len(d.state.dedup.seen) + len(d.staged) }

// stage records the key of a staged publish.
func (d *deduplicator) stage(k DedupKey) { d.staged[k] = true }

// addDuplicate arranges for tag to be reported as a duplicate once the original is committed.
func (d *deduplicator) addDuplicate(k DedupKey, tag any) {
	if _, isStaged := d.staged[k]; isStaged {
		d.waiting[k] = append(d.waiting[k], tag)
		return
	}
	original := d.state.dedup.seen[k]
	d.duplicates = append(d.duplicates, Commit{Kind: KindAccept, Duplicate: true, ID: original.id, Seq: original.seq, Tag: tag})
}

// committed reverses stage, and returns the tags of the duplicates that have arrived since.
func (d *deduplicator) committed(k DedupKey) []any {
	delete(d.staged, k)
	tags := d.waiting[k]
	delete(d.waiting, k)
	return tags
}
