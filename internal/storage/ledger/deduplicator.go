package ledger

import "github.com/waybill-mq/waybill/pkg/protocol"

// ErrDedupFull refuses a publish with a deduplication ID until earlier IDs have expired.
var ErrDedupFull = protocol.Errorf(protocol.CodeLimitExceeded,
	"limit of %d deduplication IDs within %s reached, or the user's share of it; publish without %s or at a lower rate", maxDedup, protocol.DedupWindow, protocol.HeaderDedup)

// ErrNoPublishSlot refuses a publish in a new slot because its publisher holds too many.
var ErrNoPublishSlot = protocol.Errorf(protocol.CodeLimitExceeded,
	"this publisher has used too many publish slots within %s; the message was not stored: reuse clients, or publish without a slot", protocol.DedupWindow)

// errSlotReused is TIMEOUT because the ledger no longer knows whether an earlier attempt was stored.
var errSlotReused = protocol.Errorf(protocol.CodeTimeout,
	"the publish slot already holds a later message; this attempt was not stored, but an earlier one may have been: reuse a slot only after the last attempt of its message")

// deduplicator recognizes the publishes that repeat a committed or a staged one.
type deduplicator struct {
	state *state
	env   env

	staged     map[dedupName]uint64 // the highest staged DedupKey.number
	waiting    map[DedupKey][]any   // tags of the duplicates of staged publishes
	duplicates []Commit             // duplicates of committed publishes, to be reported
}

func newDeduplicator(s *state, e env) *deduplicator {
	return &deduplicator{state: s, env: e, staged: map[dedupName]uint64{}, waiting: map[DedupKey][]any{}}
}

func (d *deduplicator) now() int64 { return d.state.clock.advance(d.env.now()) }

// check reports whether an earlier publish prevents storing one with key k. It also returns an error if the receipt
// of k is no longer known, or if needsRoom is set and k would exceed a limit.
func (d *deduplicator) check(k DedupKey, needsRoom bool) (isDuplicate bool, err error) {
	now := d.now()
	latest, known := d.staged[k.name]
	if !known {
		s, ok := d.state.dedup.find(k.name, now)
		if ok && s.isFreed() && k.number == s.number {
			return false, nil
		}
		latest, known = s.number, ok
	}
	switch {
	case known && k.number < latest:
		return true, errSlotReused
	case known:
		return k.number == latest, nil
	case needsRoom:
		return false, d.checkRoom(k, now)
	default:
		return false, nil
	}
}

// checkRoom returns an error if there is no room for the new key k. A publisher may hold only as many slots as
// remain free, so it cannot exclude another publisher. Staged slots are not counted; the commit backlog limits them.
func (d *deduplicator) checkRoom(k DedupKey, now int64) error {
	switch ids, slots := d.state.dedup.count(now); {
	case k.IsSlot() && d.state.dedup.slotsOf(k.name.publisher(), now) >= maxSlots-slots:
		return ErrNoPublishSlot
	case !k.IsSlot() && ids+len(d.staged) >= maxDedup:
		return ErrDedupFull
	default:
		return nil
	}
}

// usedIDs returns the number of unexpired deduplication IDs plus that of all staged keys.
func (d *deduplicator) usedIDs() int {
	ids, _ := d.state.dedup.count(d.now())
	return ids + len(d.staged)
}

// stage records the key of a staged publish.
func (d *deduplicator) stage(k DedupKey) { d.staged[k.name] = k.number }

// addDuplicate arranges for tag to be reported as a duplicate once the original is committed.
func (d *deduplicator) addDuplicate(k DedupKey, tag any) {
	if _, isStaged := d.staged[k.name]; isStaged {
		d.waiting[k] = append(d.waiting[k], tag)
		return
	}
	original := d.state.dedup.seen[k.name]
	d.duplicates = append(d.duplicates, Commit{Kind: KindAccept, Duplicate: true, ID: original.id, Seq: original.seq, Tag: tag})
}

// committed reverses stage, and returns the tags of the duplicates that have arrived since.
func (d *deduplicator) committed(k DedupKey) []any {
	if d.staged[k.name] == k.number {
		delete(d.staged, k.name)
	}
	tags := d.waiting[k]
	delete(d.waiting, k)
	return tags
}
