package harness

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Audit is a history of publishes and deliveries, recorded by a test's clients. Fault
// tests judge loss, duplicates and attempt order from it, then check the mesh's reports
// against it. It is safe for concurrent use.
type Audit struct {
	mu       sync.Mutex
	messages map[string]*message
	faults   []interval
}

// interval lasts from the injection of a fault until the mesh has recovered from it.
type interval struct{ begin, end time.Time }

// message is the history of one message id.
type message struct {
	confirmed bool      // its publish was confirmed
	sent      time.Time // when the first publish attempt began; zero if unconfirmed
	lastRun   time.Time
	runs      []run
	discarded certainty
}

// run is one delivery and its outcome. Its generation is the number of times that the message had
// been redriven from the dead-letter queue.
type run struct {
	generation, attempt int
	outcome             protocol.Outcome
	last                bool // the outcome dead-letters the message
}

func (r run) String() string {
	return fmt.Sprintf("generation %d attempt %d %s", r.generation, r.attempt, r.outcome)
}

// certainty records whether a request took effect, given that it or its reply may have been lost.
type certainty int

const (
	never certainty = iota
	perhaps
	surely
)

// NewAudit returns an empty Audit.
func NewAudit() *Audit { return &Audit{messages: make(map[string]*message)} }

func (a *Audit) of(id string) *message {
	m := a.messages[id]
	if m == nil {
		m = &message{}
		a.messages[id] = m
	}
	return m
}

// Published records a confirmed publish whose first attempt began at sent.
func (a *Audit) Published(id string, sent time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	m := a.of(id)
	m.confirmed, m.sent = true, sent
}

// Fault calls inject, which must cause one fault and return once messages flow again.
// CheckAtLeastOnce accepts duplicates only of messages that existed during a fault.
func (a *Audit) Fault(inject func()) {
	begin := time.Now()
	inject()
	a.mu.Lock()
	defer a.mu.Unlock()
	a.faults = append(a.faults, interval{begin, time.Now()})
}

// RecordOutcome records the outcome of a delivery. Call it just before the handler returns.
func (a *Audit) RecordOutcome(d *client.Delivery, o protocol.Outcome) {
	a.mu.Lock()
	defer a.mu.Unlock()
	m := a.of(d.ID)
	last := o == protocol.Rejected || o == protocol.Failed && d.Attempt >= d.MaxRetries
	m.runs = append(m.runs, run{d.Generation, d.Attempt, o, last})
	m.lastRun = time.Now()
}

// Discarding records that a discard of the message is being requested.
func (a *Audit) Discarding(id string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.of(id).discarded = max(a.of(id).discarded, perhaps)
}

// Discarded records that the mesh confirmed the discard of the message.
func (a *Audit) Discarded(id string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.of(id).discarded = surely
}

// Runs returns the number of handled deliveries.
func (a *Audit) Runs() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	n := 0
	for _, m := range a.messages {
		n += len(m.runs)
	}
	return n
}

// AuditResult holds the totals of an audit.
type AuditResult struct {
	Confirmed    int // messages whose publish was confirmed
	Unconfirmed  int // messages that were stored without a confirmation
	Runs         int // handled deliveries
	Repeated     int // deliveries that repeated an attempt
	Acknowledged int // this and the next two count messages by final state
	Dead         int
	Discarded    int
	Redriven     int // total number of redrives
}

// awaitCompletion waits until the mesh reports the execution idle, then verifies that the recorded
// history has no unfinished message. An unfinished message fails the test even if it completes
// later, because the mesh's counts omitted it.
func (a *Audit) awaitCompletion(t testing.TB, m *Mesh, execution string) {
	t.Helper()
	m.AwaitIdle(execution, 2*Timeout)
	if n := a.unfinished(); n > 0 {
		poll(time.Minute, func() bool { return a.unfinished() == 0 })
		t.Errorf("the mesh reported %s idle with %d messages unfinished; %d of them never finished", execution, n, a.unfinished())
	}
}

