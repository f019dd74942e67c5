package task

import (
	"cmp"
	"context"
	"encoding/json"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// MaxActive limits the tasks that are running or paused.
	MaxActive = 64
	// MaxFinished is the number of ended tasks that are kept. Those that ended first are deleted.
	MaxFinished = 100
	// applicationShare is the divisor of MaxActive and MaxFinished for the tasks that are limited to the same application.
	applicationShare = 8
	// maxNewRecordBytes leaves room for the cursor and the reason in a ledger's metadata entry.
	maxNewRecordBytes = 48 << 10
	maxReasonBytes    = 1 << 10
	maxPageBytes      = 512 << 10
	// batchGrace limits how long Pause, Cancel and Stop wait for a batch in progress.
	batchGrace = 3 * time.Second
)

// Options configures a Manager.
type Options struct {
	Store Store
	// StoreID identifies Store. It must stay the same across restarts and failovers, and must change
	// when Store is restored from a backup.
	StoreID string
	// Records holds the contents of Store, by task ID.
	Records map[string][]byte
	// Kinds holds the implementation for each value of wire.Task.Kind.
	Kinds  map[string]Kind
	Logger *slog.Logger // nil discards logs
}

// Manager stores and runs tasks. It is safe for concurrent use. After Stop, its methods return
// UNAVAILABLE.
type Manager struct {
	o Options
	// ctx ends the batches in progress. stopping is canceled earlier, and only prevents new ones.
	ctx, stopping context.Context
	abort, stop   context.CancelFunc
	runners       sync.WaitGroup

	mu    sync.Mutex
	tasks map[string]*entry
}

// entry is a task in memory. Manager.mu guards its fields.
type entry struct {
	Record

	// interrupt ends the waits of the task's current runner, and stopped is closed when that runner
	// has returned. Both are nil until the task first runs.
	interrupt context.CancelFunc
	stopped   chan struct{}
	recount   recountState
}

// restoredReason is the reason of a task that was running when a backup was taken.
const restoredReason = "restored from a backup that was taken while the task was running: resume or cancel it"

// Start returns a manager that continues the running tasks in o.Records. It pauses those that were
// restored from a backup, because the restore may be meant to undo them. The caller must call Stop.
func Start(o Options) *Manager {
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	m := &Manager{o: o, tasks: map[string]*entry{}}
	m.o.Records = nil
	m.ctx, m.abort = context.WithCancel(context.Background()) //nolint:gosec // Stop calls abort
	m.stopping, m.stop = context.WithCancel(m.ctx)
	m.mu.Lock()
	defer m.mu.Unlock()
	for id, value := range o.Records {
		e := &entry{}
		if err := kvdoc.Unmarshal(value, &e.Record); err != nil {
			o.Logger.Error("failed to read stored task", "task", id, "error", err)
			e.Record = Record{Task: wire.Task{ID: id, State: wire.TaskFailed, Reason: "the stored task is unreadable: " + err.Error()}}
		}
		e.Task.Unconfirmed += e.Reserved
		e.Reserved = 0
		m.tasks[id] = e
		if e.Task.State == wire.TaskRunning && e.StoreID != o.StoreID {
			// No write is needed, because the next manager finds the same difference.
			e.Task.State, e.Task.Reason = wire.TaskPaused, restoredReason
			o.Logger.Warn("paused a task that was restored from a backup", "task", id)
		}
		if e.Task.State == wire.TaskRunning {
			m.launch(e)
		}
	}
	return m
}

// Stop ends the runners and waits for them. Batches in progress may finish and store their results
// for up to 3 s or until ctx ends. Stop may be called more than once.
func (m *Manager) Stop(ctx context.Context) {
	m.mu.Lock() // orders Stop after any call of launch
	m.stop()
	m.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, batchGrace)
	defer cancel()
	context.AfterFunc(ctx, m.abort)
	m.runners.Wait()
}

