package client

import (
	"crypto/rand"
	"encoding/binary"
	"sync"

	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// publishSlots assigns a client's publish slots, by which routers recognize a resent message. Routers keep state for
// each slot in use, so the slot that was released last is reused first. The zero value is ready for concurrent use.
type publishSlots struct {
	mu      sync.Mutex
	session uint64
	created uint32
	free    []clientwire.PublishSlot
}

// acquire returns the slot for all attempts of one message.
func (s *publishSlots) acquire() (slot clientwire.PublishSlot) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := len(s.free); n > 0 {
		slot, s.free = s.free[n-1], s.free[:n-1]
		slot.Number++
		return slot
	}
	if s.created == 0 {
		var random [8]byte
		_, _ = rand.Read(random[:]) // never fails
		s.session = binary.LittleEndian.Uint64(random[:])
	}
	s.created++
	return clientwire.PublishSlot{Session: s.session, Index: s.created - 1, Number: 1}
}

// release frees the slot of a message that will not be sent again. It ignores the zero slot.
func (s *publishSlots) release(slot clientwire.PublishSlot) {
	if slot.Number == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.free = append(s.free, slot)
}
