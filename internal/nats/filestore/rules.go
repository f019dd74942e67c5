package filestore

import (
	"cmp"
	"path/filepath"
	"slices"
)

// checkResult describes a log in which no damage was found.
type checkResult struct {
	log  *blockLog
	keep prefix // the records after it were never synced
	mark Mark   // valid once the log is synced
	// end is the sequence that the log must be made to end with, or 0; see checkResult.trim.
	end uint64
	// isUnsynced is set if the server's index of the log may list records that were lost.
	isUnsynced bool
}

// raftState is what a Raft group implies about its stream.
type raftState struct {
	snapshot
	changes, purgedTo uint64 // of the records after the snapshot; see raftEntry
	keys              []string
	isSynced          bool // every record was synced before it was applied
}

// checkRaftLog verifies that a Raft log continues its snapshot without a gap, up to the mark. live is nil while the
// server is stopped.
func checkRaftLog(l *blockLog, snap snapshot, old Mark, live *Progress) (v checkResult, state raftState, err error) {
	p := prefixOf(l.blocks)
	required := old.Sequence
	if live != nil { // the server may have reset the log
		required = min(max(required, live.Committed), live.Last)
	}
	end := max(p.last, snap.index)
	if gap, n := p.messages.missing(snap.index+1, max(end, required)); n > 0 {
		if gap <= required || !old.IsInterval {
			return v, state, l.missingError(&p, gap)
		}
		p, end = p.before(gap), gap-1
	}
	switch {
	case p.torn != nil && !old.IsInterval && (p.hasRecordsAfter() || p.torn.end == endsAltered):
		return v, state, p.corruption()
	case p.tombstone > snap.index:
		return v, state, damagef(filepath.Join(l.dir, "snapshots"), "the Raft snapshot of index %d is missing", p.tombstone)
	case end > 0:
		err = checkPeers(l.dir)
	}
	term, errTerm := readTerm(l.dir, old.Term)
	state = raftState{snapshot: snap, isSynced: !old.IsInterval && end > 0}
	for _, b := range p.blocks {
		for _, e := range b.entries {
			if e.index > snap.index {
				state.changes, state.purgedTo = state.changes+e.changes, max(state.purgedTo, e.purgedTo)
				state.keys = append(state.keys, e.keys...)
			}
		}
	}
	return checkResult{log: l, keep: p, mark: Mark{Sequence: max(required, snap.index), Term: term}, isUnsynced: true}, state, cmp.Or(err, errTerm)
}

// checkReplica verifies that a stream has the messages that its Raft snapshot lists, except for those that the Raft
// log has removed since. The server syncs the stream before a snapshot, and replays all later messages after a crash.
func checkReplica(l *blockLog, raft *raftState, old Mark, live *Progress) (checkResult, error) {
	p := prefixOf(l.blocks)
	required := requiredOfReplica(l, raft, old, live)
	first := firstOfReplica(l, &p, raft, old, live)
	if seq := raft.lostSequence(l, &p, span{first, required}, old); seq > 0 && (l.isAppendOnly() || !old.IsInterval || live != nil) {
		return checkResult{}, l.missingError(&p, seq)
	}
	// A restore writes to a new stream without its Raft log.
	if raft.isSynced && raft.last+raft.changes > 0 && p.messages.last() > raft.last+raft.changes {
		return checkResult{}, damagef(l.dir, "the stream has messages that its Raft log has lost")
	}
	if err := l.checkEnd(&p, required, old, first > required && first > raft.first); err != nil {
		return checkResult{}, err
	}
	if gap, n := slices.Concat(p.messages, raft.deleted).missing(max(first, required+1), p.messages.last()); n > 0 && l.isAppendOnly() {
		p = p.before(gap)
	}
	v := checkResult{log: l, keep: p, mark: old, isUnsynced: true}
	switch {
	case p.last >= raft.last && old.Sequence == raft.last:
	case p.last >= raft.last:
		v.mark = p.markAt(raft.last)
		if l.meta.MaxAge == 0 {
			v.mark.Witnesses = p.witnesses(&raft.snapshot)
		}
		_, v.mark.Gaps = p.messages.missing(raft.first, raft.last)
	case required >= raft.last || raft.purgedTo > raft.last:
		v.end = raft.last
	}
	return v, nil
}

// firstOfReplica returns the sequence below which the server may have removed all messages of a replica.
func firstOfReplica(l *blockLog, p *prefix, raft *raftState, old Mark, live *Progress) uint64 {
	first := max(raft.first, raft.purgedTo)
	switch {
	case live != nil && l.meta.MaxAge > 0:
		return max(first, live.First)
	case live != nil:
		return first
	case old.IsInterval && p.torn == nil && len(p.messages) == 0 && len(p.blocks) > 0 && p.blocks[0].number > old.Block:
		return max(first, old.Sequence+1)
	case l.meta.MaxAge > 0, old.IsInterval && len(p.messages) > 0: // a purge can reach the disk before its unsynced Raft record
		return max(first, cmp.Or(p.messages.first(), p.last+1))
	default:
		return first
	}
}

