package ledger

import "slices"

// MaxOutstanding is how far a handover number may be ahead of the oldest unfinished handover to the
// same ledger. A handover transfers a message to another ledger, and handovers are numbered
// consecutively per destination.
const MaxOutstanding = 65536

// sender holds the last handover number assigned for one destination.
type sender struct {
	dest string
	last uint64
	at   *frame
}

func (s *sender) pinned() *frame { return s.at }

func (s *sender) record() record {
	return record{kind: kindSender, name: s.dest, number: s.last}
}

// receiver deduplicates the handovers from one sending ledger. Every handover number below low has
// been received or will never be sent, and seen holds the received numbers above low.
type receiver struct {
	sender string
	low    uint64
	seen   map[uint64]struct{}
	at     *frame
}

func (w *receiver) pinned() *frame { return w.at }

func (w *receiver) record() record {
	r := record{kind: kindReceiver, name: w.sender, number: w.low}
	for n := range w.seen {
		r.keys = append(r.keys, Key(n))
	}
	slices.Sort(r.keys)
	return r
}

func (w *receiver) has(number uint64) bool {
	_, seen := w.seen[number]
	return number < w.low || seen
}

// add records a received number and the sender's watermark, below which all handovers are done.
func (w *receiver) add(number, watermark uint64) {
	if number >= w.low {
		w.seen[number] = struct{}{}
	}
	if watermark > w.low {
		for n := range w.seen {
			if n < watermark {
				delete(w.seen, n)
			}
		}
		w.low = watermark
	}
	for {
		if _, ok := w.seen[w.low]; !ok {
			return
		}
		delete(w.seen, w.low)
		w.low++
	}
}

func (q *Queue) pinned() *frame { return q.countersAt }

func (q *Queue) record() record {
	return record{kind: kindCounters, name: q.Name, owner: q.owner, counts: (*counters)(q.Counters.All())}
}

// Secret is a random value created with a ledger's first commit. Services use it to make the tokens
// that they issue unguessable.
type Secret [16]byte

type secret struct {
	value Secret
	at    *frame
}

func (s *secret) pinned() *frame { return s.at }

func (s *secret) record() record { return record{kind: kindSecret, value: s.value[:]} }
