// Package schedules stores cron schedules and publishes their ticks.
//
// Every registry runs every schedule. They compete for each tick with a compare-and-swap on the
// schedule's record, and the router deduplicates a tick that is attempted more than once. See
// docs/design/publishing.md#cron-schedules.
package schedules

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

const (
	keyPrefix = "schedule."
	allKeys   = keyPrefix + ">" // the name of a declared schedule has dots
	// requestTimeout limits the storage operations of one request.
	requestTimeout = 20 * time.Second
	// pageBytes is the encoded size after which a page ends, so that it fits into one NATS message.
	pageBytes = 256 << 10
	// maxActorBytes limits the self-reported name of the user that adds a schedule.
	maxActorBytes = 128
)

// Bucket is the part of kv.Bucket that stores schedules.
type Bucket interface {
	Get(ctx context.Context, key string, r kvdoc.Record) (uint64, error)
	Put(ctx context.Context, key string, r kvdoc.Record, expected uint64) (uint64, error)
	Keys(ctx context.Context, pattern string) ([]string, error)
	PurgeThrough(ctx context.Context, key string, last uint64) error
	Watch(ctx context.Context, w mesh.Watcher)
}

// record is a stored schedule. Its NextRun is not stored.
type record struct {
	kvdoc.Header
	wire.Schedule

	// User is the authenticated user that added the schedule, if any. Messages count toward its quota.
	User string `json:"user,omitempty"`
	// Salt is a random value that no reply reveals. It lasts until the schedule is removed.
	Salt string `json:"salt,omitempty"`
	// Cursor is the time up to which all ticks have been published, refused or skipped.
	Cursor time.Time `json:"cursor,omitzero"`
	// RewoundFrom is the Cursor before the mesh time went back. It is zero once the time has reached it again.
	RewoundFrom time.Time `json:"rewound_from,omitzero"`
	// NotBefore is the end of a registry's claim on the pending tick, or of the backoff after a failure.
	NotBefore time.Time `json:"not_before,omitzero"`
	// LossError describes the last tick that was dropped or skipped, at LossAt. It replaces LastError when a
	// tick is published, so an error that a retry has overcome disappears.
	LossError string    `json:"loss_error,omitempty"`
	LossAt    time.Time `json:"loss_at,omitzero"`
	// HasSeenRun means that the execution of the schedule's queue has existed. No tick may open it a second time.
	HasSeenRun bool `json:"has_seen_run,omitempty"`
	// SaltedFrom is the first tick whose execution id another application has taken, or zero. From that tick on, the ids
	// are salted.
	SaltedFrom time.Time `json:"salted_from,omitzero"`
	// Triggers holds up to wire.MaxScheduleTriggers triggers, in the order of their last attempts.
	Triggers []trigger `json:"triggers,omitempty"`
	// Versions and Earlier belong to a declared schedule. Versions is Declaration.Versions.
	Versions map[string]int64 `json:"versions,omitempty"`
	// Earlier is the expression before the last change, until a later tick has finished.
	Earlier *earlierTicks `json:"earlier,omitempty"`
	// Pauses holds the pauses that have ended while an earlier tick was unfinished, oldest first, until a later tick has finished.
	Pauses []pauseSpan `json:"pauses,omitempty"`
	// Removed marks a record that is about to be purged.
	Removed bool `json:"removed,omitempty"`

	revision uint64 // 0 if the key does not exist
}

func (r *record) exists() bool { return r.revision > 0 && !r.Removed }

// view returns the schedule as replies show it.
func (r *record) view() wire.Schedule {
	s := r.Schedule
	if s.Paused {
		return s
	}
	now := meshtime.Now()
	r.followClock(now, 0)
	c, err := r.calendar()
	if err != nil { // only a registry with older zone data can fail
		s.Failing, s.LastErrorAt = true, now
		s.LastError = "a registry lacks the time zone " + s.TimeZone + ": update its time zone database, or replace the schedule"
		return s
	}
	s.NextRun = c.pending(r.Cursor, now)
	return s
}

