package delivery

import (
	"slices"
	"time"

	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// recountDelay lets the reports that arrive together share one pass over the workers.
const recountDelay = int64(10 * time.Millisecond)

// Inventory finds the handlers of executions that a previous owner of the shard has started, and makes them Strays. Unlike
// Recovery, it also finds those whose messages the shard does not have: cancelled ones, and those of remote brokers.
//
// One report from each worker suffices, because its request makes the worker ignore later deliveries of previous owners.
type Inventory struct {
	Clock     *clock.Tick
	Queues    *queue.Table
	Consumers *queue.Consumers
	Auditor   *Auditor
	Conn      shardenv.Conn

	isActive     bool
	began        int64
	waitingSince int64 // start of the period in which workers could report
	countAt      int64
	requestAt    int64
	changes      uint64
	stages       map[*workers.Worker]queue.StageWorker // as of the last count
	reported     map[*workers.Worker]bool
	isComplete   map[string]bool // by application; it omits those without a worker
}

// Begin starts the inventory. It must be called when the shard opens, unless that has no execution with a handler.
func (c *Inventory) Begin() {
	c.isActive, c.began, c.waitingSince = true, c.Clock.Now, c.Clock.Now
	c.reported = make(map[*workers.Worker]bool)
}

// IsActive reports whether the inventory has begun and not ended.
func (c *Inventory) IsActive() bool { return c.isActive }

// Covers reports whether all workers of the given applications have reported or exceeded their liveness timeout.
// Applications without any worker wait for the default timeout, because their workers may be about to reconnect.
func (c *Inventory) Covers(applications []string) bool {
	hasWorker := false
	for _, application := range applications {
		isComplete, found := c.isComplete[application]
		if found && !isComplete {
			return false
		}
		hasWorker = hasWorker || found
	}
	return !c.isActive || hasWorker || c.Clock.Now-c.waitingSince >= workers.Timeout
}

// HasIdentified reports whether each handler of an application that a previous owner has started is now a delivery of the
// shard, or has stopped. A token does not identify its route and group, so a handler whose message the shard does not have
// could count toward any concurrency limit of its worker's applications.
func (c *Inventory) HasIdentified(application string) bool {
	for _, s := range c.Auditor.Tracker.Strays.byToken {
		if slices.Contains(s.suspectedApplications, application) {
			return false
		}
	}
	return c.Covers([]string{application})
}

// Changes returns a number that increases whenever the result of Covers may have changed.
func (c *Inventory) Changes() uint64 { return c.changes }

// Tick requests the missing reports.
func (c *Inventory) Tick() {
	if !c.isActive {
		return
	}
	now := c.Clock.Now
	if !c.Queues.RegistryLoaded || !c.Conn.IsConnected() { // a worker's time to report starts only once this router can ask it
		c.waitingSince, c.countAt = now, now+int64(inFlightRetryInterval)
		return
	}
	if now < c.countAt && c.stages != nil {
		return
	}
	silent := c.count()
	if now >= c.requestAt {
		c.requestAt = now + int64(inFlightRetryInterval)
		for _, w := range silent {
			c.Auditor.requestReport(w)
		}
	}
	c.countAt = c.requestAt
	if len(silent) == 0 && now-c.waitingSince >= workers.Timeout {
		c.isActive, c.stages, c.reported, c.isComplete = false, nil, nil, nil
	}
}

// count updates the state of each application, and returns the workers whose reports are missing.
func (c *Inventory) count() (silent []*workers.Worker) {
	c.changes++
	c.stages, c.isComplete = c.Consumers.StageWorkers(), make(map[string]bool)
	for w, s := range c.stages {
		for _, application := range s.Applications {
			c.isComplete[application] = true
		}
		if !c.reported[w] && c.Clock.Now-c.waitingSince < w.LivenessTimeout() {
			silent = append(silent, w)
		}
	}
	for _, w := range silent {
		for _, application := range c.stages[w].Applications {
			c.isComplete[application] = false
		}
	}
	return silent
}

// NextDeadline returns when Tick must run next.
func (c *Inventory) NextDeadline() int64 {
	if !c.isActive {
		return clock.Never
	}
	return c.countAt
}

// applyReport adopts the running handlers of w's first report. A token does not identify its route, so each of them gets
// the worker's longest timeout.
func (c *Inventory) applyReport(w *workers.Worker, running map[Token]bool) {
	s, isStageWorker := c.stages[w]
	if !isStageWorker || c.reported[w] {
		return
	}
	c.reported[w], c.countAt = true, min(c.countAt, c.Clock.Now+recountDelay)
	strays := &c.Auditor.Tracker.Strays
	for t := range running {
		if execution := t.Worker ^ workerHash(w.ID); execution != 0 && strays.byToken[t] == nil {
			strays.add(t, w, execution, c.began, s.Timeout, c.Clock.Now)
			if !c.isResumed(t) {
				strays.byToken[t].suspectedApplications = s.Applications
			}
		}
	}
}

// isResumed reports whether the shard tracks the delivery t as its own.
func (c *Inventory) isResumed(t Token) bool {
	e := c.Auditor.Stores.Entry(t.Key)
	if e == nil {
		return false
	}
	d, inFlight := DeliveryOf(e)
	return inFlight && d.token == t
}
