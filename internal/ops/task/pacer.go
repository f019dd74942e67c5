package task

import (
	"math"
	"time"
)

const (
	// maxBatch limits a batch, and therefore the time for which it delays other work and a pause.
	maxBatch = 1000
	// A task with a rate runs a batch every batchInterval, or more often to keep its batches within
	// maxPacedBatch messages. Short bursts delay the messages of other queues less.
	batchInterval = 50 * time.Millisecond
	maxPacedBatch = 100
	// maxCatchUp is the longest delay that a task makes up for with larger batches.
	maxCatchUp = time.Second
)

// pacer is a token bucket that sizes and schedules batches. It is charged after each batch, because a
// batch may find fewer messages than it was allowed.
type pacer struct {
	rate   float64 // messages per second; 0 is unlimited
	tokens float64
	at     time.Time // when tokens was last updated
}

// newPacer returns a pacer that allows one batch of the usual size immediately.
func newPacer(rate float64) pacer {
	p := pacer{rate: rate, at: time.Now()}
	p.tokens = p.usualBatch()
	return p
}

func (p *pacer) usualBatch() float64 {
	return min(math.Ceil(p.rate*batchInterval.Seconds()), maxPacedBatch)
}

// next returns the size of the batch that may start now, or else the time to wait.
func (p *pacer) next() (size int64, wait time.Duration) {
	if p.rate == 0 {
		return maxBatch, 0
	}
	now, usual := time.Now(), p.usualBatch()
	p.tokens = min(p.tokens+now.Sub(p.at).Seconds()*p.rate, usual+maxCatchUp.Seconds()*p.rate)
	p.at = now
	if p.tokens < usual {
		return 0, time.Duration((usual-p.tokens)/p.rate*float64(time.Second)) + 1
	}
	return int64(min(p.tokens, maxBatch)), 0
}

// forgetDelay keeps the pacer from making up for the time that has passed.
func (p *pacer) forgetDelay() {
	p.next()
	p.tokens = min(p.tokens, p.usualBatch())
}

// charge records that n messages were processed.
func (p *pacer) charge(n int64) { p.tokens -= float64(n) }
