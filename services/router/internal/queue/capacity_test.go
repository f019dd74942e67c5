package queue_test

import (
	"strconv"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

func TestCapacity_PrioritiesHoldAcrossFunctions(t *testing.T) {
	t.Parallel()
	s, w := newRouteShard(t), workers.JobWorker{Worker: &workers.Worker{ID: "w"}}
	w.Worker.Concurrency.Store(1)
	for _, id := range []string{"low", "high"} {
		served := clientwire.ServedFunction{Deliver: "deliver." + id,
			Namespace: protocol.DefaultNamespace, ID: id}
		w.Functions = append(w.Functions, served)
	}
	s.Jobs.ApplyDefinition("j", &protocol.QueueOptions{QueueConcurrency: 10, MaxPriority: 1})
	s.Jobs.SyncWorker(w)
	for _, priority := range []uint8{0, 1, 0, 1} {
		function := w.Functions[priority].ID
		e := s.NewEntry(s.Builtin, scope.JobsQueue("j"), 0, function)
		e.Priority, s.Builtin.Messages[e].Headers = priority, map[string][]string{protocol.HeaderFunction: {function}}
		s.Queues.Of(e).Add(e)
	}
	for _, want := range []string{"high", "high", "low", "low"} {
		shardtest.Equal(t, "deliveries", s.tick(), want)
		shardtest.Equal(t, "jobs that an idle worker could run", s.Queues.Lookup(scope.JobsQueue("j")).Waiting(nil).Deliverable, 0)
		s.finish()
	}
}

// jobWorker returns a worker of an application that serves the function "f".
func jobWorker(id string, capacity int32) workers.JobWorker {
	served := clientwire.ServedFunction{Deliver: "deliver.f",
		Concurrency: int(capacity),
		Namespace:   protocol.DefaultNamespace, ID: "f"}
	w := workers.JobWorker{Worker: &workers.Worker{ID: id}, Functions: []clientwire.ServedFunction{served}}
	w.Worker.Concurrency.Store(capacity)
	return w
}

// addJobs declares a queue without options, and adds n jobs of the function "f". Their body is the queue's name.
func (s *routeShard) addJobs(name string, n int) {
	s.Jobs.ApplyDefinition(name, new(protocol.QueueOptions))
	for range n {
		e := s.NewEntry(s.Builtin, scope.JobsQueue(name), 0, name)
		s.Builtin.Messages[e].Headers = map[string][]string{protocol.HeaderFunction: {"f"}}
		s.Queues.Of(e).Add(e)
	}
}

func TestCapacity_GrowsWithTheWorkers(t *testing.T) {
	t.Parallel()
	s := newRouteShard(t)
	s.addJobs("j", 100)
	for n := 1; n <= 4; n++ {
		s.Jobs.SyncWorker(jobWorker(strconv.Itoa(n), 10))
		s.tick()
		shardtest.Equal(t, "jobs in flight", len(s.releases), 10*n)
		shardtest.Equal(t, "window on a remote broker", s.Queues.Lookup(scope.JobsQueue("j")).Demand().Window, 10*n+queue.RemotePrefetch)
	}
}

func TestCapacity_CoversAllQueuesInTurns(t *testing.T) {
	t.Parallel()
	const queues, capacity = 500, 10
	shards, w := []*routeShard{newRouteShard(t), newRouteShard(t)}, jobWorker("w", capacity)
	for _, s := range shards {
		s.Jobs.SyncWorker(w)
	}
	for i := range queues {
		shards[i%2].addJobs("j"+strconv.Itoa(i), 20)
	}
	starts := map[string]int{}
	for range 3 * queues / capacity {
		delivered := strings.Fields(shards[0].tick() + " " + shards[1].tick())
		shardtest.Equal(t, "jobs in flight", len(delivered), capacity)
		for _, name := range delivered {
			starts[name]++
		}
		shards[0].finish()
		shards[1].finish()
	}
	shardtest.Equal(t, "queues with a start", len(starts), queues)
	for name, n := range starts {
		if n < 2 || n > 4 {
			t.Errorf("starts of %s: got %d, want 2 to 4", name, n)
		}
	}
	shards[0].tick()
	shards[0].Jobs.Close()
	shardtest.Equal(t, "jobs in flight after a shard has closed", len(strings.Fields(shards[1].tick())), capacity)
}
