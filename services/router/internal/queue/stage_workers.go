package queue

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// StageWorker summarizes the subscriptions through which a worker can receive messages of the shard's executions.
type StageWorker struct {
	Applications []string // of their routes
	Timeout      int64    // the longest one, in nanoseconds
}

// StageWorkers returns the workers that can receive messages of the shard's executions.
func (cs *Consumers) StageWorkers() map[*workers.Worker]StageWorker {
	all := make(map[*workers.Worker]StageWorker)
	add := func(w *workers.Worker, queueName string, timeout int64) {
		s := all[w]
		if application := scope.ApplicationOf(queueName); !slices.Contains(s.Applications, application) {
			s.Applications = append(s.Applications, application)
		}
		s.Timeout = max(s.Timeout, timeout)
		all[w] = s
	}
	for w, consumers := range cs.byWorker {
		for _, c := range consumers {
			if scope.ExecutionOf(c.Queue) != "" {
				add(w, c.Queue, c.Timeout)
			}
		}
	}
	routes := &cs.Queues.Routes
	for w, subscriptions := range routes.byWorker {
		for _, s := range subscriptions {
			name := scope.ScopedName("any", s.Route)
			ms := cmp.Or(routes.Options(name).Merge(s.QueueOptions).TimeoutMs, protocol.DefaultTimeoutMs)
			add(w, name, min(ms, math.MaxInt64/int64(time.Millisecond))*int64(time.Millisecond))
		}
	}
	return all
}