// unfinished counts the messages that still need a delivery: those neither acknowledged nor
// dead-lettered.
func (a *Audit) unfinished() (n int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, m := range a.messages {
		runs, _ := m.distinctRuns()
		if len(runs) == 0 || runs[len(runs)-1].outcome != protocol.Acknowledged && !runs[len(runs)-1].last {
			n++
		}
	}
	return n
}

// Check waits for the execution to finish. It verifies that every confirmed message ended
// in exactly one of the states acknowledged, dead and discarded, after a valid sequence of
// attempts, and that the mesh's counters match the history.
func (a *Audit) Check(t testing.TB, m *Mesh, execution string) AuditResult {
	t.Helper()
	a.awaitCompletion(t, m, execution)
	a.mu.Lock()
	defer a.mu.Unlock()
	dead := make(map[string][]protocol.DeadLetter)
	for queue := range m.Queues(execution) {
		for _, deadLetter := range m.DeadLetters(queue) {
			dead[deadLetter.MessageID] = append(dead[deadLetter.MessageID], deadLetter)
		}
	}
	var v AuditResult
	for id, message := range a.messages {
		if fault := message.settle(&v, dead[id]); fault != "" {
			t.Errorf("message %s (confirmed: %v, runs: %v, dead letters: %+v): %s", id, message.confirmed, message.runs, dead[id], fault)
		}
		delete(dead, id)
	}
	for id, deadLetters := range dead {
		t.Errorf("message %s is dead and was never handled: %+v", id, deadLetters)
	}
	a.compare(t, v, m.Queues(execution))
	return v
}

// CheckAtLeastOnce is like Check but for an external broker, which redelivers a message if its
// acknowledgment was lost. It verifies that no message is lost, no attempt is skipped, and every
// duplicate is explained by a Fault.
func (a *Audit) CheckAtLeastOnce(t testing.TB, m *Mesh, execution string) {
	t.Helper()
	a.awaitCompletion(t, m, execution)
	a.mu.Lock()
	defer a.mu.Unlock()
	dead := make(map[string]bool)
	for queue := range m.Queues(execution) {
		for _, deadLetter := range m.DeadLetters(queue) {
			dead[deadLetter.MessageID] = true
		}
	}
	duplicates := 0
	for id, message := range a.messages {
		_, repeated := message.distinctRuns()
		duplicates += repeated
		if fault := cmp.Or(message.checkNotLost(dead[id]), message.excessDuplicates(a.faults)); fault != "" {
			t.Errorf("message %s (confirmed: %v, runs: %v, dead: %v): %s", id, message.confirmed, message.runs, dead[id], fault)
		}
	}
	t.Logf("%d messages, %d faults, %d duplicate deliveries", len(a.messages), len(a.faults), duplicates)
}

// duplicatesPerFault is how often one fault can repeat an attempt: once because a write was
// sent again without a confirmation, and once because an acknowledgement was lost.
const duplicatesPerFault = 2

// excessDuplicates describes an attempt that was delivered more often than the faults
// during the message's lifetime explain. It returns "" if there is none.
func (m *message) excessDuplicates(faults []interval) string {
	exposed := 0
	for _, f := range faults {
		if !f.end.Before(m.sent) && !f.begin.After(m.lastRun) {
			exposed++
		}
	}
	deliveries := make(map[run]int)
	for _, r := range m.runs {
		deliveries[r]++
		if r.outcome != protocol.Cancelled && deliveries[r] > 1+duplicatesPerFault*exposed {
			return fmt.Sprintf("duplicate: %v was delivered %d times during %d faults", r, deliveries[r], exposed)
		}
	}
	return ""
}

func (m *message) checkNotLost(dead bool) (fault string) {
	if len(m.runs) == 0 {
		return "lost: confirmed but never delivered"
	}
	runs, _ := m.distinctRuns()
	if fault := checkOrder(runs); fault != "" {
		return fault
	}
	if runs[len(runs)-1].outcome != protocol.Acknowledged && !dead && m.discarded == never {
		return "lost: its last delivery was not acknowledged, and it is not dead"
	}
	return ""
}

