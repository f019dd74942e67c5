package schedules

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/logthrottle"
)

const (
	// operationTimeout limits each publish and each operation on the bucket.
	operationTimeout = 5 * time.Second
	// claimDuration is how long the other registries leave a tick to the one that has claimed it.
	claimDuration = operationTimeout + time.Second
	// The delay before a retry is the tick's lateness divided by backoffDivisor, within these bounds.
	minBackoff     = 500 * time.Millisecond
	maxBackoff     = 15 * time.Second
	backoffDivisor = 10
	// maxSleep limits the effect of a step of the wall clock, which timers do not follow.
	maxSleep = time.Minute
	// stopGrace is how long an attempt may continue during a shutdown, so that its result is recorded.
	stopGrace = time.Second
	// maxErrorBytes limits the stored text of an error.
	maxErrorBytes = 512
)

// errRemoved reports that a schedule no longer exists.
var errRemoved = errors.New("the schedule was removed")

// errPending reports that a tick is skipped because the previous run has not finished.
var errPending = errors.New("the previous run is pending")

// Publisher sends the messages of schedules to the routers.
type Publisher interface {
	// ShardInfo returns the number of shards and the routers' current time.
	ShardInfo(ctx context.Context) (clientwire.ShardInfo, error)
	// Publish sends a tick once and returns its message id. The routers must deduplicate it by schedule
	// name, salt, and time or trigger, and must refuse it from clientwire.PublishTTL after the time in info. It
	// returns errPending if the schedule's unique key is held.
	Publish(ctx context.Context, info clientwire.ShardInfo, t Tick) (string, error)
	// Status returns the status of an execution, which is zero if the execution is unknown.
	Status(ctx context.Context, execution string) (protocol.ExecutionStatus, error)
	// Start starts the execution of a tick. The routers must ignore a repetition while the execution is known.
	Start(ctx context.Context, t Tick) error
}

// Tick is one run of a schedule.
type Tick struct {
	Spec *wire.ScheduleSpec
	Time time.Time
	// User is the authenticated user that added the schedule, or empty.
	User string
	// Salt makes the deduplication id unpredictable, and with IsSalted also the id of the execution.
	Salt     string
	IsSalted bool
	// Trigger is the id of the trigger that has requested the run, or empty for a regular tick.
	Trigger string
}

// tick returns the regular tick of r at a time.
func (r *record) tick(at time.Time) Tick {
	return Tick{Spec: &r.ScheduleSpec, Time: at, User: r.User, Salt: r.Salt, IsSalted: !r.SaltedFrom.IsZero() && !at.Before(r.SaltedFrom)}
}

// send publishes a tick's message and returns its id, or starts its execution.
func send(ctx context.Context, p Publisher, info clientwire.ShardInfo, t Tick) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, operationTimeout)
	defer cancel()
	if t.Spec.Start != "" {
		return "", p.Start(ctx, t)
	}
	return p.Publish(ctx, info, t)
}

// headers returns the headers that the handler of the tick's message receives.
func (t Tick) headers() map[string]string {
	headers := map[string]string{wire.HeaderScheduleName: t.Spec.Name, wire.HeaderScheduleTick: t.Time.UTC().Format(time.RFC3339)}
	maps.Copy(headers, t.Spec.Headers)
	if t.Trigger != "" {
		headers[wire.HeaderScheduleTrigger] = t.Trigger
	}
	return headers
}

// Runner publishes the ticks of all schedules, with one goroutine for each schedule. Any number of
// registries may run one.
type Runner struct {
	// Gate holds the mesh's format level. Set it before Run.
	Gate *format.Gate

	bucket    Bucket
	publisher Publisher
	log       *slog.Logger
	failures  atomic.Uint64

	mu    sync.Mutex
	loops map[string]*loop // by schedule name
}

// loop is the state of one schedule's goroutine.
type loop struct {
	name    string
	changed chan struct{} // holds a token if the record may have changed since it was read
	failing atomic.Bool
	idleAt  time.Time // the local time at which no tick was last due
}

