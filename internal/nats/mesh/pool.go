package mesh

import (
	"sync"
	"time"
)

// poolIdleTime is how long a goroutine of a pool waits for its next function.
const poolIdleTime = 10 * time.Millisecond

// goroutinePool runs functions concurrently, and reuses goroutines so that each request need not grow a new stack.
type goroutinePool struct {
	owner *sync.WaitGroup
	idle  chan func() // unbuffered
}

// run calls f on an idle goroutine, or else on a new one. It never blocks.
func (p goroutinePool) run(f func()) {
	select {
	case p.idle <- f:
	default:
		p.owner.Go(func() { p.work(f) })
	}
}

func (p goroutinePool) work(f func()) {
	timer := time.NewTimer(poolIdleTime)
	for {
		f()
		timer.Reset(poolIdleTime)
		select {
		case f = <-p.idle:
		case <-timer.C:
			return
		}
	}
}
