package client

import (
	"strings"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Limits on the retained outcomes of finished deliveries.
const (
	outcomeRetention    = time.Minute
	maxRetainedOutcomes = 65536
	maxRetainedBytes    = 16 << 20 // total size of keys, error texts, follow-ups and results
)

// deliveryTracker records the running deliveries and the outcomes of the last minute. The key is a
// delivery's reply subject, to which its outcome is sent. The tracker ensures that a duplicate
// delivery runs only once, and that an outcome lost with a connection or router can be sent again.
type deliveryTracker struct {
	mu      sync.Mutex
	records map[string]*deliveryRecord
	running int
	// Finished records form a linked list in order of completion. retained is its length.
	oldest, newest *deliveryRecord
	retained       int
	bytes          int
	lastSeq        uint64 // sequence number of the latest outcome
	// confirmedSeq is the sequence number up to which the server has received all outcomes.
	confirmedSeq uint64
	epochs       map[string]uint64 // epoch of the newest known owner of each shard
}

// deliveryRecord tracks one delivery. Its settlement is immutable once the delivery has finished.
type deliveryRecord struct {
	key      string // the delivery's reply subject
	shard    string
	worker   *Worker        // nil once the delivery has finished
	parent   *handlerParent // set while the handler is running
	canceled bool           // an operator has canceled the message
	settlement
	finishedAt time.Time
	seq        uint64          // sequence number of the outcome, starting at 1
	next       *deliveryRecord // the record that finished next
}

// size returns the bytes that count toward maxRetainedBytes.
func (j *deliveryRecord) size() int {
	return len(j.key) + len(j.text) + len(j.followUps) + len(j.result)
}

func newDeliveryTracker() *deliveryTracker {
	return &deliveryTracker{records: make(map[string]*deliveryRecord), epochs: make(map[string]uint64)}
}

// deliveryStatus classifies an incoming delivery.
type deliveryStatus int

const (
	statusNew deliveryStatus = iota
	statusRunning
	statusFinished
	statusStaleOwner // sent by a previous owner of the shard
)

// begin records a delivery as running. For a duplicate it returns the existing record, unless that
// delivery was requeued and may therefore run again.
func (m *deliveryTracker) begin(key, shard string, epoch uint64, w *Worker) (deliveryStatus, *deliveryRecord) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.updateOwner(shard, epoch) {
		return statusStaleOwner, nil
	}
	j := m.records[key]
	switch {
	case j == nil, j.worker == nil && j.outcome.Requeues():
		j = &deliveryRecord{key: key, shard: shard, worker: w}
		m.records[key] = j
		m.running++
		return statusNew, j
	case j.worker != nil:
		return statusRunning, j
	default:
		return statusFinished, j
	}
}

// finish records the outcome of a running delivery. It returns false if the delivery has already
// finished.
func (m *deliveryTracker) finish(j *deliveryRecord, end settlement) bool {
	now := time.Now()
	m.mu.Lock()
	defer m.mu.Unlock()
	if j.worker == nil {
		return false
	}
	m.running--
	m.lastSeq++
	j.worker, j.settlement, j.finishedAt, j.seq = nil, end, now, m.lastSeq
	m.retain(j)
	return true
}

// retain appends j to the finished records and evicts those that exceed the age, count or size
// limit.
func (m *deliveryTracker) retain(j *deliveryRecord) {
	if m.newest != nil {
		m.newest.next = j
	} else {
		m.oldest = j
	}
	m.newest = j
	m.retained++
	m.bytes += j.size()
	for o := m.oldest; o != j && (j.finishedAt.Sub(o.finishedAt) > outcomeRetention || m.retained > maxRetainedOutcomes || m.bytes > maxRetainedBytes); o = m.oldest {
		m.oldest = o.next
		m.retained--
		m.bytes -= o.size()
		if m.isCurrent(o) {
			delete(m.records, o.key)
		}
	}
}

// isCurrent returns false if j was requeued and its delivery has started again. The caller must
// hold m.mu.
func (m *deliveryTracker) isCurrent(j *deliveryRecord) bool { return m.records[j.key] == j }

// finished returns the record of a finished delivery, or nil.
func (m *deliveryTracker) finished(key string) *deliveryRecord {
	m.mu.Lock()
	defer m.mu.Unlock()
	if j := m.records[key]; j != nil && j.worker == nil {
		return j
	}
	return nil
}

// drop deletes the record of an unfinished delivery without recording an outcome.
func (m *deliveryTracker) drop(j *deliveryRecord) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if j.worker != nil {
		j.worker = nil
		delete(m.records, j.key)
		m.running--
	}
}

// latestSeq returns the sequence number of the latest outcome.
func (m *deliveryTracker) latestSeq() uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.lastSeq
}

// confirm records that the server has received all outcomes up to the sequence number mark.
func (m *deliveryTracker) confirm(mark uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.confirmedSeq = max(m.confirmedSeq, mark)
}

// unconfirmed returns the finished records whose outcomes may not have reached the server.
func (m *deliveryTracker) unconfirmed() []*deliveryRecord {
	m.mu.Lock()
	defer m.mu.Unlock()
	var jobs []*deliveryRecord
	for j := m.oldest; j != nil; j = j.next {
		if j.seq > m.confirmedSeq && m.isCurrent(j) {
			jobs = append(jobs, j)
		}
	}
	return jobs
}

// observeOwner records a shard's owner, unless a newer owner is known.
func (m *deliveryTracker) observeOwner(shard string, epoch uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.updateOwner(shard, epoch)
}

// updateOwner records a shard's owner. It returns false if a newer owner is known. The caller must
// hold m.mu.
func (m *deliveryTracker) updateOwner(shard string, epoch uint64) bool {
	known := m.epochs[shard]
	if epoch > known {
		m.epochs[shard] = epoch
	}
	return epoch >= known
}

// inFlightReport lists all running deliveries of a shard, and as many recently finished ones as fit
// in about limit bytes.
func (m *deliveryTracker) inFlightReport(shard string, limit int) clientwire.InFlightReport {
	m.mu.Lock()
	defer m.mu.Unlock()
	var c clientwire.InFlightReport
	var finished []*deliveryRecord
	prefix := clientwire.SubjectOutcome + shard + "."
	for key, j := range m.records {
		if token, ok := strings.CutPrefix(key, prefix); ok && j.worker != nil {
			c.Running = append(c.Running, token)
			limit -= len(token) + 8
		}
	}
	for j := m.oldest; j != nil; j = j.next {
		if strings.HasPrefix(j.key, prefix) && m.isCurrent(j) {
			finished = append(finished, j)
		}
	}
	for i := len(finished) - 1; i >= 0 && limit > 0; i-- {
		j := finished[i]
		token := j.key[len(prefix):]
		text, _, _ := strings.Cut(j.text, clientwire.StackSeparator) // stacks would displace other outcomes
		c.Completed = append(c.Completed, clientwire.CompletedDelivery{
			Token: token, Outcome: j.outcome, Error: text, RetryAfterMs: ceilMilliseconds(j.after), FollowUps: len(j.followUps)+j.resultSize > 0,
		})
		limit -= len(token) + 2*len(text) + 64
	}
	return c
}

// runningOn returns the records of the unfinished deliveries of w.
func (m *deliveryTracker) runningOn(w *Worker) []*deliveryRecord {
	m.mu.Lock()
	defer m.mu.Unlock()
	var jobs []*deliveryRecord
	for _, j := range m.records {
		if j.worker == w {
			jobs = append(jobs, j)
		}
	}
	return jobs
}

func (m *deliveryTracker) inFlight() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.running
}
