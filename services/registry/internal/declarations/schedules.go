package declarations

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry/internal/schedules"
)

// resyncInterval is the time after which a registry compares the stored schedules with the workers although those have
// not changed. That repairs the outdated write of a registry that has then stopped.
const resyncInterval = time.Minute

// DeclarerSource is the part of workers.Directory that provides the declarations of the registered workers.
type DeclarerSource interface {
	Declarers(ctx context.Context) ([]*wire.Declarer, error)
	CachedDeclarers() []*wire.Declarer
}

// Schedules applies the cron schedules that applications declare. It is safe for concurrent use once its fields are set.
type Schedules struct {
	Store   schedules.Declared
	Workers DeclarerSource
	// StoredNames returns the names of the stored schedules without a request.
	StoredNames func() []string
	// BrokerKind returns the adapter name of the broker that stores a queue.
	BrokerKind func(queue string) string

	log     *slog.Logger
	changed chan struct{}

	mu      sync.Mutex
	applied map[string]appliedSchedules // by application
}

// appliedSchedules is the result of this registry's last election for an application.
type appliedSchedules struct {
	sets    string // describeSets of the workers
	at      time.Time
	winners map[string]schedules.Declaration
}

// parseSchedules validates the schedules of a registration, and adds them to w, which must have its queues.
func parseSchedules(w *wire.Declarer, declared []clientwire.DeclaredSchedule, user string) error {
	if len(declared) > wire.MaxApplicationSchedules {
		return tooManySchedules(w.Application, len(declared))
	}
	for _, d := range declared {
		s, err := schedules.Parse(w.Application, d)
		if err != nil {
			return err
		}
		if scheduleOf(w, s.Name) != nil {
			return protocol.Errorf(protocol.CodeInvalidArgs, "application %s declares the schedule %q twice: give one of them another name", w.Application, d.Name)
		}
		queue, _ := scope.NamedQueue(s.Queue)
		if o, isDeclared := w.Queues[queue]; isDeclared {
			if _, err := message.JobGroup(queue, &o, new(filter.Document).Input(s.Payload)); err != nil {
				return protocol.Errorf(protocol.CodeInvalidArgs, "application %s cannot declare the schedule %q: %s", w.Application, d.Name, protocol.AsError(err).Message)
			}
		}
		w.Schedules = append(w.Schedules, s)
	}
	if len(w.Schedules) == 0 {
		return nil
	}
	w.SchedulesDigest = versionOf(w.Schedules)
	if user != protocol.LocalUser {
		w.User = user
	}
	return nil
}

func tooManySchedules(application string, n int) error {
	return protocol.Errorf(protocol.CodeLimitExceeded, "the workers of application %s would declare %d schedules, exceeding its limit of %d: "+
		"let one schedule's handler enqueue several jobs", application, n, wire.MaxApplicationSchedules)
}

// scheduleOf returns the schedule of w that has the given full name, or nil.
func scheduleOf(w *wire.Declarer, name string) *wire.ScheduleSpec {
	if i := slices.IndexFunc(w.Schedules, func(s wire.ScheduleSpec) bool { return s.Name == name }); i >= 0 {
		return &w.Schedules[i]
	}
	return nil
}

// admit returns UNSUPPORTED or LIMIT_EXCEEDED if the mesh cannot run the schedules of a registering worker.
func (s *Schedules) admit(ctx context.Context, w *wire.Declarer) error {
	if len(w.Schedules) == 0 {
		return nil
	}
	if err := s.Store.Gate.Require(format.DeclaredSchedules); err != nil {
		return err
	}
	for _, spec := range w.Schedules {
		if spec.SkipIfPending && spec.Queue != "" && s.BrokerKind(spec.Queue) != protocol.BrokerBuiltin {
			return protocol.Errorf(protocol.CodeUnsupported, "the schedule %s cannot skip ticks, because the broker of %s has no unique keys: "+
				"route the queue to the builtin broker, or schedule a stage", spec.Name, spec.Queue)
		}
	}
	if n := len(candidatesOf(append(distinctSets(s.Workers.CachedDeclarers())[w.Application], w))); n > wire.MaxApplicationSchedules {
		return tooManySchedules(w.Application, n)
	}
	return s.Store.CheckRoom(ctx, w.Schedules)
}

// Run keeps the stored schedules up to date until ctx ends. It sends no request for an application without schedules.
func (s *Schedules) Run(ctx context.Context) {
	for wait := resyncInterval; ; {
		select {
		case <-ctx.Done():
			return
		case <-s.changed:
		case <-time.After(wait):
		}
		wait = resyncInterval
		byApplication := distinctSets(s.Workers.CachedDeclarers())
		for application, workers := range byApplication {
			if err := s.reconcile(ctx, application, workers); err != nil && ctx.Err() == nil {
				s.log.Warn("failed to apply declared schedules; retrying", "application", application, "error", err)
				wait = retryInterval
			}
		}
		s.mu.Lock()
		maps.DeleteFunc(s.applied, func(application string, _ appliedSchedules) bool { return byApplication[application] == nil })
		s.mu.Unlock()
	}
}

