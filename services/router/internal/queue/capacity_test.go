package queue_test

import (
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/shard/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

func TestCapacity_PrioritiesHoldAcrossFunctions(t *testing.T) {
	t.Parallel()
	s, w := newRouteShard(t), workers.JobWorker{Worker: &workers.Worker{ID: "w"}}
	w.Worker.Concurrency.Store(1)
	for _, id := range []string{"low", "high"} {
		served := clientwire.ServedFunction{Deliver: "deliver." + id}
		served.FunctionSpec = clientwire.FunctionSpec{Namespace: protocol.DefaultNamespace, ID: id}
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
