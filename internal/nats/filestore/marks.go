package filestore

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"time"
)

const (
	// marksFile, in the JetStream directory, maps the names of streams and Raft groups to their marks.
	marksFile = "high-water.json"
	// leaseStream needs no position on a single node. Leases are renewed every second, so losing the latest write
	// loses no data.
	leaseStream = "KV_WAYBILL_LEASES"
)

// Mark is a high-water mark: a position up to which a log was verified and synced, and that the server never
// truncates. It distinguishes damage from the unsynced writes that a power failure loses.
type Mark struct {
	// Block is the block that held Sequence. It is 0 for a Raft log.
	Block int `json:"block"`
	// Sequence is the end of a stream, the end of a replica's snapshot, or the commit index of a Raft log.
	Sequence uint64 `json:"sequence"`
	// Empty lists the earlier blocks that were already empty, as the server leaves them after some recoveries.
	Empty []int `json:"empty,omitempty"`
	// Term is the term of a Raft group.
	Term uint64 `json:"term,omitempty"`
	// Gaps is the number of a replica's sequences up to Sequence that were already missing.
	Gaps uint64 `json:"gaps,omitempty"`
	// Witnesses holds the sequence and subject of one key in each block of a replicated KV bucket.
	Witnesses map[uint64]string `json:"witnesses,omitempty"`
	// Created distinguishes the log from a later one with the same name, in Unix nanoseconds.
	Created int64 `json:"created,omitempty"`
	// IsInterval is set if the server does not sync every write.
	IsInterval bool `json:"interval,omitempty"`
}

// readMarks loads the marks. Missing or corrupt marks are no evidence of data loss, so they count as empty.
func (s *Store) readMarks() error {
	data, err := os.ReadFile(filepath.Join(s.dir, marksFile))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("failed to read the high-water marks: %w", err)
	}
	var marks map[string]Mark
	if json.Unmarshal(data, &marks) == nil {
		maps.Copy(s.marks, marks)
	}
	s.saved = maps.Clone(s.marks)
	return nil
}

// WrittenAt returns the system time at which the marks last changed, or the zero time if there are none.
func (s *Store) WrittenAt() time.Time {
	info, err := os.Stat(filepath.Join(s.dir, marksFile))
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}

// markOf returns the mark of l, whose metadata has been read.
func (s *Store) markOf(l *blockLog) Mark {
	m := s.marks[l.name()]
	if m.Created != 0 && m.Created != l.meta.Created.UnixNano() {
		return Mark{IsInterval: m.IsInterval}
	}
	return m
}

// advance syncs a verified log and moves its mark. A mark therefore never covers data that a power failure could
// lose. Unless isDue is set, it only gives a new log its first mark.
func (s *Store) advance(v *checkResult, isDue bool) error {
	l, next := v.log, v.mark
	if l.sum == "" {
		return nil // with a mark, the unfinished metadata of a new log would count as damage
	}
	l.linkMeta()
	if l.name() == leaseStream && l.meta.Replicas <= 1 {
		next = Mark{}
	}
	next.Created, next.IsInterval = l.meta.Created.UnixNano(), s.syncInterval > 0
	old, isMarked := s.marks[l.name()]
	if reflect.DeepEqual(next, old) || isMarked && !isDue || !l.isRaft && !IsMeshStream(l.name()) {
		return nil
	}
	if !l.isRaft || !isMarked || old.IsInterval || next.IsInterval { // otherwise the server has synced it
		if err := l.sync(s.dir); errors.Is(err, os.ErrNotExist) {
			return nil // the server has deleted a block, and the old mark stays valid
		} else if err != nil {
			return err
		}
	}
	s.marks[l.name()] = next
	return nil
}

// saveMarks writes the marks if they have changed.
func (s *Store) saveMarks() error {
	if reflect.DeepEqual(s.marks, s.saved) {
		return nil
	}
	data, err := json.Marshal(s.marks)
	if err == nil {
		err = ReplaceFile(s.dir, marksFile, data)
	}
	if err != nil {
		return fmt.Errorf("failed to record the high-water marks: %w", err)
	}
	s.saved = maps.Clone(s.marks)
	return nil
}