func load(ctx context.Context, b Bucket, name string) (*record, error) {
	r := &record{}
	revision, err := b.Get(ctx, keyPrefix+name, r)
	r.revision = revision
	return r, err
}

// save stores r. It returns kvdoc.ErrConflict if the stored record has changed since r was read or saved.
func save(ctx context.Context, b Bucket, r *record) error {
	revision, err := b.Put(ctx, keyPrefix+r.Name, r, r.revision)
	if err == nil {
		r.revision = revision
	}
	return err
}

// update applies change to a schedule's record, which may not exist, and stores it if change returns true.
// It starts again after a concurrent write.
func update(ctx context.Context, b Bucket, name string, change func(*record) (bool, error)) (*record, error) {
	for {
		r, err := load(ctx, b, name)
		if err != nil {
			return nil, err
		}
		if changed, err := change(r); err != nil || !changed {
			return r, err
		}
		if err := save(ctx, b, r); !errors.Is(err, kvdoc.ErrConflict) {
			return r, err
		}
	}
}

// updateListed is like update for a request. It returns INVALID_NAME or NOT_FOUND unless the schedule is listed.
func updateListed(ctx context.Context, b Bucket, name string, change func(*record) (bool, error)) (*record, error) {
	if !isDeclaredName(name) && checkName(name) != nil {
		return nil, checkName(name)
	}
	return update(ctx, b, name, func(r *record) (bool, error) {
		if !r.isListed() {
			return false, protocol.Errorf(protocol.CodeNotFound, "schedule %s does not exist: see `waybill schedule ls`", name)
		}
		return change(r)
	})
}

// loadListed is like load, with the errors of updateListed.
func loadListed(ctx context.Context, b Bucket, name string) (*record, error) {
	return updateListed(ctx, b, name, func(*record) (bool, error) { return false, nil })
}

// Store serves the requests that add, list and remove schedules. It is safe for concurrent use.
type Store struct {
	Bucket Bucket
	Gate   *format.Gate
	// CheckJob returns NOT_FOUND if a named queue is not defined, and INVALID_ARGS if it would refuse the data.
	CheckJob func(ctx context.Context, queue string, data []byte) error
	// Status is Publisher.Status.
	Status func(ctx context.Context, execution string) (protocol.ExecutionStatus, error)
	// BrokerKind returns the adapter name of the broker that stores a queue.
	BrokerKind func(queue string) string
	// CheckUndeclared returns CONFLICT if a registered worker declares the schedule with the given name.
	CheckUndeclared func(ctx context.Context, name string) error

	adding sync.Mutex // keeps concurrent requests to this registry from exceeding wire.MaxSchedules
}

// Serve adds the schedule endpoints to service, including those that pause and trigger a schedule.
func (s *Store) Serve(service *mesh.Service) error {
	pauses := pauser{bucket: s.Bucket, gate: s.Gate}
	triggers := triggerer{bucket: s.Bucket, gate: s.Gate, publisher: ShardPublisher{Conn: service.Conn()}}
	return errors.Join(
		mesh.Handle(service, wire.OpScheduleAdd, s.add),
		mesh.Handle(service, wire.OpSchedules, s.list),
		mesh.Handle(service, wire.OpScheduleList, s.list),
		mesh.Handle(service, wire.OpScheduleShow, s.show),
		mesh.Handle(service, wire.OpScheduleRemove, s.remove),
		mesh.Handle(service, wire.OpSchedulePause, pauses.pause),
		mesh.Handle(service, wire.OpScheduleResume, pauses.resume),
		mesh.Handle(service, wire.OpScheduleTrigger, triggers.trigger),
	)
}

