package dlq

import (
	"context"
	"sync"

	"github.com/waybill-mq/waybill/internal/wire"
)

// maxRunningFilters limits the filters that a process evaluates at once for one application. An evaluation parses a whole
// payload, and admission.Budget counts neither that memory nor the CPU time.
const maxRunningFilters = 2

// runningFilters is shared by all shards, because they share the memory and the CPUs.
var runningFilters = filterSlots{byApplication: map[string]*applicationSlots{}}

// filterSlots limits concurrent filter evaluations separately for each application, so that the searches of one do not
// queue behind those of another. It is safe for concurrent use.
type filterSlots struct {
	mu            sync.Mutex
	byApplication map[string]*applicationSlots // of those that have a running or waiting evaluation
}

type applicationSlots struct {
	running chan struct{}
	users   int // running and waiting evaluations
}

// run calls evaluate once the first of applications has a free slot, or returns the error of ctx. Selectors without an
// application share one set of slots.
func (f *filterSlots) run(ctx context.Context, applications wire.Applications, evaluate func()) error {
	var key string
	if len(applications) > 0 {
		key = applications[0]
	}
	f.mu.Lock()
	slots := f.byApplication[key]
	if slots == nil {
		slots = &applicationSlots{running: make(chan struct{}, maxRunningFilters)}
		f.byApplication[key] = slots
	}
	slots.users++
	f.mu.Unlock()
	defer func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		slots.users--
		if slots.users == 0 {
			delete(f.byApplication, key)
		}
	}()
	select {
	case slots.running <- struct{}{}:
		defer func() { <-slots.running }()
		evaluate()
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