// Add stores a new task and starts it. It sets the task's state and times. Adding the same ID again
// has no further effect. Add returns LIMIT_EXCEEDED if the task is too large or too many are active.
func (m *Manager) Add(ctx context.Context, r Record) (wire.Task, error) {
	if value, err := kvdoc.Marshal(&r); err != nil || len(value) > maxNewRecordBytes {
		return wire.Task{}, cmp.Or[error](err, protocol.Errorf(protocol.CodeLimitExceeded,
			"the task has %d bytes, which exceeds the limit of %d, and was not started: use fewer message ids or a shorter filter", len(value), maxNewRecordBytes))
	}
	return m.change(ctx, func() (*entry, error) {
		if e := m.tasks[r.Task.ID]; e != nil {
			return e, nil
		}
		active, related := 0, 0
		r.Task.State, r.Task.CreatedAt = wire.TaskRunning, meshtime.Now()
		for _, other := range m.tasks {
			if !other.Task.State.IsFinal() {
				active++
				if shareApplication(&r.Task, &other.Task) {
					related++
				}
			}
			if !r.Task.CreatedAt.After(other.Task.CreatedAt) { // List pages by this time, so it must be unique
				r.Task.CreatedAt = other.Task.CreatedAt.Add(time.Nanosecond)
			}
		}
		if active >= MaxActive || related >= MaxActive/applicationShare {
			return nil, protocol.Errorf(protocol.CodeLimitExceeded,
				"too many tasks are already running or paused (at most %d, and %d for one application), and no further task was started: "+
					"wait for one to end, or cancel one (waybill task ls, waybill task cancel)", MaxActive, MaxActive/applicationShare)
		}
		e := &entry{Record: r}
		m.tasks[r.Task.ID] = e
		m.launch(e)
		return e, nil
	})
}

// shareApplication reports whether an application is in the selectors of both tasks.
func shareApplication(a, b *wire.Task) bool {
	return slices.ContainsFunc(a.Selector.Applications, func(name string) bool { return slices.Contains(b.Selector.Applications, name) })
}

// find returns a task, or NOT_FOUND unless it exists and is limited to the given applications.
func (m *Manager) find(id string, applications wire.Applications) (*entry, error) {
	if e := m.tasks[id]; e != nil && applications.Covers(e.Task.Selector.Applications) {
		return e, nil
	}
	return nil, protocol.Errorf(protocol.CodeNotFound, "unknown task %.64q: run `waybill task ls` to list the tasks; at most the last %d that ended are kept", id, MaxFinished)
}

// Get returns a task, or NOT_FOUND.
func (m *Manager) Get(ctx context.Context, q wire.TaskRequest) (wire.Task, error) {
	m.recount(ctx, func(t *wire.Task) bool { return t.ID == q.ID && q.Applications.Covers(t.Selector.Applications) })
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.stopping.Err() != nil {
		return wire.Task{}, errStopped
	}
	e, err := m.find(q.ID, q.Applications)
	if err != nil {
		return wire.Task{}, err
	}
	return e.Task, nil
}

// List returns a page of tasks, newest first.
func (m *Manager) List(ctx context.Context, q wire.TasksRequest) (wire.TasksPage, error) {
	isListed := func(t *wire.Task) bool {
		return (q.Before.IsZero() || t.CreatedAt.Before(q.Before)) && q.Applications.Covers(t.Selector.Applications)
	}
	m.recount(ctx, isListed)
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.stopping.Err() != nil {
		return wire.TasksPage{}, errStopped
	}
	page, size := wire.TasksPage{Tasks: []wire.Task{}}, 0
	for _, e := range slices.SortedFunc(maps.Values(m.tasks), func(a, b *entry) int { return b.Task.CreatedAt.Compare(a.Task.CreatedAt) }) {
		if !isListed(&e.Task) {
			continue
		}
		value, err := json.Marshal(&e.Task)
		if err != nil {
			return page, err
		}
		if size += len(value); size > maxPageBytes {
			page.More = true
			break
		}
		page.Tasks = append(page.Tasks, e.Task)
	}
	return page, nil
}

// Pause pauses a task. It waits up to 3 s for the batch in progress, so that the returned counts are
// normally final. It returns CONFLICT if the task has ended.
func (m *Manager) Pause(ctx context.Context, q wire.TaskRequest) (wire.Task, error) {
	return m.halt(ctx, q, wire.TaskPaused)
}

// Cancel is like Pause, but ends the task. Messages that were processed stay processed.
func (m *Manager) Cancel(ctx context.Context, q wire.TaskRequest) (wire.Task, error) {
	return m.halt(ctx, q, wire.TaskCancelled)
}

