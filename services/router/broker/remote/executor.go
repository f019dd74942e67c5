package remote

import (
	"context"
	"sync"

	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// keyedExecutor runs slow tasks sequentially for each queue and concurrently across queues.
type keyedExecutor struct {
	mu    sync.Mutex
	tasks map[string][]func(ctx context.Context) // by queue; the first task may be running
	ready []string                               // queues whose first task has not started
	wake  chan struct{}
}

// newKeyedExecutor returns an executor that runs at most concurrency tasks at a time.
func newKeyedExecutor(concurrency int) *keyedExecutor {
	return &keyedExecutor{tasks: make(map[string][]func(ctx context.Context)), wake: make(chan struct{}, concurrency)}
}

// Do schedules f to run after the queue's earlier tasks.
func (q *keyedExecutor) Do(queue string, f func(ctx context.Context)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.tasks[queue] = append(q.tasks[queue], f)
	if len(q.tasks[queue]) == 1 {
		q.beginLocked(queue)
	}
}

func (q *keyedExecutor) beginLocked(queue string) {
	q.ready = append(q.ready, queue)
	driverutil.Signal(q.wake) // if the channel is full, all workers already have a wakeup pending
}

// Run executes tasks until ctx ends.
func (q *keyedExecutor) Run(ctx context.Context) {
	var all sync.WaitGroup
	for range cap(q.wake) {
		all.Go(func() { q.work(ctx) })
	}
	all.Wait()
}

func (q *keyedExecutor) work(ctx context.Context) {
	for {
		select {
		case <-q.wake:
		case <-ctx.Done():
			return
		}
		for queue, f := q.next(); f != nil && ctx.Err() == nil; queue, f = q.next() {
			f(ctx)
			q.done(queue)
		}
	}
}

// next returns a task that can start, or a nil function if there is none.
func (q *keyedExecutor) next() (queue string, f func(ctx context.Context)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.ready) == 0 {
		return "", nil
	}
	queue, q.ready = q.ready[0], q.ready[1:]
	return queue, q.tasks[queue][0]
}

func (q *keyedExecutor) done(queue string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.tasks[queue] = q.tasks[queue][1:]; len(q.tasks[queue]) > 0 {
		q.beginLocked(queue)
	} else {
		delete(q.tasks, queue)
	}
}
