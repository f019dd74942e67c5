package ledger

import "sort"

// frame tracks one log message, holding the records of one commit, that may still be needed. Each
// piece of live state pins (holds a reference count on) the frame that stores it. The oldest pinned
// frame is the low watermark, below which the log can be truncated.
type frame struct {
	seq    uint64 // stream sequence
	first  uint64 // This is the ordinal (running number) of the first record.
	pins   int32
	tables int32 // the part of pins that tables hold
	// bodies counts, by record index, the queues that still hold the message of a record that was
	// addressed to several queues.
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

// trim removes the frames below the low watermark. It always keeps the
// newest frame, because JetStream can only reject the writes of a previous owner if the ledger's
// subject is never empty.
func (s *frames) trim() {
	for s.head < len(s.list)-1 && s.list[s.head].pins == 0 {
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
