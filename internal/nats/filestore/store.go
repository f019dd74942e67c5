// Package filestore verifies and repairs the files of the embedded nats-server, and classifies the messages of its log. No
// other package knows that format or those texts, which are private to the server and can change with any release.
//
// The server truncates a block at the first record that it cannot read, and accepts missing blocks. That is correct
// for the unsynced writes that a power failure loses. Anywhere else it drops confirmed data, and a Raft leader passes
// the loss on to other nodes. A Store tells the two cases apart; see docs/design/node-faults.md#damaged-files.
package filestore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

const (
	// DirName is the directory that the server creates in its store directory.
	DirName = "jetstream"

	streamsDir = "$G/streams"
	groupsDir  = "$SYS/_js_"
	// metaGroup is the Raft group of all nodes, and streamGroupPrefix starts the name of a stream's group.
	metaGroup         = "_meta_"
	streamGroupPrefix = "S-"

	// startupReaders is the number of blocks that are read at a time while the server is stopped.
	startupReaders = 4
)

// DamageError reports that confirmed data is corrupt or missing.
type DamageError struct {
	File   string // the damaged or missing file, or its directory
	Reason string
}

func (e *DamageError) Error() string { return e.File + ": " + e.Reason }

func damagef(file, format string, args ...any) error {
	return &DamageError{File: file, Reason: fmt.Sprintf(format, args...)}
}

// classify converts the error for a missing file or a failed disk read to a *DamageError.
func classify(err error) error {
	switch path, ok := errors.AsType[*fs.PathError](err); {
	case ok && errors.Is(err, os.ErrNotExist):
		return damagef(path.Path, "the file is missing")
	case ok && (errors.Is(err, syscall.EIO) || errors.Is(err, syscall.EBADMSG)):
		return damagef(path.Path, "the disk failed to read the file: %v", path.Err)
	default:
		return err
	}
}

// IsMeshStream reports whether a stream or KV bucket belongs to Waybill, and not to another application.
func IsMeshStream(name string) bool {
	return strings.HasPrefix(strings.TrimPrefix(name, "KV_"), "WAYBILL_")
}

// Store is the JetStream directory of one server. It is safe for concurrent use.
type Store struct {
	dir        string
	readErrors chan string // log messages of the server; see ObserveLog

	mu           sync.Mutex
	syncInterval time.Duration
	logs         map[string]*blockLog // by name
	marks, saved map[string]Mark
	markedAt     time.Time // when all marks were last advanced
	scrubber     scrubber
	wasUnsynced  bool
}

// New returns the store of a server with the given store directory. syncInterval is the time between the server's
// fsyncs, or 0 if it syncs every write. New accesses no file.
func New(storeDir string, syncInterval time.Duration) *Store {
	return &Store{
		dir: filepath.Join(storeDir, DirName), syncInterval: syncInterval, logs: map[string]*blockLog{}, marks: map[string]Mark{},
		readErrors: make(chan string, maxReadErrors),
	}
}

// log returns the stream or Raft group with the given name, whether or not it exists.
func (s *Store) log(name string, isRaft bool) *blockLog {
	if s.logs[name] == nil {
		parent := streamsDir
		if isRaft {
			parent = groupsDir
		}
		s.logs[name] = &blockLog{dir: filepath.Join(s.dir, parent, name), isRaft: isRaft}
	}
	return s.logs[name]
}

func isGroup(name string) bool {
	return name == metaGroup || strings.HasPrefix(name, streamGroupPrefix)
}

// Streams returns the names of the streams that have a directory.
func (s *Store) Streams() ([]string, error) { return s.list(streamsDir) }

func (s *Store) list(dir string) ([]string, error) {
	names, err := listDir(filepath.Join(s.dir, dir))
	for i := range names {
		names[i] = filepath.Base(names[i])
	}
	return names, err
}

// Open reads every stream, Raft log and snapshot before the server starts. If confirmed data is damaged, it returns a
// *DamageError and modifies no file. Otherwise it removes the incomplete writes that a power failure has left.
func (s *Store) Open(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.readMarks(); err != nil {
		return err
	}
	results, err := s.checkStopped(ctx)
	if err != nil {
		return classify(err)
	}
	for i := range results {
		if err := cmp.Or(results[i].log.repairMeta(), results[i].trim()); err != nil {
			return fmt.Errorf("failed to remove an incomplete write: %w", err)
		}
	}
	for name, m := range s.marks {
		s.wasUnsynced = s.wasUnsynced || m.IsInterval
		m.IsInterval = m.IsInterval || s.syncInterval > 0
		s.marks[name] = m
	}
	return s.saveMarks()
}

