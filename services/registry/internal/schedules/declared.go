package schedules

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// endedRetention is how long a schedule keeps its position after no worker declares it anymore. If a worker declares it
// again, as after a crash of the only worker with the new version, the gap counts as an outage.
const endedRetention = time.Hour

// Declaration is the definition that applies to a declared schedule.
type Declaration struct {
	Spec wire.ScheduleSpec
	// Worker declares Spec, and is connected as User, which is empty on a mesh without authentication.
	Worker, User string
	// Versions is like wire.Declaration.Versions.
	Versions map[string]int64
}

// Election returns what an application's registered workers declare, by the names of the schedules. versions holds the
// stored Declaration.Versions. It returns nil if the application has no worker.
type Election func(ctx context.Context, versions map[string]map[string]int64) (map[string]Declaration, error)

// Declared stores the schedules that applications declare. It is safe for concurrent use, also by several registries.
type Declared struct {
	Bucket Bucket
	Gate   *format.Gate
}

// CheckRoom returns LIMIT_EXCEEDED if those of the schedules that do not exist would exceed the mesh's limit.
func (d Declared) CheckRoom(ctx context.Context, specs []wire.ScheduleSpec) error {
	keys, err := d.Bucket.Keys(ctx, allKeys)
	added := 0
	for i := range specs {
		if !slices.Contains(keys, keyPrefix+specs[i].Name) {
			added++
		}
	}
	if added > 0 && len(keys)+added > wire.MaxSchedules {
		return protocol.Errorf(protocol.CodeLimitExceeded, "%d more schedules would exceed the mesh's limit of %d, which also counts those that have ended within the last hour: "+
			"remove some (waybill schedule ls), or let one schedule's handler enqueue several jobs", added, wire.MaxSchedules)
	}
	return err
}

// Apply makes an application's stored schedules match the result of elect. It returns the declarations that are in
// effect, which lack any new schedule for which there is no room.
func (d Declared) Apply(ctx context.Context, application string, elect Election) (map[string]Declaration, error) {
	for {
		if applied, err := d.tryApply(ctx, application, elect); !errors.Is(err, kvdoc.ErrConflict) {
			return applied, err
		}
	}
}

func (d Declared) tryApply(ctx context.Context, application string, elect Election) (map[string]Declaration, error) {
	records, others, err := d.loadAll(ctx, application)
	if err != nil {
		return nil, err
	}
	versions := map[string]map[string]int64{}
	for name, r := range records {
		versions[name] = r.Versions
	}
	// The workers are read after the records, so a write never replaces one that is based on newer workers.
	wanted, err := elect(ctx, versions)
	if err != nil || wanted == nil {
		return nil, err
	}
	spare, err := d.endUndeclared(ctx, records, wanted)
	if err != nil {
		return nil, err
	}
	room := min(wire.MaxApplicationSchedules, wire.MaxSchedules-others) - len(records)
	for _, name := range slices.Sorted(maps.Keys(wanted)) {
		r := records[name]
		switch {
		case r != nil:
		case room > 0:
			r, room = &record{}, room-1
		case len(spare) > 0:
			err = discard(ctx, d.Bucket, spare[0])
			r, spare = &record{}, spare[1:]
		default:
			delete(wanted, name)
			continue
		}
		if err == nil {
			err = d.store(ctx, r, wanted[name])
		}
		if err != nil {
			return nil, err
		}
	}
	return wanted, nil
}

// loadAll returns the records of an application by name, and the number of all other schedules.
func (d Declared) loadAll(ctx context.Context, application string) (records map[string]*record, others int, _ error) {
	keys, err := d.Bucket.Keys(ctx, allKeys)
	records = map[string]*record{}
	for _, key := range keys {
		name := strings.TrimPrefix(key, keyPrefix)
		if scope.ApplicationOf(name) != application {
			others++
			continue
		}
		r, err := load(ctx, d.Bucket, name)
		if err != nil {
			return nil, 0, err
		}
		records[name] = r
	}
	return records, others, err
}