// NewRunner returns a runner that is ready to Run.
func NewRunner(bucket Bucket, publisher Publisher, log *slog.Logger) *Runner {
	return &Runner{bucket: bucket, publisher: publisher, log: logthrottle.New(log), loops: map[string]*loop{}}
}

// Run publishes ticks until ctx ends, and returns when its goroutines have ended.
func (r *Runner) Run(ctx context.Context) {
	var loops sync.WaitGroup
	attempts, abort := context.WithCancel(context.WithoutCancel(ctx))
	defer abort()
	r.bucket.Watch(ctx, mesh.Watcher{
		Keys: allKeys,
		OnEntry: func(_ context.Context, entry jetstream.KeyValueEntry, _ bool) {
			if l, isNew := r.notify(strings.TrimPrefix(entry.Key(), keyPrefix)); isNew {
				loops.Go(func() { r.runLoop(attempts, l, ctx.Done()) })
			}
		},
		OnError: func(err error) { r.log.Warn("failed to watch the schedules; retrying", "error", err) },
	})
	defer time.AfterFunc(stopGrace, abort).Stop()
	loops.Wait()
}

// Stats returns the number of schedules whose last attempt failed, and how often this runner has failed
// to publish a tick or has skipped ticks. It is safe for concurrent use.
func (r *Runner) Stats() (failing int, failures uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, l := range r.loops {
		if l.failing.Load() {
			failing++
		}
	}
	return failing, r.failures.Load()
}

// Names returns the names of the schedules that the runner has seen in the bucket. It is safe for concurrent use.
func (r *Runner) Names() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Keys(r.loops))
}

// notify wakes a schedule's loop. If it has none, notify returns a new one for the caller to run.
func (r *Runner) notify(name string) (l *loop, isNew bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if l = r.loops[name]; l == nil {
		r.loops[name] = &loop{name: name, changed: make(chan struct{}, 1), idleAt: time.Now()}
		return r.loops[name], true
	}
	select {
	case l.changed <- struct{}{}:
	default:
	}
	return l, false
}

// retire unregisters the loop of a removed schedule. It returns false if the name may be in use again.
func (r *Runner) retire(l *loop) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(l.changed) > 0 {
		return false
	}
	delete(r.loops, l.name)
	return true
}

// runLoop runs a schedule until it is removed or stop is closed. ctx aborts an attempt.
func (r *Runner) runLoop(ctx context.Context, l *loop, stop <-chan struct{}) {
	for {
		wait, err := r.step(ctx, l)
		switch {
		case errors.Is(err, errRemoved):
			if r.retire(l) {
				return
			}
		case errors.Is(err, kvdoc.ErrConflict): // another registry was faster
			wait = minBackoff
		case err != nil && ctx.Err() == nil:
			r.log.Warn("failed to run a schedule; retrying", "schedule", l.name, "error", err)
			wait = minBackoff
		}
		select {
		case <-stop:
			return
		case <-l.changed:
		case <-time.After(min(wait, maxSleep)):
		}
		select {
		case <-stop: // takes precedence over another attempt
			return
		default:
		}
	}
}

