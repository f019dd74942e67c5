package filestore

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/nats-io/nats-server/v2/server"
)

const (
	peerIDSize = 8
	// entryCountOffset follows the leader, term, commit index, previous term and previous index of a Raft record.
	entryCountOffset = peerIDSize + 4*8
	// snapshotHeaderSize covers the term, the index and the length of the peer state.
	snapshotHeaderSize = 8 + 8 + 4
	// The first byte of an operation on a stream is its type.
	messageOperation, purgeOperation = 4, 5
	// messageSubjectOffset follows the type, the sequence and the timestamp of a message.
	messageSubjectOffset = 1 + 8 + 8
	// unbounded is a number of changes that explains any state of a stream.
	unbounded = 1 << 40
)

// raftEntry summarizes one record of a Raft log.
type raftEntry struct {
	index uint64
	// changes is the highest number of messages that the record adds, and of those that it replaces or deletes.
	changes uint64
	// purgedTo is the stream sequence below which it removes all messages, or 0.
	purgedTo uint64
	// keys holds subject filters for the KV keys that it may change.
	keys []string
}

// decodeEntry summarizes the body of a Raft record, which lists operations with their lengths and types.
func decodeEntry(index uint64, data []byte) raftEntry {
	e := raftEntry{index: index}
	if len(data) < entryCountOffset+2 {
		return e
	}
	count, data := binary.LittleEndian.Uint16(data[entryCountOffset:]), data[entryCountOffset+2:]
	for ; count > 0 && len(data) > 4; count-- {
		end := min(4+max(int64(binary.LittleEndian.Uint32(data)), 1), int64(len(data)))
		kind, body := server.EntryType(data[4]), data[5:end]
		data = data[end:]
		switch {
		case kind == server.EntrySnapshot, kind == server.EntryOldSnapshot:
			e.changes, e.keys = e.changes+unbounded, append(e.keys, ">")
		case kind != server.EntryNormal, len(body) == 0:
		case body[0] == purgeOperation:
			e.addPurge(body[1:])
		case body[0] == messageOperation:
			e.changes++
			if subject := subjectAt(body, messageSubjectOffset); bytes.HasPrefix(subject, keyPrefix) {
				e.keys = append(e.keys, string(subject))
			}
		default: // a compressed message or a deletion
			e.changes, e.keys = e.changes+1, append(e.keys, ">")
		}
	}
	return e
}

func (e *raftEntry) addPurge(body []byte) {
	var purge struct {
		Request server.JSApiStreamPurgeRequest `json:"request"`
	}
	if json.Unmarshal(body, &purge) == nil && purge.Request.Sequence > 0 && purge.Request.Subject == "" {
		e.purgedTo = max(e.purgedTo, purge.Request.Sequence)
	} else {
		e.changes, e.keys = e.changes+unbounded, append(e.keys, cmp.Or(purge.Request.Subject, ">"))
	}
}

// snapshot is the newest snapshot of a Raft group. It is zero if the group has none.
type snapshot struct {
	file  string
	index uint64
	// The following fields describe the group's stream at that index.
	first, last uint64
	deleted     spans
}

// findSnapshot returns the file and index of the newest snapshot in a group's directory.
func findSnapshot(dir string) (s snapshot, err error) {
	files, err := listDir(filepath.Join(dir, "snapshots"))
	for _, file := range files {
		if parts := strings.Split(filepath.Base(file), "."); len(parts) == 3 { // snap.TERM.INDEX
			if index, err := strconv.ParseUint(parts[2], 10, 64); err == nil && index > s.index {
				s = snapshot{file: file, index: index}
			}
		}
	}
	return s, err
}

// read verifies the snapshot's file, which belongs to the given group, and decodes the state of the group's stream.
func (s *snapshot) read(group *blockLog) error {
	if s.file == "" {
		return nil
	}
	data, err := os.ReadFile(s.file)
	if err != nil {
		return err
	}
	end := len(data) - hashSize
	if end < snapshotHeaderSize || checksum(newHash(group.name()), data[:end]) != binary.LittleEndian.Uint64(data[end:]) {
		return damagef(s.file, "the Raft snapshot does not match its checksum")
	}
	if group.name() == metaGroup {
		return nil
	}
	state, err := decodeStreamState(data[snapshotHeaderSize+binary.LittleEndian.Uint32(data[16:]) : end])
	if err != nil {
		return damagef(s.file, "the Raft snapshot is invalid: %v", err)
	}
	s.first, s.last = state.FirstSeq, state.LastSeq
	for _, deleted := range state.Deleted {
		if r, isRange := deleted.(*server.DeleteRange); isRange {
			s.deleted = s.deleted.add(r.First, r.First+r.Num-1)
			continue
		}
		for seq := range deleted.Range {
			s.deleted = s.deleted.add(seq, seq)
		}
	}
	return nil
}

// decodeStreamState decodes either format of a stream's snapshot. The server writes JSON while it does not know
// the versions of its peers.
func decodeStreamState(data []byte) (*server.StreamReplicatedState, error) {
	if server.IsEncodedStreamState(data) {
		return server.DecodeStreamState(data)
	}
	var state server.StreamState
	err := json.Unmarshal(data, &state)
	return &server.StreamReplicatedState{FirstSeq: state.FirstSeq, LastSeq: state.LastSeq, Deleted: server.DeleteBlocks{server.DeleteSlice(state.Deleted)}}, err
}

// readTerm returns a group's current term, which must be at least marked. A node that forgets its term could vote twice.
func readTerm(dir string, marked uint64) (uint64, error) {
	file := filepath.Join(dir, "tav.idx")
	data, err := os.ReadFile(file)
	switch {
	case errors.Is(err, os.ErrNotExist) && marked == 0:
		return 0, nil
	case err != nil:
		return 0, err
	case len(data) != 8 && len(data) != 8+peerIDSize, binary.LittleEndian.Uint64(data) < marked:
		return 0, damagef(file, "the Raft term and vote are corrupt")
	}
	return binary.LittleEndian.Uint64(data), nil
}

// checkPeers verifies the size of a group's list of members. The file has no checksum, but the log and the snapshot
// repeat its content and take precedence.
func checkPeers(dir string) error {
	file := filepath.Join(dir, "peers.idx")
	data, err := os.ReadFile(file)
	if err == nil && (len(data) < 8 || int64(len(data)) != 8+peerIDSize*int64(binary.LittleEndian.Uint32(data[4:]))+2) {
		return damagef(file, "the list of Raft peers is corrupt")
	}
	return err
}
