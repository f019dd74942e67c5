package filestore

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"
)

const (
	// A running server changes its files during a check. A finding therefore counts only if it is the same in
	// several checks, the last of which follows after confirmationDelay.
	confirmations     = 3
	confirmationDelay = 400 * time.Millisecond
	// minScrubPeriod is the shortest time between two readings of a block that has not changed.
	minScrubPeriod = time.Minute
)

// Progress is a running server's own view of a stream or a Raft log.
type Progress struct {
	First, Last uint64
	Deleted     uint64 // the number of a stream's sequences between First and Last that were removed
	Committed   uint64 // the commit index of a Raft log
	Group       string // the Raft group of a replicated stream
	// IsCatchingUp is set for a Raft group whose stream may lack messages that the snapshot lists.
	IsCatchingUp bool
}

// State holds the mesh's file-based streams and their Raft groups by name, including the group of all nodes.
type State map[string]*Progress

// Check verifies the files of a running server, and advances the high-water marks. It reads only the blocks that
// have changed or that Scrub or ObserveLog has selected. It returns a *DamageError if confirmed data is damaged. state returns the
// server's current view, and Check may call it repeatedly.
func (s *Store) Check(ctx context.Context, state func() State) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	live, isDue := state(), time.Since(s.markedAt) >= s.syncInterval
	if len(live) == 0 {
		return nil // the server is starting or stopping
	}
	if isDue {
		s.markedAt = time.Now()
	}
	s.forgetDeleted(live)
	s.selectSuspects()
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(live)) {
		results, err := s.confirm(ctx, name, live, state)
		for i := range results {
			err = cmp.Or(err, s.advance(&results[i], isDue))
		}
		errs = append(errs, err)
	}
	return errors.Join(append(errs, s.saveMarks())...)
}

// forgetDeleted drops the marks and summaries of the logs that the server has deleted.
func (s *Store) forgetDeleted(live State) {
	for name, l := range s.logs {
		if live[name] != nil || len(live) == 0 {
			continue
		}
		if _, err := os.Stat(l.dir); errors.Is(err, os.ErrNotExist) {
			delete(s.logs, name)
			delete(s.marks, name)
		}
	}
}

// confirm repeats checkRunning until it succeeds, or has found the same damage often enough.
func (s *Store) confirm(ctx context.Context, name string, live State, state func() State) ([]checkResult, error) {
	findings := map[DamageError]int{}
	for range 2 * confirmations {
		results, err := s.checkRunning(ctx, name, live)
		damage, isDamage := errors.AsType[*DamageError](classify(err))
		switch {
		case err == nil:
			return results, nil
		case errors.Is(err, errChanged):
		case !isDamage:
			return nil, err
		case findings[*damage] == confirmations-1:
			return nil, damage
		default:
			select {
			case <-time.After(time.Duration(findings[*damage]) * confirmationDelay):
			case <-ctx.Done():
				return nil, ctx.Err()
			}
			findings[*damage]++
		}
		live = state()
	}
	return nil, nil
}

// checkRunning verifies the named stream with its Raft group, or the group of all nodes.
func (s *Store) checkRunning(ctx context.Context, name string, live State) ([]checkResult, error) {
	var u unit
	switch p := live[name]; {
	case p == nil, name != metaGroup && !IsMeshStream(name), p.Group != "" && live[p.Group] == nil:
		return nil, nil
	case name == metaGroup:
		u.group = s.log(name, true)
	case p.Group == "":
		u.stream = s.log(name, false)
	case live[p.Group].IsCatchingUp:
		u.group = s.log(p.Group, true)
	default:
		u = unit{s.log(name, false), s.log(p.Group, true)}
	}
	for _, l := range []*blockLog{u.stream, u.group} {
		if l == nil {
			continue
		}
		if err := s.readMeta(l); err != nil {
			return nil, err
		}
	}
	return s.check(ctx, u, live)
}

// scrubber holds the position of the background reading of all blocks.
type scrubber struct {
	began time.Time // when the current pass began
	debt  int64     // bytes that were selected beyond the earlier budgets
}

// Scrub selects blocks of about budget bytes that the next Check reads from the disk again. Repeated calls select
// every block in turn, each at most once a minute.
func (s *Store) Scrub(budget int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	sc := &s.scrubber
	sc.debt -= budget
	for _, l := range s.logs {
		for _, b := range l.blocks {
			if sc.debt >= 0 {
				return
			}
			if b.info != nil && b.readAt.Before(sc.began) {
				sc.debt, b.info = sc.debt+b.info.Size(), nil
			}
		}
	}
	sc.debt = max(sc.debt, 0)
	if time.Since(sc.began) >= minScrubPeriod {
		sc.began = time.Now()
	}
}

// Limits of one Digest.
const (
	maxDigestBytes    = 64 << 20
	maxDigestMessages = 16384
)

// Digest holds the hashes of a range of a stream's messages. It can include messages that have been deleted.
type Digest struct {
	Hashes map[uint64]uint64 // by sequence
	// Next is the sequence at which the next Digest starts, or 0 at the end of the stream.
	Next uint64
}

// Digest reads a stream from the disk, starting at the sequence from. The next Check reports any damage in the blocks
// that it has read. If from is 0, that Check also reads the stream's Raft log, and that of all nodes, from the disk.
func (s *Store) Digest(ctx context.Context, stream string, from uint64) (Digest, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for name, l := range s.logs {
		if from == 0 && l.isRaft && (name == metaGroup || l.meta.Labels["stream"] == stream) {
			l.invalidate()
		}
	}
	l, d, size := s.log(stream, false), Digest{Hashes: map[uint64]uint64{}}, 0
	if err := l.readBlocks(ctx, 1); err != nil {
		return d, classify(err)
	}
	for _, b := range l.blocks {
		if d.Next > 0 || len(b.messages) > 0 && b.last() < from {
			continue
		}
		err := b.read(0, func(seq uint64, record []byte) {
			if size >= maxDigestBytes || len(d.Hashes) >= maxDigestMessages {
				d.Next = cmp.Or(d.Next, seq)
			} else if seq >= from {
				d.Hashes[seq], size = xxhash.Sum64(record), size+len(record)
			}
		})
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return d, classify(err)
		}
	}
	return d, nil
}