// lostSequence returns a sequence in the required range that p, the valid prefix of l, lacks although the Raft log has
// not removed it. It returns 0 if there is none.
func (raft *raftState) lostSequence(l *blockLog, p *prefix, required span, old Mark) uint64 {
	gap, n := slices.Concat(p.messages, raft.deleted).missing(required.first, required.last)
	if !l.isAppendOnly() || raft.changes >= unbounded {
		if n > raft.changes {
			return gap
		}
		return p.lostWitness(old.Witnesses, raft)
	}
	// The server lists the messages of a block that it could not read as deleted, also in its next snapshot.
	if hidden, n := p.messages.missing(required.first, min(old.Sequence, raft.last)); n > old.Gaps {
		return hidden
	}
	return gap
}

// requiredOfReplica returns the sequence up to which a replica must be complete. That can be less than its snapshot
// lists, because a follower that catches up receives the snapshot before the messages.
func requiredOfReplica(l *blockLog, raft *raftState, old Mark, live *Progress) uint64 {
	required := min(old.Sequence, raft.last)
	switch {
	case old.IsInterval:
		return required
	case live != nil:
		return max(required, live.Last)
	case slices.ContainsFunc(l.blocks, func(b *block) bool { return b.messages.last() >= raft.last }):
		return raft.last
	default:
		return required
	}
}

// checkStream verifies a stream that has no Raft log. While the server is stopped, only the ledgers can tell which
// messages such a stream should have, and they check that when they open.
func checkStream(l *blockLog, old Mark, live *Progress) (checkResult, error) {
	p := prefixOf(l.blocks)
	if !old.IsInterval && p.hasRecordsAfter() {
		return checkResult{}, p.corruption()
	}
	if err := l.checkEnd(&p, old.Sequence, old, false); err != nil {
		return checkResult{}, err
	}
	if live != nil {
		if gap, n := p.messages.missing(live.First, live.Last); n > live.Deleted {
			return checkResult{}, l.missingError(&p, gap)
		}
	}
	if gap, n := p.messages.missing(max(p.messages.first(), old.Sequence+1), p.messages.last()); n > 0 && old.IsInterval && l.isAppendOnly() {
		p = p.before(gap)
	}
	return checkResult{log: l, keep: p, mark: p.markAt(p.last), isUnsynced: old.IsInterval}, nil
}

// checkEnd verifies that p, the valid prefix of a stream, reaches the required sequence without an emptied block.
// It need not if the server has purged that sequence, or has moved on to a later block and compacted the marked one.
func (l *blockLog) checkEnd(p *prefix, required uint64, old Mark, isPurged bool) error {
	var invalid *block // the first block that was emptied or does not end cleanly
	for _, b := range l.blocks {
		if invalid != nil && b.messages.first() > 0 && b.messages.first() <= required {
			return damagef(invalid.file, "the file is corrupt or truncated at byte %d", invalid.valid)
		}
		if invalid == nil && (b.valid == 0 && !slices.Contains(old.Empty, b.number) && b.number <= old.Block || b.end != endsCleanly) {
			invalid = b
		}
	}
	isCompacted := old.Block > 0 && len(p.blocks) > 0 && p.blocks[len(p.blocks)-1].number > old.Block && (invalid == nil || invalid.number > old.Block)
	switch {
	case p.last >= required, isPurged, isCompacted && required <= old.Sequence:
		return nil
	case p.torn != nil:
		return p.corruption()
	case required > old.Sequence:
		return l.missingError(p, p.last+1)
	default:
		return damagef(l.blockFile(old.Block), "the file is truncated or missing and ends before sequence %d, its recorded high-water mark", required)
	}
}

// before returns the blocks of p that precede the missing sequence gap.
func (p *prefix) before(gap uint64) prefix {
	if i := slices.IndexFunc(p.blocks, func(b *block) bool { return b.messages.first() > gap }); i >= 0 {
		return prefixOf(p.blocks[:i])
	}
	return *p
}

// markAt returns the mark of a sequence that p has reached.
func (p *prefix) markAt(seq uint64) Mark {
	var empty []int
	for _, b := range p.blocks {
		if b.last() >= seq {
			return Mark{Block: b.number, Sequence: seq, Empty: empty}
		}
		if b.valid == 0 {
			empty = append(empty, b.number)
		}
	}
	return Mark{}
}
