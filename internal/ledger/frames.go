package ledger

import "sort"

// frame tracks a frame of the log that may still be needed. Live state pins the frame that stores
// it, and the oldest pinned frame is the low watermark.
type frame struct {
	seq   uint64 // stream sequence
	first uint64 // first ordinal
	pins  int
	// bodies counts, by record index, the live entries that share the message of a multi-recipient
	// record.
	bodies map[uint32]int
}

func (f *frame) unpin() {
	if f != nil {
		f.pins--
	}
}

// frames lists the frames from the low watermark on, in order.
type frames struct {
	list []*frame
	head int
}

func (s *frames) push(f *frame) { s.list = append(s.list, f) }

func (s *frames) live() []*frame { return s.list[s.head:] }

// trim removes the frames below the low watermark and calls gone for each. It always keeps the
// newest frame, because fencing requires that a ledger's subject is never empty.
func (s *frames) trim(gone func(*frame)) {
	for s.head < len(s.list)-1 && s.list[s.head].pins == 0 {
		gone(s.list[s.head])
		s.list[s.head] = nil
		s.head++
	}
	if s.head > 1024 && s.head > len(s.list)/2 {
		s.list = append(s.list[:0:0], s.list[s.head:]...)
		s.head = 0
	}
}

// lowWatermark returns the oldest frame that is still needed, or nil if there are no frames.
func (s *frames) lowWatermark() *frame {
	if s.head == len(s.list) {
		return nil
	}
	return s.list[s.head]
}

// span returns the number of frames between the sequences from and to, inclusive.
func (s *frames) span(from, to uint64) int {
	l := s.live()
	at := func(seq uint64) int {
		return sort.Search(len(l), func(i int) bool { return l[i].seq >= seq })
	}
	return at(to) - at(from) + 1
}