// step attempts the pending tick if it is due and unclaimed. It returns the time until the next step.
func (r *Runner) step(ctx context.Context, l *loop) (time.Duration, error) {
	reading, cancel := context.WithTimeout(ctx, operationTimeout)
	defer cancel()
	rec, err := load(reading, r.bucket, l.name)
	if err != nil {
		return 0, err
	}
	l.failing.Store(rec.Failing && rec.isActive())
	local := time.Now()
	now := meshtime.At(local)
	rec.followClock(now, local.Sub(l.idleAt))
	if rec.Removed {
		_ = r.bucket.PurgeThrough(reading, keyPrefix+l.name, rec.revision) // the watch reports a remaining record again
	}
	if !rec.exists() {
		return 0, errRemoved
	}
	if rec.hasExpired(now) {
		return 0, discard(reading, r.bucket, rec)
	}
	if rec.Paused {
		return maxSleep, nil
	}
	c, err := rec.calendar()
	if err != nil {
		// The record stays unchanged, because a registry with newer zone data can still run the schedule.
		l.failing.Store(true)
		r.log.Error("this registry cannot run a schedule; update its time zone database", "schedule", l.name, "error", err)
		return maxSleep, nil
	}
	tick := c.pending(rec.Cursor, now)
	if tick.IsZero() {
		return maxSleep, nil
	}
	if wait := max(tick.Sub(now), rec.NotBefore.Sub(now)); wait > 0 {
		l.idleAt = local
		return wait, nil
	}
	return 0, r.attempt(ctx, rec, c.next(rec.Cursor), tick)
}

// attempt claims a tick, publishes it and records the result. The ticks from first up to tick are skipped.
func (r *Runner) attempt(ctx context.Context, rec *record, first, tick time.Time) error {
	// The routers' time is read before the claim, which proves that the tick was still unfinished afterward.
	// If this process freezes, its publish therefore expires while the routers still remember the
	// deduplication id of the registry that took over.
	querying, cancel := context.WithTimeout(ctx, operationTimeout)
	defer cancel()
	info, err := r.publisher.ShardInfo(querying)
	if err == nil {
		err = checkRunnable(querying, r.publisher, rec)
	}
	if claimErr := r.claim(ctx, rec, first, tick); claimErr != nil {
		return claimErr
	}
	if errors.Is(err, errPending) {
		return r.recordSkip(ctx, rec.Name, tick)
	}
	if err != nil && protocol.CodeOf(err) != protocol.CodeExecutionClosed {
		err = protocol.Errorf(protocol.CodeUnavailable, "no router is available (%v)", err)
	}
	if err != nil {
		return r.recordFailure(ctx, rec, tick, err)
	}
	id, err := send(ctx, r.publisher, info, rec.tick(tick))
	if errors.Is(err, errPending) {
		return r.recordSkip(ctx, rec.Name, tick)
	}
	if err = r.checkTaken(ctx, rec.tick(tick), err); errors.Is(err, errTaken) {
		return r.saltIDs(ctx, rec, tick)
	}
	if err != nil {
		return r.recordFailure(ctx, rec, tick, err)
	}
	return r.recordSuccess(ctx, rec.Name, tick, id)
}

// claim reserves a tick for claimDuration and skips the ticks from first up to it. It returns
// kvdoc.ErrConflict if the record has changed.
func (r *Runner) claim(ctx context.Context, rec *record, first, tick time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, operationTimeout)
	defer cancel()
	now, skips := meshtime.Now(), first.Before(tick)
	rec.NotBefore, rec.Cursor = now.Add(claimDuration), tick.Add(-time.Second)
	switch {
	case skips && rec.Failing: // the error remains visible until the schedule recovers
		rec.LossError, rec.LossAt = fmt.Sprintf("skipped the missed ticks before %s after the error %s", tick.Format(time.RFC3339), rec.LastError), now
	case skips:
		rec.LossError, rec.LossAt = fmt.Sprintf("skipped the missed ticks from %s until before %s", first.Format(time.RFC3339), tick.Format(time.RFC3339)), now
		rec.LastError, rec.LastErrorAt = rec.LossError, now
	}
	err := save(ctx, r.bucket, rec)
	if err == nil && skips {
		r.failures.Add(1)
		r.log.Warn("skipped missed ticks of a schedule", "schedule", rec.Name, "from", first, "until", tick)
	}
	return err
}

func (r *Runner) recordSuccess(ctx context.Context, name string, tick time.Time, messageID string) error {
	return r.finish(ctx, name, tick, func(rec *record) { rec.LastRun, rec.LastMessageID = tick, messageID })
}

