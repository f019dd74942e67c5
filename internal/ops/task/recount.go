package task

import (
	"context"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
)

// recountWait limits how long a read waits for new counts. Slower ones appear in a later read.
const recountWait = time.Second

// recountState paces the counts of the failed messages of a task that is not running. Manager.mu guards it.
type recountState struct {
	inProgress bool
	endedAt    time.Time
	took       time.Duration // of the last successful count
}

// recount updates FailedAgain of the selected tasks that are not running. A message fails again only after its last
// attempt, which can be days after its task has ended, so the count is made on demand and needs no write.
//
// The counts for one selection take at most about 1/checkSpacing of the time, however often it is read.
func (m *Manager) recount(ctx context.Context, isSelected func(*wire.Task) bool) {
	done := m.startRecount(isSelected)
	if done == nil {
		return
	}
	select {
	case <-done:
	case <-time.After(recountWait):
	case <-ctx.Done():
	}
}

// startRecount returns a channel that is closed after the counts, or nil if none is due.
func (m *Manager) startRecount(isSelected func(*wire.Task) bool) <-chan struct{} {
	m.mu.Lock()
	defer m.mu.Unlock()
	var selected, due []*entry
	var cost time.Duration
	for _, e := range m.tasks {
		if t := &e.Task; t.State != wire.TaskRunning && t.MaxFailedPercent > 0 && m.o.Kinds[t.Kind] != nil && isSelected(t) {
			selected, cost = append(selected, e), cost+e.recount.took
		}
	}
	if m.stopping.Err() != nil {
		return nil
	}
	for _, e := range selected {
		if !e.recount.inProgress && time.Since(e.recount.endedAt) >= max(checkInterval, checkSpacing*cost) {
			e.recount.inProgress, due = true, append(due, e)
		}
	}
	if len(due) == 0 {
		return nil
	}
	done := make(chan struct{})
	m.runners.Go(func() {
		defer close(done)
		for _, e := range due {
			m.recountOne(e)
		}
	})
	return done
}

// recountOne keeps the previous count if a shard or broker is unavailable.
func (m *Manager) recountOne(e *entry) {
	m.mu.Lock()
	t := e.Task
	m.mu.Unlock()
	ctx, cancel := context.WithTimeout(m.stopping, callTimeout)
	defer cancel()
	began := time.Now()
	failed, err := m.o.Kinds[t.Kind].Check(ctx, &t)
	m.mu.Lock()
	defer m.mu.Unlock()
	e.recount.inProgress, e.recount.endedAt = false, time.Now()
	if err == nil && e.Task.State != wire.TaskRunning {
		e.Task.FailedAgain, e.recount.took = failed, time.Since(began)
	}
}
