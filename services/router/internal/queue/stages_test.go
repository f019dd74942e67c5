package queue_test

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

func TestStages_ArePersisted(t *testing.T) {
	f := shardtest.New(t)
	retries := func(n int) wire.Declaration { return wire.Declaration{Applied: protocol.QueueOptions{MaxRetries: n}} }
	f.Queues.Stages.Replace(wire.Declarations{"*/a.retired": retries(9)})
	f.Queues.Stages.Replace(wire.Declarations{"*/a.r": retries(4)})
	next := shardtest.New(t)
	next.Queues.Ledger = f.Queues.Ledger
	next.Queues.RestoreOptions()
	for name, want := range map[string]int{"x/a.r": 4, "t1/a.r": 4, "x/a.retired": 0} {
		shardtest.Equal(t, name, next.Queues.Routes.Options("/queue/"+name).MaxRetries, want)
	}
}

func TestFences_SurviveFailover(t *testing.T) {
	f := shardtest.New(t)
	failOver := func(loaded uint64) {
		previous := f.Queues.Ledger
		f = shardtest.New(t)
		f.Queues.Ledger = previous
		f.Queues.Fences.Restore(loaded)
	}
	f.Queues.Fences.Replace([]string{"a.q", "*/a.r"}, 3)
	failOver(3)
	for queue, want := range map[string]bool{"/queue/t1/a.r": true, "/jobs/a.q": true, "/queue/x/a.r": true, "/queue/t1/a.s": false, "/jobs/a.r": false} {
		shardtest.Equal(t, "blocks "+queue, f.Queues.Fences.Blocks(queue), want)
	}
	f.Queues.GetOrCreate("/queue/t1/a.r").AddStaged(1, 1)
	shardtest.Equal(t, "code during a publish", protocol.CodeOf(f.Queues.Fences.CheckIdle()), protocol.CodeUnavailable)
	f.Queues.Fences.Replace(nil, 4)
	failOver(3)
	shardtest.Equal(t, "blocks the stage after the fence", f.Queues.Fences.Blocks("/queue/t1/a.r"), false)
	shardtest.Equal(t, "blocks jobs under an old definition", f.Queues.Fences.Blocks("/jobs/a.q"), true)
	f.Queues.Fences.Replace(nil, 4)
	shardtest.Equal(t, "blocks jobs under the new definition", f.Queues.Fences.Blocks("/jobs/a.q"), false)
}

func TestStages_DoNotApplyToDiagnostics(t *testing.T) {
	t.Parallel()
	f := shardtest.New(t)
	f.Queues.Stages.Replace(wire.Declarations{"*/r": {Applied: protocol.QueueOptions{MaxRetries: 9}}})
	for execution, want := range map[string]int{"run": 9, scope.DiagnosisPrefix + "1": 0} {
		shardtest.Equal(t, execution, f.Queues.Routes.Options(scope.ScopedName(execution, "r")).MaxRetries, want)
	}
}