func (r *Runner) recordSkip(ctx context.Context, name string, tick time.Time) error {
	return r.finish(ctx, name, tick, func(rec *record) { rec.Skipped, rec.LastSkipped = rec.Skipped+1, tick })
}

// finish ends a tick and applies its result even if the claim has expired, so that slow attempts still make progress.
func (r *Runner) finish(ctx context.Context, name string, tick time.Time, apply func(*record)) error {
	ctx, cancel := context.WithTimeout(ctx, operationTimeout)
	defer cancel()
	_, err := update(ctx, r.bucket, name, func(rec *record) (bool, error) {
		if !rec.exists() || !rec.Cursor.Before(tick) {
			return false, nil
		}
		apply(rec)
		rec.Cursor, rec.NotBefore, rec.Failing = tick, time.Time{}, false
		rec.LastError, rec.LastErrorAt = rec.LossError, rec.LossAt
		if rec.Earlier != nil && tick.After(rec.Earlier.Until) {
			rec.Earlier = nil
		}
		rec.Pauses = slices.DeleteFunc(rec.Pauses, func(p pauseSpan) bool { return tick.After(p.Until) })
		return true, nil
	})
	return err
}

// recordFailure schedules a retry, or drops a tick that the mesh has refused for good. It returns
// kvdoc.ErrConflict if the record has changed since the claim.
func (r *Runner) recordFailure(ctx context.Context, rec *record, tick time.Time, cause error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	r.failures.Add(1)
	r.log.Warn("failed to publish a tick of a schedule", "schedule", rec.Name, "tick", tick, "error", cause)
	now := meshtime.Now()
	rec.Failing, rec.LastError, rec.LastErrorAt = true, truncate(cause.Error(), maxErrorBytes), now
	switch protocol.CodeOf(cause) {
	case protocol.CodeExecutionClosed, protocol.CodeConflict: // no operator or deployment can repair these
		rec.Cursor, rec.NotBefore, rec.HasSeenRun = tick, time.Time{}, scope.ExecutionOf(rec.Queue) != ""
		rec.LossError, rec.LossAt = rec.LastError, now
	default:
		rec.NotBefore = retryTime(now, tick)
	}
	ctx, cancel := context.WithTimeout(ctx, operationTimeout)
	defer cancel()
	return save(ctx, r.bucket, rec)
}

func retryTime(now, tick time.Time) time.Time {
	return now.Add(min(max(now.Sub(tick)/backoffDivisor, minBackoff), maxBackoff))
}

// exceedsSkew reports whether t is further in the future than the clocks of two registries may differ.
func exceedsSkew(t, now time.Time) bool { return t.Sub(now) > clientwire.MaxClockSkew }

// followClock adapts the record to steps of the mesh time. After a step back, the schedule continues with the ticks of
// the last lookBack. When the time reaches the old cursor again, the ticks up to it count as finished, so neither the
// last tick nor a catch-up is repeated. The next claim stores the changes.
func (r *record) followClock(now time.Time, lookBack time.Duration) {
	if !r.RewoundFrom.IsZero() && !now.Before(r.RewoundFrom) {
		if r.Cursor.Before(r.RewoundFrom) {
			r.Cursor = r.RewoundFrom
		}
		r.RewoundFrom = time.Time{}
	}
	if exceedsSkew(r.Cursor, now) {
		r.RewoundFrom, r.Cursor = r.Cursor, now.Add(-lookBack)
	}
	if exceedsSkew(r.NotBefore, now.Add(maxBackoff)) {
		r.NotBefore = time.Time{}
	}
	if r.Earlier != nil && exceedsSkew(r.Earlier.Until, now) {
		r.Earlier = nil
	}
	for i, p := range r.Pauses {
		if exceedsSkew(p.Until, now) {
			r.Pauses[i] = pauseSpan{earliest(p.From, now.Add(-lookBack)), now.Add(-lookBack)}
		}
	}
	if exceedsSkew(r.EndedAt, now) {
		r.EndedAt = now.Add(-endedRetention)
	}
}