// endUndeclared ends the schedules that are not wanted, and returns them in the order in which they have ended. Paused
// ones come last, because discarding one also discards its pause.
func (d Declared) endUndeclared(ctx context.Context, records map[string]*record, wanted map[string]Declaration) (ended []*record, _ error) {
	for name, r := range records {
		if _, isWanted := wanted[name]; isWanted || !r.exists() {
			continue
		}
		if r.EndedAt.IsZero() {
			r.EndedAt = meshtime.Now()
			if err := save(ctx, d.Bucket, r); err != nil {
				return nil, err
			}
		}
		ended = append(ended, r)
	}
	slices.SortFunc(ended, func(a, b *record) int { return cmp.Or(a.PausedAt.Compare(b.PausedAt), a.EndedAt.Compare(b.EndedAt)) })
	return ended, nil
}

// store applies a declaration to a record, which may not exist, and saves the record if it has changed.
func (d Declared) store(ctx context.Context, r *record, wanted Declaration) error {
	now := meshtime.Now()
	isSame := r.isActive() && r.User == wanted.User && haveSameDefinition(&r.ScheduleSpec, &wanted.Spec)
	switch {
	case isSame && maps.Equal(r.Versions, wanted.Versions):
		return nil
	case !r.exists():
		*r = record{Salt: rand.Text(), Cursor: now, revision: r.revision}
	case !haveSameTicks(&r.ScheduleSpec, &wanted.Spec):
		r.changeTicks(now)
	}
	if !isSame {
		r.ScheduleSpec, r.Application, r.UpdatedAt, r.EndedAt = wanted.Spec, scope.ApplicationOf(wanted.Spec.Name), now, time.Time{}
		r.Actor, r.User = truncate(wanted.Worker, maxActorBytes), wanted.User
	}
	r.Versions = wanted.Versions
	if err := r.Require(d.Gate, format.DeclaredSchedules); err != nil {
		return err
	}
	return save(ctx, d.Bucket, r)
}

// earlierTicks is the expression that a declared schedule had until a change.
type earlierTicks struct {
	Cron     string    `json:"cron"`
	TimeZone string    `json:"time_zone,omitempty"`
	Until    time.Time `json:"until"`
}

// changeTicks records that r's expression applies only until now. The cursor and any claim remain, so a tick that is due is
// still published once. The next expression adds no tick to the past.
func (r *record) changeTicks(now time.Time) {
	if e := r.Earlier; e != nil {
		if c, err := r.calendar(); err == nil && !c.next(r.Cursor).After(e.Until) {
			return // a tick from before the previous change is still pending
		}
	}
	r.Earlier = &earlierTicks{Cron: r.Cron, TimeZone: r.TimeZone, Until: now}
}

// calendar returns the ticks of r, including those before its last change and none after its end.
func (r *record) calendar() (*calendar, error) {
	c, err := parseCalendar(r.Cron, r.TimeZone)
	if err != nil {
		return nil, err
	}
	c.end, c.pauses = r.EndedAt, r.Pauses
	if e := r.Earlier; e != nil {
		if c.earlier, err = parseCalendar(e.Cron, e.TimeZone); err != nil {
			return nil, err
		}
		c.earlier.end = e.Until
	}
	return c, nil
}

// isActive reports whether r exists and has not ended.
func (r *record) isActive() bool { return r.exists() && r.EndedAt.IsZero() }

// isListed reports whether requests can see r. A paused schedule outlasts its end, so that a rollback and a later
// deployment do not undo the pause.
func (r *record) isListed() bool { return r.isActive() || r.exists() && r.Paused }

// hasExpired reports whether r has ended and no longer needs its position or its pause.
func (r *record) hasExpired(now time.Time) bool {
	return !r.Paused && !r.EndedAt.IsZero() && now.Sub(r.EndedAt) >= endedRetention
}
