package workers

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/registry/internal/registrytest"
)

// A publish that reaches the shard before the subscription would declare the queue without priorities.
func TestQueuesToConfirm_IncludesPriorityQueues(t *testing.T) {
	now := &workerDoc{Subscriptions: []wire.Subscription{
		{ID: "1", Execution: "e", Queue: "/queue/e/plain"},
		{ID: "2", Execution: "e", Queue: "/queue/e/urgent", MaxPriority: 9},
		{ID: "3", Execution: scope.AllExecutions, Queue: "/queue/*/urgent", MaxPriority: 9},
	}}
	want := []string{"/queue/e/urgent", "/queue/*/urgent"}
	registrytest.Equal(t, "queues of a new worker", queuesToConfirm(true, nil, now), want)
	registrytest.Equal(t, "queues of a known worker", changedQueues(true, &workerDoc{}, now), want)
	registrytest.Equal(t, "queues without a remote broker", len(queuesToConfirm(false, nil, now)), 0)
}
