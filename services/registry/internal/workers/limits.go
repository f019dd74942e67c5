package workers

import (
	"cmp"
	"sync"

	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// footprint is what one or more workers count toward their user's limits.
type footprint struct{ workers, subscriptions, functions int }

func (f footprint) plus(o footprint) footprint {
	return footprint{f.workers + o.workers, f.subscriptions + o.subscriptions, f.functions + o.functions}
}

func (f footprint) atLeast(o footprint) footprint {
	return footprint{max(f.workers, o.workers), max(f.subscriptions, o.subscriptions), max(f.functions, o.functions)}
}

// registrationLimits applies the limits on each user's workers, subscriptions and functions. It
// counts the cached records and this registry's registrations in progress, but not those in progress
// on other registries. It is safe for concurrent use.
type registrationLimits struct {
	cache *workerCache

	mu      sync.Mutex
	pending map[*clientwire.RegisterRequest]struct{}
}

// admit returns LIMIT_EXCEEDED if a registration, whose worker id must be qualified, would take u
// above a limit. Otherwise it counts the registration until done is called, by which time the record
// must be cached if it was stored.
func (l *registrationLimits) admit(u *wire.User, h *clientwire.RegisterRequest) (done func(), err error) {
	if access.LimitOf(u, wire.LimitWorkers) == 0 {
		return func() {}, nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	byWorker := l.cache.footprints(u.Name)
	requested := func(r *clientwire.RegisterRequest) footprint {
		return footprint{1, len(r.Subscriptions), len(r.Functions)}
	}
	for other := range l.pending {
		if user, _ := clientwire.SplitWorker(other.WorkerID); user == u.Name {
			byWorker[other.WorkerID] = byWorker[other.WorkerID].atLeast(requested(other))
		}
	}
	var others footprint
	for id, f := range byWorker {
		if id != h.WorkerID {
			others = others.plus(f)
		}
	}
	before, after := others.plus(byWorker[h.WorkerID]), others.plus(requested(h))
	if err := cmp.Or(
		access.CheckLimit(u, wire.LimitWorkers, before.workers, after.workers),
		access.CheckLimit(u, wire.LimitSubscriptions, before.subscriptions, after.subscriptions),
		access.CheckLimit(u, wire.LimitFunctions, before.functions, after.functions),
	); err != nil {
		return nil, err
	}
	l.pending[h] = struct{}{}
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.pending, h)
	}, nil
}
