package client

import "sync"

// limiter starts jobs in order on a workerPool, with at most limit running at once.
type limiter[J any] struct {
	pool *workerPool
	run  func(J)

	mu     sync.Mutex
	queue  queue[J] // jobs that have not started
	limit  int
	busy   int  // slots in use
	alive  int  // goroutines that are running or scheduled
	waking bool // a goroutine was scheduled and has not started yet
	closed bool
	ended  chan struct{} // closed when the limiter is closed and has no goroutines
}

func newLimiter[J any](c *workerPool, limit int, run func(J)) *limiter[J] {
	return &limiter[J]{pool: c, run: run, limit: limit, ended: make(chan struct{})}
}

// submit queues a job. It returns false if the limiter is closed.
func (p *limiter[J]) submit(j J) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return false
	}
	p.queue.push(j)
	p.wake()
	return true
}

// wake schedules a goroutine if a job can start. Only one is scheduled at a time, and it schedules
// the next after taking a job, so that short jobs use few goroutines. The caller must hold p.mu.
func (p *limiter[J]) wake() {
	if p.waking || p.queue.size() == 0 || p.busy >= p.limit {
		return
	}
	p.waking = true
	p.alive++
	p.pool.run(p.work)
}

// work runs jobs until none can start.
func (p *limiter[J]) work(*goroutine) {
	defer p.leave()
	p.markAwake()
	for {
		j, ok := p.next()
		if !ok {
			return
		}
		p.run(j)
	}
}

// markAwake records that the scheduled goroutine has started.
func (p *limiter[J]) markAwake() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waking = false
}

// next takes a slot and the next job. It returns false if no job is queued or no slot is free.
func (p *limiter[J]) next() (j J, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.queue.size() == 0 || p.busy >= p.limit {
		return j, false
	}
	p.busy++
	j = p.queue.pop()
	p.wake()
	return j, true
}

// release frees the slot of a job that has finished.
func (p *limiter[J]) release() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.busy--
}

// leave unregisters an exiting goroutine. It also runs if a job calls runtime.Goexit.
func (p *limiter[J]) leave() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.alive--
	p.wake()
	p.endIfEmpty()
}

func (p *limiter[J]) endIfEmpty() {
	if p.closed && p.alive == 0 {
		close(p.ended)
	}
}

// close rejects further jobs. p.ended is closed once the accepted jobs have finished.
func (p *limiter[J]) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return
	}
	p.closed = true
	p.endIfEmpty()
}
