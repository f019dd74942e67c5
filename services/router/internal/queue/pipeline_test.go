package queue_test

import (
	"strconv"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/internal/shard/shardtest"
)

func TestPipelineOf_SelectsRelatedRoutesWithinLimits(t *testing.T) {
	f := shardtest.New(t)
	serve := func(routes ...string) {
		for _, route := range routes {
			w := allExecutions(1, wire.StoredOptions{})
			sub := w.Subscriptions["all"]
			sub.Route = route
			w.Subscriptions["all"] = sub
			f.Queues.Routes.SyncWorker(w)
		}
	}
	stages := wire.Declarations{"*/a.one": {}, "*/a.two": {}, "*/ab.one": {}}
	f.Queues.Stages.Replace(stages)
	serve("a.one", "x", "y")
	for first, want := range map[string]string{"a.one": "/queue/e/a.one /queue/e/a.two", "y": "/queue/e/x /queue/e/y", "unserved": ""} {
		shardtest.Equal(t, first, strings.Join(f.Queues.PipelineOf("/queue/e/"+first), " "), want)
	}
	for i := range 20 {
		serve("r" + strconv.Itoa(i))
		stages["*/a.s"+strconv.Itoa(i)] = wire.Declaration{}
	}
	f.Queues.Stages.Replace(stages)
	shardtest.Equal(t, "queues of a large application", len(f.Queues.PipelineOf("/queue/e/a.one")), 16)
	shardtest.Equal(t, "queues among many plain routes", len(f.Queues.PipelineOf("/queue/e/x")), 0)
}