func (m *Manager) halt(ctx context.Context, q wire.TaskRequest, state wire.TaskState) (wire.Task, error) {
	var halted *entry
	var stopped chan struct{}
	t, err := m.change(ctx, func() (_ *entry, err error) {
		if halted, err = m.findFor(q.ID, q.Applications, state); err != nil {
			return nil, err
		}
		if halted.Task.State != state {
			halted.Task.State, halted.Task.Reason = state, string(state)+" by "+cmp.Or(q.Actor, "an operator")
		}
		if stopped = halted.stopped; stopped != nil {
			halted.interrupt()
		}
		return halted, nil
	})
	if err != nil || stopped == nil {
		return t, err
	}
	select {
	case <-stopped:
	case <-time.After(batchGrace):
	case <-ctx.Done():
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return halted.Task, nil
}

// Resume continues a paused task, and applies the settings in q to a paused or running one. It returns
// CONFLICT if the task has ended.
func (m *Manager) Resume(ctx context.Context, q wire.TaskResumeRequest) (wire.Task, error) {
	if err := CheckSettings(0, q.Rate, q.MaxFailedPercent); err != nil {
		return wire.Task{}, err
	}
	return m.change(ctx, func() (*entry, error) {
		e, err := m.findFor(q.ID, q.Applications, wire.TaskRunning)
		if err != nil {
			return nil, err
		}
		t := &e.Task
		if q.MaxFailedPercent != 0 && t.MaxFailedPercent == 0 {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "the messages of a %s task cannot fail again: omit the percentage of failed messages", t.Kind)
		}
		rate := cmp.Or(q.Rate, t.Rate)
		restart := t.State == wire.TaskPaused || rate != t.Rate
		if t.State == wire.TaskPaused {
			t.State, t.Reason = wire.TaskRunning, ""
			e.DoneAtResume, e.FailedAtResume = t.Done, unknownCount
		}
		t.Rate, t.MaxFailedPercent = rate, cmp.Or(q.MaxFailedPercent, t.MaxFailedPercent)
		if restart {
			m.launch(e)
		}
		return e, nil
	})
}

// findFor returns the task with the given ID if it may change to the state next.
func (m *Manager) findFor(id string, applications wire.Applications, next wire.TaskState) (*entry, error) {
	e, err := m.find(id, applications)
	switch {
	case err != nil:
		return nil, err
	case e.Task.State.IsFinal() && e.Task.State != next:
		return nil, protocol.Errorf(protocol.CodeConflict, "task %s has already ended as %s: start a new task for any remaining messages", id, e.Task.State)
	default:
		return e, nil
	}
}

// change calls edit with m.mu held, stores the entry that it returns and waits for the write.
func (m *Manager) change(ctx context.Context, edit func() (*entry, error)) (wire.Task, error) {
	m.mu.Lock()
	if m.stopping.Err() != nil {
		m.mu.Unlock()
		return wire.Task{}, errStopped
	}
	e, err := edit()
	if err != nil {
		m.mu.Unlock()
		return wire.Task{}, err
	}
	wait := m.store(e)
	t := e.Task
	m.mu.Unlock()
	return t, wait(ctx)
}

// store queues a write of e, and the deletion of the tasks that exceed MaxFinished. m.mu must be held.
func (m *Manager) store(e *entry) (wait func(context.Context) error) {
	if m.tasks[e.Task.ID] != e { // a late result must not restore a deleted task
		return func(context.Context) error { return nil }
	}
	e.Task.UpdatedAt, e.Task.Reason = meshtime.Now(), message.Truncate(e.Task.Reason, maxReasonBytes)
	e.StoreID = m.o.StoreID
	value, err := kvdoc.Marshal(&e.Record)
	if err != nil {
		return func(context.Context) error { return err }
	}
	if e.Task.State.IsFinal() {
		older := slices.DeleteFunc(slices.Collect(maps.Values(m.tasks)), func(o *entry) bool { return o == e || !o.Task.State.IsFinal() })
		slices.SortFunc(older, func(a, b *entry) int { return a.Task.UpdatedAt.Compare(b.Task.UpdatedAt) })
		// An application that has used its share replaces its own tasks, so that it cannot displace all others.
		related := slices.DeleteFunc(slices.Clone(older), func(o *entry) bool { return !shareApplication(&e.Task, &o.Task) })
		if len(older) >= MaxFinished && len(related) >= MaxFinished/applicationShare {
			older = slices.Concat(related[:1], slices.DeleteFunc(older, func(o *entry) bool { return o == related[0] }))
		}
		for _, o := range older[:max(len(older)+1-MaxFinished, 0)] {
			delete(m.tasks, o.Task.ID)
			m.o.Store.Put(o.Task.ID, nil)
		}
	}
	return m.o.Store.Put(e.Task.ID, value)
}

// launch replaces the runner of e. The new runner starts after the previous one has finished its
// batch. m.mu must be held.
func (m *Manager) launch(e *entry) {
	previous, stopped := e.stopped, make(chan struct{})
	if previous != nil {
		e.interrupt()
	}
	ctx, interrupt := context.WithCancel(m.stopping)
	e.interrupt, e.stopped = interrupt, stopped
	r := &runner{m: m, e: e, kind: m.o.Kinds[e.Task.Kind], log: m.o.Logger.With("task", e.Task.ID)}
	m.runners.Go(func() {
		defer close(stopped)
		defer interrupt()
		if previous != nil {
			<-previous
		}
		r.run(ctx)
	})
}

var errStopped = protocol.Errorf(protocol.CodeUnavailable, "the tasks are moving to another instance; try again")