// settle adds the message to the totals in v. It describes what is wrong with the message's
// history, or returns "" if the history is valid.
func (m *message) settle(v *AuditResult, deadLetters []protocol.DeadLetter) (fault string) {
	if m.confirmed {
		v.Confirmed++
	} else {
		v.Unconfirmed++
	}
	v.Runs += len(m.runs)
	if len(m.runs) == 0 {
		return "lost: confirmed but never delivered"
	}
	runs, repeated := m.distinctRuns()
	v.Repeated += repeated
	if fault := checkOrder(runs); fault != "" {
		return fault
	}
	last := runs[len(runs)-1]
	v.Redriven += last.generation
	return m.checkFinalState(v, last, deadLetters)
}

// checkFinalState counts the message's final state and describes an inconsistency, if any.
func (m *message) checkFinalState(v *AuditResult, last run, deadLetters []protocol.DeadLetter) (fault string) {
	switch {
	case len(deadLetters) > 1:
		return "dead-lettered twice"
	case last.outcome == protocol.Acknowledged && len(deadLetters) > 0:
		return "dead although it was acknowledged"
	case last.outcome == protocol.Acknowledged && m.discarded == surely:
		return "handled after it was discarded"
	case last.outcome == protocol.Acknowledged:
		v.Acknowledged++
	case len(deadLetters) > 0 && m.discarded == surely:
		return "dead although it was discarded"
	case len(deadLetters) > 0:
		v.Dead++
		return checkDeadLetter(deadLetters[0], last)
	case m.discarded == never:
		return "lost: its last delivery was not acknowledged, and it is not dead"
	default:
		v.Discarded++
	}
	return ""
}

// checkDeadLetter verifies that a dead letter matches the last delivery.
func checkDeadLetter(deadLetter protocol.DeadLetter, last run) (fault string) {
	if int(deadLetter.Generation) != last.generation || int(deadLetter.Attempts) != last.attempt || !last.last {
		return "the dead letter does not match the last delivery"
	}
	return ""
}

// distinctRuns returns the runs without requeues and without the redeliveries caused by a lost
// outcome.
func (m *message) distinctRuns() (runs []run, repeated int) {
	for _, r := range m.runs {
		if r.outcome == protocol.Cancelled {
			continue // requeued, so the same attempt is delivered again
		}
		if slices.Contains(runs, r) {
			repeated++
			continue
		}
		runs = append(runs, r)
	}
	return runs, repeated
}

// checkOrder describes the first invalid step in a sequence of deliveries. Attempts start at 1 and
// increase after each failure. The generation increases after a rejection or the last allowed
// failure.
func checkOrder(runs []run) (fault string) {
	expected := run{generation: 0, attempt: 1}
	for i, r := range runs {
		if r.generation != expected.generation || r.attempt != expected.attempt {
			return fmt.Sprintf("delivery %d is generation %d attempt %d, want generation %d attempt %d",
				i+1, r.generation, r.attempt, expected.generation, expected.attempt)
		}
		switch {
		case r.last:
			expected = run{generation: r.generation + 1, attempt: 1}
		case r.outcome == protocol.Failed:
			expected = run{generation: r.generation, attempt: r.attempt + 1}
		default: // no further delivery is valid
			expected = run{}
		}
	}
	return ""
}

// compare checks the mesh's counters against the audit's totals.
func (a *Audit) compare(t testing.TB, v AuditResult, queues map[string]wire.QueueInfo) {
	t.Helper()
	count := make(map[string]int)
	for _, q := range queues {
		count["dead"] += int(q.Dead)
		for name, n := range q.Counters {
			count[name] += int(n)
		}
	}
	for name, want := range map[string]int{
		"dead":                 v.Dead,
		wire.CountPublished:    v.Confirmed + v.Unconfirmed,
		wire.CountAcknowledged: v.Acknowledged,
		wire.CountDiscarded:    v.Discarded,
		wire.CountRedriven:     v.Redriven,
	} {
		if count[name] != want {
			t.Errorf("the mesh counted %d %s, the workers recorded %d (all counts: %v)", count[name], name, want, count)
		}
	}
}
