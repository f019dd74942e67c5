package router

import (
	"encoding/json"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// stay is a time in which what was published to a queue went to one place.
type stay struct {
	At string `json:"at"` // the broker's id
	// Since is when it began, by the lane's keys of what arrives, which rise whoever owns
	// the lane.
	Since ledger.Key `json:"since,omitempty"`
	// From is the first that was published in it, if it was in the mesh.
	From ledger.Key `json:"from,omitempty"`
	// Until is how many messages of the queue have ended when all have that were published
	// before its end; 0: nobody knows.
	Until int64 `json:"until,omitempty"`
	Over  bool  `json:"over,omitempty"` // nothing that was published in it is left
	// FIFO records that the broker's default type was FIFO when the queue migrated away.
	FIFO bool `json:"fifo,omitempty"`
}

// stays are those of a queue that is in order, or of which nobody has said whether it is,
// the first first: the last is now. What was published in one is delivered when all before
// it are over. They are a note in the lane's ledger, so that the next owner goes on with
// them: where what came first is cannot be seen from what the brokers hold. There are none
// of a queue that can have something in one place only.
//
// A queue that comes back to where something of it still is has two stays there. What is
// published in the second has its Since as a mark (broker.Publish.Mark).
type stays []stay

// now is the last; the zero value if there is none.
func (s stays) now() stay {
	if len(s) == 0 {
		return stay{}
	}
	return s[len(s)-1]
}

// first is the one that messages are delivered from: the first that is not over.
func (s stays) first() int {
	for i := range s {
		if !s[i].Over {
			return i
		}
	}
	return len(s) - 1
}

// wait says whether there are any that nothing may be delivered from yet.
func (s stays) wait() bool { return s.first() < len(s)-1 }

// hasFIFOBacklog reports whether a segment published under a FIFO default has yet to drain.
func (s stays) hasFIFOBacklog() bool {
	return slices.ContainsFunc(s, func(x stay) bool { return x.FIFO && !x.Over })
}

// returns says whether the place of the i-th is that of a later one too.
func (s stays) returns(i int) bool {
	return slices.ContainsFunc(s[i+1:], func(x stay) bool { return x.At == s[i].At })
}

// mark is what is published now has to have, lest it is taken for what is at the same
// place since an earlier stay; 0: nothing.
func (s stays) mark() ledger.Key {
	now := s.now()
	if len(s) > 1 && slices.ContainsFunc(s[:len(s)-1], func(x stay) bool { return x.At == now.At }) {
		return now.Since
	}
	return 0
}

// of is in which of them a message was published that is at a broker, and has this mark or
// none; -1: it belongs to none. Without a mark it is of the first there.
func (s stays) of(id string, mark ledger.Key) int {
	at := -1
	for i := range s {
		if s[i].At == id && (at < 0 || s[i].Since <= mark) {
			at = i
		}
	}
	return at
}

// ofKey is that of a message in the mesh.
func (s stays) ofKey(mesh string, k ledger.Key) int {
	at := -1
	for i := range s {
		if s[i].At == mesh && s[i].From <= k {
			at = i
		}
	}
	return at
}

// end has the i-th be over.
func (s stays) end(i int) stays {
	s = slices.Clone(s)
	s[i].Over = true
	return s
}

// shorten leaves out of them what makes no difference any more. counts says whether it has to
// be known what of a queue is of that stay.
func (s stays) shorten(counts func(x stay) bool) stays {
	var kept stays
	for i, x := range s {
		isNow := i == len(s)-1
		switch last := kept.now(); {
		case !isNow && (!counts(x) || x.Over && s.returns(i)):
			continue
		case len(kept) > 0 && last.At == x.At && !last.Over: // nothing came between
			x.Since, x.From = last.Since, last.From
			kept = kept[:len(kept)-1]
		}
		kept = append(kept, x)
	}
	if len(kept) < 2 {
		return nil
	}
	return kept
}

const stayNote = "moving/" // followed by the queue's name

// noteStays notes them. Nothing is published in the lane before that is in the log.
func (l *shard) noteStays(q *queue) {
	var value []byte
	var err error
	if len(q.stays) > 0 {
		value, err = json.Marshal(q.stays)
	}
	if err == nil {
		err = l.ledger.PutNote(stayNote+q.name, value, noted{l})
	}
	if err != nil {
		l.s.log.Error("where a queue has been cannot be noted", "queue", q.name, "error", err)
		return
	}
	l.moves.noting++
}

// resumeStays has queues be where they were with the lane's last owner.
func (l *shard) resumeStays() {
	for key, value := range l.ledger.Notes() {
		name, found := strings.CutPrefix(key, stayNote)
		if !found {
			continue
		}
		s, err := readStays(value)
		if err != nil {
			l.s.log.Warn("a note about where a queue has been cannot be read", "queue", name, "error", err)
			continue
		}
		q := l.queue(name)
		q.stays = s
		if at := l.storeAt(s.now().At); at != nil {
			q.store = at
		}
	}
}

// readStays reads a note, also one of a version that knew of one change at a time.
func readStays(value []byte) (stays, error) {
	var s stays
	if len(value) > 0 && value[0] == '[' {
		err := json.Unmarshal(value, &s)
		return s, err
	}
	var one struct {
		To      string     `json:"to"`
		From    ledger.Key `json:"from"`
		Emptied []string   `json:"emptied"`
	}
	err := json.Unmarshal(value, &one)
	for _, id := range one.Emptied {
		s = append(s, stay{At: id, Over: true})
	}
	return append(s, stay{At: one.To, From: one.From}), err
}

// storeAt is what the lane has at a place; nil: nothing.
func (l *shard) storeAt(id string) broker.Store {
	if r := l.remoteOf(id); r != nil {
		return r.store
	}
	if id == l.s.builtin.Name() {
		return l.store
	}
	return nil
}

// idOf is the id of a store's broker; empty: it is left.
func (l *shard) idOf(s broker.Store) string {
	if r := l.remoteAt(s); r != nil {
		return r.id
	}
	if s == broker.Store(l.store) {
		return l.s.builtin.Name()
	}
	return ""
}

// mayBeInOrder says whether it counts what was published first: also if nobody has said.
func (q *queue) mayBeInOrder() bool {
	unknown := len(q.consumers) == 0 && (q.jobs == nil || q.jobs.definition == nil)
	return q.policy.fifo || unknown
}

// depart begins a stay elsewhere.
func (l *shard) depart(q *queue, to broker.Store) {
	here, there := l.idOf(q.store), l.idOf(to)
	s := slices.Clone(q.stays)
	if len(s) == 0 && here != "" {
		s = stays{{At: here}}
	}
	if s.now().At == there { // by another connection
		return
	}
	if len(s) > 0 {
		last := &s[len(s)-1]
		last.Until = ledger.In(l.counters(q.name)) + q.staged
		last.FIFO = q.brokerDefaults().FIFO
		r := l.remoteAt(q.store)
		last.Over = r != nil && (r.can.TopicsOnly || q.staged == 0 && !r.store.Has(q.name))
	}
	next := stay{At: there, Since: l.Key()}
	if to == broker.Store(l.store) {
		for e := range l.ledger.EntriesIn(func(of *ledger.Queue) bool { return of.Name == q.name }) {
			next.From = max(next.From, e.Key+1)
		}
	}
	migration := q.migration.edit()
	migration.before, migration.departed = q.staged, next.Since
	l.setStays(q, append(s, next))
}

// setStays has q's stays be these, as far as they make a difference.
func (l *shard) setStays(q *queue, s stays) {
	s = s.shorten(func(x stay) bool {
		if x.At == l.s.builtin.Name() {
			return !x.Over
		}
		return l.mayHave(q, x.At)
	})
	if len(s) == 0 && q.migration.get().before > 0 {
		q.migration.edit().before = 0
	}
	if slices.Equal(s, q.stays) {
		return
	}
	q.stays = s
	l.noteStays(q)
}

// mayHave says whether a broker may have anything of a queue.
func (l *shard) mayHave(q *queue, id string) bool {
	has := func(r *remote) bool { return r.id == id && r.store.Has(q.name) }
	return slices.ContainsFunc(l.remotes, has) || l.isAbsent(q, id)
}

// isAbsent says whether a broker that could not be reached yet has had the queue: nobody
// knows what it holds.
func (l *shard) isAbsent(q *queue, id string) bool {
	is := func(b absent) bool { return b.ID == id }
	return slices.ContainsFunc(l.placed.absent, is) && l.ledger.Note(broker.PlaceNote(id, q.name)) != nil
}

// review has q's stays be what is known now, and what has not to wait any more be
// delivered.
func (l *shard) review(q *queue) {
	if len(l.remotes)+len(l.placed.absent)+len(q.stays)+len(q.migration.get().parked) == 0 {
		return
	}
	if !q.mayBeInOrder() {
		l.setStays(q, nil)
	} else {
		l.setStays(q, append(l.unnoted(q), q.stays...))
		for i := q.stays.first(); q.stays.wait() && q.migration.get().before == 0 && q.stays[i].At == l.s.builtin.Name(); i = q.stays.first() {
			l.setStays(q, q.stays.end(i)) // all of it is known, and has keys that come first
		}
	}
	q.unpark()
	l.waits(q)
}

// unpark has what was kept be delivered, as far as its turn has come.
func (q *queue) unpark() {
	parked := q.migration.get().parked
	if len(parked) == 0 {
		return
	}
	q.migration.edit().parked = nil
	for _, e := range parked {
		q.add(e)
	}
}

// unnoted are stays that nobody has noted, before those that somebody has: the queue was
// not in order then, or nobody looked after it.
func (l *shard) unnoted(q *queue) (s stays) {
	add := func(id string) {
		is := func(x stay) bool { return x.At == id }
		if !slices.ContainsFunc(s, is) && !slices.ContainsFunc(q.stays, is) {
			s = append(s, stay{At: id})
		}
	}
	for _, r := range l.remotes {
		if l.isElsewhere(q, r) {
			add(r.id)
		}
	}
	for _, b := range l.placed.absent {
		if l.isAbsent(q, b.ID) {
			add(b.ID)
		}
	}
	if here := l.idOf(q.store); len(s) > 0 && len(q.stays) == 0 && here != "" {
		s = append(s, stay{At: here})
	}
	return s
}

// stayOf is in which of q's stays an entry was published; -1: that does not count.
func (q *queue) stayOf(e *broker.Entry) int {
	if !isRemote(e) {
		return q.stays.ofKey(q.shard.s.builtin.Name(), e.Key)
	}
	r := q.shard.remoteWith(e)
	if r == nil {
		return -1
	}
	return q.stays.of(r.id, r.store.Mark(e))
}

// isLater says whether what a broker has of a queue in order is all of stays that are not
// to be delivered yet.
func (q *queue) isLater(r *remote) bool {
	if !q.policy.fifo {
		return false
	}
	first := q.stays.first()
	return q.stays.of(r.id, 0) > first
}

// waits says whether something of a queue in order is not delivered yet, because what was
// published before is elsewhere.
func (l *shard) waits(q *queue) bool {
	waits := q.policy.fifo && q.stays.wait()
	if waits {
		l.moves.wait(q)
	}
	return waits
}

// wait has it looked at soon whether a queue can go on.
func (m *moves) wait(q *queue) {
	if _, known := m.waiting[q]; known {
		return
	}
	if m.waiting == nil {
		m.waiting = make(map[*queue]bool)
	}
	m.waiting[q] = false
}

// park keeps an entry from being delivered while it has to wait; false: it has not.
func (q *queue) park(e *broker.Entry) bool {
	if !q.shard.waits(q) || q.stayOf(e) <= q.stays.first() {
		return false
	}
	migration := q.migration.edit()
	migration.parked = append(migration.parked, e)
	return true
}