// WasUnsynced reports whether Open found that the server had crashed while it synced only at an interval.
func (s *Store) WasUnsynced() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.wasUnsynced
}

// Close syncs the files after the server has stopped, and records their ends. last is the server's final state.
func (s *Store) Close(ctx context.Context, last State) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.forgetDeleted(last)
	s.syncInterval = 0 // no unsynced write follows
	results, err := s.checkStopped(ctx)
	for i := range results {
		err = cmp.Or(err, s.advance(&results[i], true))
	}
	return cmp.Or(err, s.saveMarks())
}

// unit is a stream with its Raft group. Either can be nil.
type unit struct{ stream, group *blockLog }

// checkStopped verifies all logs that exist or have a mark.
func (s *Store) checkStopped(ctx context.Context) (all []checkResult, err error) {
	streams, errStreams := s.list(streamsDir)
	groups, errGroups := s.list(groupsDir)
	if err := cmp.Or(errStreams, errGroups); err != nil {
		return nil, err
	}
	names := slices.Concat(streams, slices.DeleteFunc(groups, func(name string) bool { return !isGroup(name) }), slices.Collect(maps.Keys(s.marks)))
	slices.Sort(names)
	units := map[string]unit{} // by stream
	for _, name := range slices.Compact(names) {
		l := s.log(name, isGroup(name) && !slices.Contains(streams, name))
		if err := s.addUnit(units, l); err != nil {
			return nil, err
		}
	}
	for _, name := range slices.Sorted(maps.Keys(units)) {
		u := units[name]
		if u.group != nil && u.group.name() != metaGroup && !IsMeshStream(name) {
			continue // another application may remove messages in ways that checkReplica does not know
		}
		results, err := s.check(ctx, u, nil)
		if err != nil {
			return nil, err
		}
		all = append(all, results...)
	}
	return all, nil
}

// addUnit reads the metadata of l, and adds l to the unit of its stream.
func (s *Store) addUnit(units map[string]unit, l *blockLog) error {
	switch err, marked := s.readMeta(l), s.marks[l.name()]; {
	case err == nil:
	case l.hasData(), marked.Term > 0:
		return err
	case marked.Sequence > 0:
		return damagef(l.blockFile(marked.Block), "the file is empty or missing")
	default:
		return nil // the server crashed while creating the log
	}
	if stream := l.meta.Labels["stream"]; l.isRaft {
		if u := units[stream]; u.group == nil || u.group.meta.Created.Before(l.meta.Created) { // a replaced group can remain
			units[stream] = unit{u.stream, l}
		}
	} else if !l.isCompressed() {
		units[l.name()] = unit{l, units[l.name()].group}
	}
	return nil
}

// errChanged reports that the server replaced a snapshot during a check, which is therefore inconclusive.
var errChanged = errors.New("the Raft snapshot changed during the check")

// check verifies a unit whose metadata has been read. live is nil while the server is stopped.
//
// It reads the snapshot, the stream and the Raft log in that order. The Raft log thus explains every change that a
// running server has made to the stream since the snapshot.
func (s *Store) check(ctx context.Context, u unit, live State) (results []checkResult, err error) {
	readers := 1
	if live == nil {
		readers = startupReaders
	}
	if u.group == nil {
		if err := u.stream.readBlocks(ctx, readers); err != nil {
			return nil, err
		}
		v, err := checkStream(u.stream, s.markOf(u.stream), live[u.stream.name()])
		return []checkResult{v}, err
	}
	snap, err := findSnapshot(u.group.dir)
	err = cmp.Or(err, snap.read(u.group))
	if u.stream != nil {
		err = cmp.Or(err, u.stream.readBlocks(ctx, readers))
	}
	err = cmp.Or(err, u.group.readBlocks(ctx, readers))
	if current, _ := findSnapshot(u.group.dir); current.file != snap.file {
		return nil, errChanged
	}
	if err != nil {
		return nil, err
	}
	group, raft, err := checkRaftLog(u.group, snap, s.markOf(u.group), live[u.group.name()])
	if err != nil || u.stream == nil {
		return []checkResult{group}, err
	}
	stream, err := checkReplica(u.stream, &raft, s.markOf(u.stream), live[u.stream.name()])
	return []checkResult{group, stream}, err
}
