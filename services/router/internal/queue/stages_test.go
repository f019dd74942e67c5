package queue_test

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

func TestStages_MostSpecificAppliesAndIsPersisted(t *testing.T) {
	f := shardtest.New(t)
	retries := func(n int) wire.Declaration { return wire.Declaration{Applied: protocol.QueueOptions{MaxRetries: n}} }
	f.Queues.Stages.Replace(wire.Declarations{"*/a.retired": retries(9)})
	f.Queues.Stages.Replace(wire.Declarations{"*/a.r": retries(4), "t*/a.r": retries(5), "t1*/a.r": retries(6), "t1/a.r": retries(7)})
	next := shardtest.New(t)
	next.Queues.Ledger = f.Queues.Ledger
	next.Queues.RestoreOptions()
	for name, want := range map[string]int{"x/a.r": 4, "t2/a.r": 5, "t12/a.r": 6, "t1/a.r": 7, "x/a.retired": 0} {
		shardtest.Equal(t, name, next.Queues.Routes.Options("/queue/"+name).MaxRetries, want)
	}
}

func TestFences_BlockOwnQueuesUntilReleased(t *testing.T) {
	request := wire.FenceRequest{ID: "1", Key: "t*/a.r", Revision: 3}
	for name, release := range map[string]func(f *shardtest.Fixture){
		"request": func(f *shardtest.Fixture) { f.Queues.Fences.Update(wire.FenceRequest{ID: "1", Release: true}) },
		"timeout": func(f *shardtest.Fixture) { f.Advance(5 * time.Second) },
		"newer revision": func(f *shardtest.Fixture) {
			f.Queues.Fences.Advance(4)
			f.Queues.Fences.Update(request) // a late duplicate
		},
	} {
		f := shardtest.New(t)
		f.Queues.Fences.Update(request)
		f.Queues.Fences.Advance(3)
		for queue, want := range map[string]bool{"/queue/t1/a.r": true, "/queue/x/a.r": false, "/queue/t1/a.s": false, "/jobs/a.r": false} {
			shardtest.Equal(t, "blocks "+queue, f.Queues.Fences.Blocks(queue), want)
		}
		release(f)
		shardtest.Equal(t, "blocks after the "+name, f.Queues.Fences.Blocks("/queue/t1/a.r"), false)
	}
}
