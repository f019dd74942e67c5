package client

import "sync"

// maxIdleGoroutines limits the idle goroutines of a workerPool. Additional goroutines exit.
const maxIdleGoroutines = 256

// workerPool runs all handlers of a client on shared goroutines. It wakes one goroutine at a time,
// which wakes the next if tasks remain. The most recently active goroutine is woken first, so that
// short tasks run on few goroutines with warm CPU caches.
type workerPool struct {
	mu        sync.Mutex
	tasks     queue[func(*goroutine)]
	idle      []chan struct{}
	waking    bool // a goroutine was woken and has not started yet
	closed    bool
	idleGroup sync.WaitGroup // counts the idle goroutines
}

// run schedules f on a goroutine of the pool.
func (c *workerPool) run(f func(*goroutine)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.tasks.push(f)
	c.wakeOne()
}

// wakeOne wakes or starts a goroutine if tasks are queued. The caller must hold c.mu.
func (c *workerPool) wakeOne() {
	if c.waking || c.tasks.size() == 0 {
		return
	}
	c.waking = true
	n := len(c.idle)
	if n == 0 {
		go c.work()
		return
	}
	c.idle[n-1] <- struct{}{} // buffered, so it never blocks
	c.idle = c.idle[:n-1]
}

// work is the main loop of a pool goroutine.
func (c *workerPool) work() {
	wakeup, self := make(chan struct{}, 1), new(goroutine)
	for woken := true; woken; woken = c.park(wakeup) {
		c.markAwake()
		for f := c.next(); f != nil; f = c.next() {
			f(self)
		}
	}
}

func (c *workerPool) markAwake() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.waking = false
}

// next returns the next task, or nil if there is none.
func (c *workerPool) next() func(*goroutine) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.tasks.size() == 0 {
		return nil
	}
	f := c.tasks.pop()
	c.wakeOne()
	return f
}

// park blocks until the goroutine is woken. It returns false if the goroutine should exit.
func (c *workerPool) park(wakeup chan struct{}) bool {
	c.mu.Lock()
	if c.closed || len(c.idle) >= maxIdleGoroutines {
		c.mu.Unlock()
		return false
	}
	c.idle = append(c.idle, wakeup)
	c.idleGroup.Add(1)
	c.mu.Unlock()
	defer c.idleGroup.Done()
	_, woken := <-wakeup
	return woken
}

// close stops the idle goroutines. Busy goroutines exit when no tasks remain.
func (c *workerPool) close() {
	c.mu.Lock()
	c.closed = true
	for _, wakeup := range c.idle {
		close(wakeup)
	}
	c.idle = nil
	c.mu.Unlock()
	c.idleGroup.Wait()
}

// queue is an unbounded in-memory FIFO queue.
type queue[T any] struct {
	items []T
	head  int
}

func (q *queue[T]) size() int { return len(q.items) - q.head }

func (q *queue[T]) push(t T) { q.items = append(q.items, t) }

func (q *queue[T]) peek() T { return q.items[q.head] }

func (q *queue[T]) pop() T {
	var none T
	t := q.items[q.head]
	q.items[q.head] = none
	q.head++
	if q.head > len(q.items)/2 {
		n := copy(q.items, q.items[q.head:])
		clear(q.items[n:])
		q.items, q.head = q.items[:n], 0
	}
	return t
}

// takeAll removes and returns all items.
func (q *queue[T]) takeAll() []T {
	rest := append([]T(nil), q.items[q.head:]...)
	*q = queue[T]{}
	return rest
}
