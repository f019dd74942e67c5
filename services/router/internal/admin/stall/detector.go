// Package stall reports stalled queues: those that have ready messages and idle workers but deliver
// nothing. Observer finds the queues with these symptoms and their most specific cause, and Detector
// reports the ones whose symptoms persist. Both run periodically on the shard's goroutine and add no
// work to a delivery.
package stall

import (
	"iter"
	"log/slog"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

// The values of Detector.Threshold.
const (
	DefaultThreshold = time.Minute
	MinThreshold     = time.Second
)

// checksPerThreshold is the number of checks within one Detector.Threshold.
const checksPerThreshold = 6

// Symptom describes a queue that has ready messages and idle workers, and has delivered nothing since
// the previous check.
type Symptom struct {
	Queue  string
	Cause  wire.StallCause
	Detail string
	// SeenAt is when the ready messages were last seen, as a clock.Clock value. It is in the past if only
	// a poll of the broker shows them.
	SeenAt int64
	// Removed changes when a message leaves the queue without a delivery, for example because it matches
	// no filter or is scheduled for later.
	Removed uint64
}

// Detector tracks the symptoms of one shard's queues and logs the start, the changes and the end of
// each stall. It keeps no state for a queue without symptoms.
type Detector struct {
	Clock *clock.Tick
	Log   *slog.Logger
	// Threshold is how long symptoms must persist to count as a stall.
	Threshold time.Duration
	// Symptoms returns the current symptoms. lastCheck is the clock.Clock value at its previous call.
	Symptoms func(lastCheck int64) iter.Seq[Symptom]

	lastCheck int64
	suspects  map[string]*suspect // by queue
}

// suspect is a queue that has had symptoms at every check since a given time.
type suspect struct {
	since   int64
	checks  int // after the first one
	removed uint64
	stall   *wire.QueueStall // nil until the threshold is reached; replaced, never modified
}

// NextDeadline returns when Tick must run next.
func (d *Detector) NextDeadline() int64 { return d.lastCheck + int64(d.Threshold/checksPerThreshold) }

// Tick checks the queues if a check is due.
func (d *Detector) Tick() {
	if d.Clock.Now < d.NextDeadline() {
		return
	}
	previous := d.suspects
	d.suspects = make(map[string]*suspect, len(previous))
	for symptom := range d.Symptoms(d.lastCheck) {
		s := previous[symptom.Queue]
		if s == nil || s.removed != symptom.Removed && isInconclusive(symptom.Cause) {
			d.suspects[symptom.Queue] = &suspect{since: d.Clock.Now, removed: symptom.Removed}
			continue
		}
		delete(previous, symptom.Queue)
		d.suspects[symptom.Queue] = s
		d.update(s, &symptom)
	}
	for queue, s := range previous {
		if s.stall != nil {
			// This is a warning, so that every log that shows the start also shows the end.
			d.Log.Warn("queue stall ended", "queue", queue, "cause", string(s.stall.Cause), "duration", d.duration(s))
		}
	}
	d.lastCheck = d.Clock.Now
}

// isInconclusive reports whether a healthy queue can show a cause at every check, because each check
// finds different messages that are about to leave it. With any other cause, the messages that leave
// must not hide those that are stuck.
func isInconclusive(cause wire.StallCause) bool {
	return cause == wire.StallUnknown || cause == wire.StallCopyRefused
}

// update applies a further symptom to s. A stall needs a minimum number of checks, so that a pause of
// this process does not cause one.
func (d *Detector) update(s *suspect, symptom *Symptom) {
	s.checks, s.removed = s.checks+1, symptom.Removed
	previous := s.stall
	if previous == nil && (s.checks < checksPerThreshold || symptom.SeenAt-s.since < int64(d.Threshold)) {
		return
	}
	s.stall = &wire.QueueStall{Cause: symptom.Cause, Detail: symptom.Detail, Since: time.Unix(0, d.Clock.Wall-(d.Clock.Now-s.since)).UTC()}
	if previous != nil {
		s.stall.Since = previous.Since
	}
	if previous == nil || previous.Cause != symptom.Cause {
		d.Log.Warn("queue is stalled", "queue", symptom.Queue, "cause", string(symptom.Cause), "duration", d.duration(s),
			"detail", symptom.Detail, "remedy", symptom.Cause.Remedy())
	}
}

func (d *Detector) duration(s *suspect) time.Duration {
	return time.Duration(d.Clock.Now - s.since).Round(time.Second)
}

// Stall returns the stall of a queue at the last check, or nil. The caller must not modify it.
func (d *Detector) Stall(queue string) *wire.QueueStall {
	if s := d.suspects[queue]; s != nil {
		return s.stall
	}
	return nil
}

// HasSymptoms reports whether a queue had symptoms at the last check, even if it is not stalled yet.
func (d *Detector) HasSymptoms(queue string) bool { return d.suspects[queue] != nil }

// Counts returns the number of stalled queues by cause.
func (d *Detector) Counts() map[wire.StallCause]int64 {
	counts := make(map[wire.StallCause]int64)
	for _, s := range d.suspects {
		if s.stall != nil {
			counts[s.stall.Cause]++
		}
	}
	return counts
}