// add does not check the destination against the sender's restrictions, because only operators may add
// schedules and they cannot be restricted.
func (s *Store) add(ctx context.Context, q wire.ScheduleAddRequest) (reply wire.ScheduleAddReply, err error) {
	if err := cmp.Or(normalize(&q.ScheduleSpec), s.checkLevel(&q.ScheduleSpec)); err != nil {
		return reply, err
	}
	if q.SkipIfPending && q.Queue != "" && s.BrokerKind(q.Queue) != protocol.BrokerBuiltin {
		return reply, protocol.Errorf(protocol.CodeUnsupported, "cannot skip ticks (--skip-if-pending), because the broker of %s has no unique keys: route the queue to the builtin broker, or start executions (--start)", q.Queue)
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if err := s.checkQueue(ctx, &q.ScheduleSpec); err != nil {
		return reply, err
	}
	runExists, err := s.checkRun(ctx, scope.ExecutionOf(q.Queue))
	if err != nil {
		return reply, err
	}
	s.adding.Lock()
	defer s.adding.Unlock()
	r, err := update(ctx, s.Bucket, q.Name, func(r *record) (changed bool, err error) {
		if reply.Changed, err = s.define(ctx, r, &q); reply.Changed {
			r.HasSeenRun = r.HasSeenRun || runExists
		}
		return reply.Changed, err
	})
	if err != nil {
		return wire.ScheduleAddReply{}, err
	}
	reply.Schedule = r.view()
	return reply, nil
}

// checkQueue returns an error if the queue of a schedule's message, or of its on_end job, would refuse every tick.
func (s *Store) checkQueue(ctx context.Context, spec *wire.ScheduleSpec) error {
	ofJobs, err := endOfJobs(spec)
	if job := cmp.Or(spec.OnEnd, ofJobs); job != nil {
		var args map[string]any
		_ = json.Unmarshal(job.Args, &args) // a queue can group by an argument, if they are an object
		fields := map[string]any{"id": spec.Name, "outcome": protocol.ExecutionSucceeded, "sequence": 1}
		maps.Copy(fields, args)
		sample, _ := json.Marshal(fields) //nolint:errchkjson // they were decoded from JSON
		err = inFlag("--on-end-queue", s.CheckJob(ctx, job.Queue, sample))
	}
	if name, isNamed := scope.NamedQueue(spec.Queue); isNamed {
		return cmp.Or(s.CheckJob(ctx, name, spec.Payload), err)
	}
	return err
}

// checkLevel returns UNSUPPORTED if the format level of the mesh would make it refuse every tick.
func (s *Store) checkLevel(spec *wire.ScheduleSpec) (err error) {
	if spec.Headers[protocol.HeaderLabels] != "" {
		err = s.Gate.Require(format.Labels)
	}
	if spec.Headers[protocol.HeaderOnEnd] != "" || spec.OnEnd != nil && len(spec.OnEnd.Args) > 0 {
		err = s.Gate.Require(format.JobEndings)
	}
	return err
}

// checkRun reports whether an execution exists, and returns EXECUTION_CLOSED if it accepts no messages. id may be empty.
func (s *Store) checkRun(ctx context.Context, id string) (exists bool, _ error) {
	if id == "" {
		return false, nil
	}
	status, err := s.Status(ctx, id)
	if err == nil && status.State != "" && status.State != protocol.ExecutionOpen {
		err = protocol.Errorf(protocol.CodeExecutionClosed, "execution %s has the state %s and accepts no messages: use another execution id", id, status.State)
	}
	return status.State != "", err
}

// define applies a request to a record and reports whether the record has changed.
func (s *Store) define(ctx context.Context, r *record, q *wire.ScheduleAddRequest) (bool, error) {
	now, keepsTicks := meshtime.Now(), r.exists() && haveSameTicks(&r.ScheduleSpec, &q.ScheduleSpec)
	switch {
	case !r.exists():
		if err := s.checkCapacity(ctx); err != nil {
			return false, err
		}
		r.Salt = rand.Text()
	case haveSameDefinition(&r.ScheduleSpec, &q.ScheduleSpec):
		return false, nil
	case !q.Replace:
		return false, protocol.Errorf(protocol.CodeConflict, "schedule %s exists with a different definition: replace it (--replace), or choose another name", q.Name)
	}
	switch {
	case keepsTicks: // a tick that is due during a deployment must not be lost
	case r.exists() && r.Paused: // nor one that waits for the resume
		r.changeTicks(now)
	default:
		r.Cursor, r.RewoundFrom, r.NotBefore = now, time.Time{}, time.Time{}
	}
	r.HasSeenRun = r.exists() && r.hasSeenRun() && scope.ExecutionOf(r.Queue) == scope.ExecutionOf(q.Queue)
	r.ScheduleSpec, r.Actor, r.User, r.UpdatedAt = q.ScheduleSpec, truncate(q.Actor, maxActorBytes), mesh.UserOf(ctx), now
	r.Removed, r.Failing = false, false
	return true, nil
}

func (s *Store) checkCapacity(ctx context.Context) error {
	keys, err := s.Bucket.Keys(ctx, allKeys)
	if len(keys) >= wire.MaxSchedules {
		return protocol.Errorf(protocol.CodeLimitExceeded, "the mesh has reached its limit of %d schedules: remove one, or let one schedule's handler publish several messages", wire.MaxSchedules)
	}
	return err
}

func (s *Store) list(ctx context.Context, q wire.SchedulesRequest) (wire.SchedulesPage, error) {
	page := wire.SchedulesPage{Schedules: []wire.Schedule{}}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	keys, err := s.Bucket.Keys(ctx, allKeys)
	if err := cmp.Or(q.Applications.Check(), err); err != nil {
		return page, err
	}
	slices.Sort(keys)
	size := 0
	for _, key := range keys {
		name := strings.TrimPrefix(key, keyPrefix)
		if name <= q.After || !q.Applications.HasSchedule(name) {
			continue
		}
		if page.More = size >= pageBytes; page.More {
			break
		}
		r, err := load(ctx, s.Bucket, name)
		if err != nil {
			return page, err
		}
		if !r.isListed() {
			continue
		}
		encoded, err := json.Marshal(r.Schedule)
		if err != nil {
			return page, err
		}
		size += len(encoded)
		page.Schedules = append(page.Schedules, r.view())
	}
	return page, nil
}

func (s *Store) show(ctx context.Context, q wire.ScheduleRequest) (wire.Schedule, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	r, err := loadListed(ctx, s.Bucket, q.Name)
	if err != nil {
		return wire.Schedule{}, err
	}
	return r.view(), nil
}

func (s *Store) remove(ctx context.Context, q wire.ScheduleRemoveRequest) (protocol.Empty, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if isDeclaredName(q.Name) {
		if err := s.CheckUndeclared(ctx, q.Name); err != nil {
			return protocol.Empty{}, err
		}
	}
	for {
		r, err := loadListed(ctx, s.Bucket, q.Name)
		if err != nil {
			return protocol.Empty{}, err
		}
		if err := discard(ctx, s.Bucket, r); !errors.Is(err, kvdoc.ErrConflict) {
			return protocol.Empty{}, err
		}
	}
}

// discard marks a record as removed and then purges it up to that revision. Deleting the key instead could also delete a
// schedule of the same name that is added in the meantime. It returns kvdoc.ErrConflict if the stored record has changed.
func discard(ctx context.Context, b Bucket, r *record) error {
	marker := &record{Header: r.Header, Name: r.Name, Removed: true, revision: r.revision}
	err := save(ctx, b, marker)
	if err == nil {
		_ = b.PurgeThrough(ctx, keyPrefix+r.Name, marker.revision) // if this fails, a Runner purges the record
	}
	return err
}

// truncate shortens text to at most limit bytes of valid UTF-8.
func truncate(text string, limit int) string {
	return strings.ToValidUTF8(text[:min(len(text), limit)], "")
}