// apply stores the schedules that an application's registered workers declare.
func (s *Schedules) apply(ctx context.Context, application string) error {
	return s.reconcile(ctx, application, distinctSets(s.Workers.CachedDeclarers())[application])
}

// reconcile is like apply, given the distinctSets of the application's cached workers.
func (s *Schedules) reconcile(ctx context.Context, application string, cached []*wire.Declarer) error {
	isOwn := func(name string) bool { return scope.ApplicationOf(name) == application }
	last := s.lastApplied(application)
	isUnused := len(last.winners) == 0 && len(candidatesOf(cached)) == 0 && !slices.ContainsFunc(s.StoredNames(), isOwn)
	if isUnused || last.sets == describeSets(cached) && time.Since(last.at) < resyncInterval {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	next := appliedSchedules{at: time.Now()}
	winners, err := s.Store.Apply(ctx, application, func(ctx context.Context, versions map[string]map[string]int64) (map[string]schedules.Declaration, error) {
		all, err := s.Workers.Declarers(ctx)
		workers := distinctSets(all)[application]
		next.sets = describeSets(workers)
		return electSchedules(workers, versions), err
	})
	if next.winners = winners; err != nil {
		next = appliedSchedules{winners: last.winners} // some records may have changed
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.applied[application] = next
	return err
}

func (s *Schedules) lastApplied(application string) appliedSchedules {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.applied[application]
}

// warnings describes the schedules of a worker that are not in effect as it declares them.
func (s *Schedules) warnings(w *wire.Declarer) (warnings []string) {
	winners := s.lastApplied(w.Application).winners
	for _, spec := range w.Schedules {
		switch winner, found := winners[spec.Name]; {
		case winners == nil: // another registry has applied the declaration
		case !found:
			warnings = append(warnings, fmt.Sprintf("schedule %s: it does not run yet, because the limit of schedules has been reached", spec.Name))
		case versionOf(winner.Spec) != versionOf(spec):
			warnings = append(warnings, fmt.Sprintf("schedule %s: this worker's definition does not apply until the workers with a newer one, such as %q, have stopped", spec.Name, winner.Worker))
		}
	}
	return warnings
}

// CheckUndeclared returns CONFLICT if a registered worker declares the schedule with the given name.
func (s *Schedules) CheckUndeclared(ctx context.Context, name string) error {
	workers, err := s.Workers.Declarers(ctx)
	for _, w := range workers {
		if scheduleOf(w, name) != nil {
			return protocol.Errorf(protocol.CodeConflict, "cannot remove schedule %s: worker %q of application %s declares it; delete it from the code and deploy that", name, w.Worker, w.Application)
		}
	}
	return err
}

// distinctSets returns, by application, one worker for each set of schedules and each user, including the empty set. It
// is the one that started last, as in an election among all workers. The result is in the order in which they started.
func distinctSets(workers []*wire.Declarer) map[string][]*wire.Declarer {
	byApplication := map[string][]*wire.Declarer{}
	for _, w := range sortedByStart(workers) {
		isSame := func(other *wire.Declarer) bool {
			return other.SchedulesDigest == w.SchedulesDigest && other.User == w.User
		}
		byApplication[w.Application] = append(slices.DeleteFunc(byApplication[w.Application], isSame), w)
	}
	return byApplication
}

// describeSets returns a text that changes when an election among the distinctSets of an application can have another result.
func describeSets(workers []*wire.Declarer) string {
	sets := make([]string, len(workers))
	for i, w := range workers {
		sets[i] = w.SchedulesDigest + "/" + w.User
	}
	slices.Sort(sets)
	return strings.Join(sets, " ")
}

// candidatesOf returns the workers that declare each schedule, in their given order.
func candidatesOf(workers []*wire.Declarer) map[string][]*wire.Declarer {
	candidates := map[string][]*wire.Declarer{}
	for _, w := range workers {
		for i := range w.Schedules {
			candidates[w.Schedules[i].Name] = append(candidates[w.Schedules[i].Name], w)
		}
	}
	return candidates
}

// electSchedules implements schedules.Election for the distinctSets of an application, with the rule of election.
func electSchedules(workers []*wire.Declarer, stored map[string]map[string]int64) map[string]schedules.Declaration {
	if len(workers) == 0 {
		return nil
	}
	winners := map[string]schedules.Declaration{}
	for name, candidates := range candidatesOf(workers) {
		version := func(w *wire.Declarer) string { return versionOf(scheduleOf(w, name)) }
		w, versions := electNewest(candidates, stored[name], version, func(version string) string { return version })
		winners[name] = schedules.Declaration{Spec: *scheduleOf(w, name), Worker: w.Worker, User: w.User, Versions: versions}
	}
	return winners
}
