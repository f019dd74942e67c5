package filestore

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"

	"github.com/nats-io/nats-server/v2/server"
)

// A snapshot lists the sequences of a KV bucket, but not their keys. If a sequence is missing after a crash, the
// snapshot therefore cannot tell whether a later write has replaced it. The mark names one key in each block, its
// witness. The server deletes a block only after it has replaced or removed all of its keys.

// keyPrefix starts the subjects of a KV bucket.
var keyPrefix = []byte("$KV.")

// subjectAt returns the subject whose 16-bit length is at offset, or nil if data is too short.
func subjectAt(data []byte, offset int) []byte {
	if len(data) < offset+2 {
		return nil
	}
	return data[offset+2 : min(offset+2+int(binary.LittleEndian.Uint16(data[offset:])), len(data))]
}

// lists reports whether seq was a message of the stream at the time of the snapshot.
func (s *snapshot) lists(seq uint64) bool {
	return seq >= s.first && seq <= s.last && !s.deleted.contains(seq)
}

// witnesses returns the oldest key in each block of p that the snapshot lists, by sequence.
func (p *prefix) witnesses(s *snapshot) map[uint64]string {
	all := map[uint64]string{}
	for _, b := range p.blocks {
		oldest := uint64(math.MaxUint64)
		for subject, seq := range b.keys {
			if seq < oldest && s.lists(seq) {
				delete(all, oldest)
				all[seq], oldest = subject, seq
			}
		}
	}
	return all
}

// lostWitness returns the sequence of a witness that p lacks although the Raft log has not changed its key, or 0.
func (p *prefix) lostWitness(witnesses map[uint64]string, raft *raftState) uint64 {
	for _, seq := range slices.Sorted(maps.Keys(witnesses)) {
		isChanged := func(filter string) bool { return server.SubjectsCollide(filter, witnesses[seq]) }
		if raft.lists(seq) && seq >= raft.purgedTo && !p.messages.contains(seq) && !slices.ContainsFunc(raft.keys, isChanged) {
			return seq
		}
	}
	return 0
}
