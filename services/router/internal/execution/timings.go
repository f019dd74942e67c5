package execution

import (
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

const (
	// timingSaveDelay is how long an attempt may be missing from the stored record. Most executions end sooner, so that
	// their timings cause no write of their own.
	timingSaveDelay = 5 * time.Second
	// timingQuietDelay is the time without any attempt after which a shard saves all timings, so that it is then idle.
	timingQuietDelay = 500 * time.Millisecond
	// maxTimingBytes limits the encoded timings of a record, which must fit into one metadata entry.
	maxTimingBytes = 6 << 10
	// timingBytes is the size of one encoded timing without its route.
	timingBytes = 70
)

// Timings measures when and for how long the handlers of each route have run, and saves that in the executions' records.
type Timings struct {
	table   *Table
	saves   clock.Alarms[string] // by execution
	quietAt int64                // see timingQuietDelay
}

// timingState is the part of a run that Timings uses.
type timingState struct {
	hasUnsavedTimings bool
	hasAllTimings     bool // the record can hold no timing of another route
}

// Add adds an attempt that has just been acknowledged to the timing of its queue.
func (ts *Timings) Add(queueName string, duration time.Duration) {
	t := ts.table
	r := t.of(queueName)
	if r == nil || r.State == "" || r.Summary != nil {
		return
	}
	route, now := scope.Template(queueName), t.nowMs()
	timing := r.Timings[route]
	if timing == nil {
		r.hasAllTimings = r.hasAllTimings || r.timingBytes() >= maxTimingBytes
		if r.hasAllTimings {
			return
		}
		if r.Timings == nil {
			r.Timings = make(map[string]*wire.RouteTiming)
		}
		timing = &wire.RouteTiming{First: now}
		r.Timings[route] = timing
	}
	timing.First, timing.Last = min(timing.First, now-duration.Milliseconds()), now
	timing.Micros += duration.Microseconds()
	ts.quietAt = t.Clock.Now + int64(timingQuietDelay)
	if !r.hasUnsavedTimings {
		r.hasUnsavedTimings = true
		ts.saves.Set(r.id, t.Clock.Now+int64(timingSaveDelay))
	}
}

func (r *run) timingBytes() (size int) {
	for route := range r.Timings {
		size += len(route) + timingBytes
	}
	return size
}

// markSaved must be called when r's record is staged.
func (ts *Timings) markSaved(r *run) {
	r.hasUnsavedTimings = false
	ts.saves.Remove(r.id)
}

// nextSave returns when save must run next.
func (ts *Timings) nextSave() int64 {
	if next := ts.saves.Next(); next != clock.Never {
		return min(next, ts.quietAt)
	}
	return clock.Never
}

func (ts *Timings) save() {
	t := ts.table
	horizon := t.Clock.Now
	if horizon >= ts.quietAt {
		horizon += int64(timingSaveDelay)
	}
	for range maxAlarmsPerTick {
		id, ok := ts.saves.TakeDue(horizon)
		if !ok {
			return
		}
		t.Ledger.Lazily(func() { t.put(t.lookup(id)) })
	}
}
