//go:build integration

package skew_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// The test is not parallel, because a broker that is starved of CPU misses its heartbeats.
func TestRabbitMQ_UpgradesRollsBackAndFinalizes(t *testing.T) {
	old, next := harness.Baseline(t), buildUnderTest(t)
	rabbit := live.StartRabbitMQ(t)
	amqp := rabbit.VirtualHost(t)
	d := startDeployment(t, old, next, "adapter: {name: rabbitmq, config: {amqp_url: '"+amqp+"'}}\n")
	url := d.mesh.URL
	replace := func(step string, from, to *harness.Build) {
		run(t, from, url, "pub", "queue", step+"/ready", "ready-payload")
		run(t, from, url, "pub", "queue", step+"/delayed", "delayed-payload", "--delay", "1h")
		d.deploy(step, all(to))
		run(t, to, url, "message", "delayed", "release", step+"/delayed")
		for _, route := range []string{"ready", "delayed"} {
			expect(t, to, url, route+"-payload", "work", step+"/"+route, "--count", "1")
		}
	}
	d.finalizeDuringRuns(next, func() {
		replace("upgrade", old, next)
		replace("rollback", next, old)
		replace("second-upgrade", old, next)
	})
	d.workload.Finish()
	sums := harness.StartSumFleet(t, d.mesh.Mesh)
	sums.StartRuns(harness.SumVariants)
	sums.CheckSums()
	if got := rabbit.Control(t, "list_queues", "--vhost", amqp[strings.LastIndex(amqp, "/")+1:], "name"); !strings.Contains(got, "standard0") {
		t.Errorf("got these queues on RabbitMQ, want those of the workload:\n%s", got)
	}
}

// finalizeDuringRuns calls upgrade, which must leave the services on next, and finalizes, while executions have ready,
// running and delayed messages. Each execution must succeed, but only after all of its input has reached the last
// stage.
func (d *deployment) finalizeDuringRuns(next *harness.Build, upgrade func()) {
	t, c, url := d.t, d.mesh.Connect(), d.mesh.URL
	finalized, inputs := make(chan struct{}), map[string][]string{}
	var finished sync.Map
	_, err := c.WorkAll(t.Context(), "held", func(ctx context.Context, m *client.Delivery) error {
		select {
		case <-finalized:
			return m.Emit("last", m.Data)
		case <-ctx.Done():
			return ctx.Err()
		}
	}, client.Concurrency(2), client.Timeout(time.Hour))
	must(t, err)
	_, err = c.WorkAll(t.Context(), "last", func(_ context.Context, m *client.Delivery) error {
		finished.Store(string(m.Data), true)
		return nil
	})
	must(t, err)
	feed := func(executions ...string) {
		for _, execution := range executions {
			for _, opts := range [][]client.PublishOption{nil, nil, nil, {client.Delay(time.Hour)}} {
				payload := fmt.Sprint(execution, "/", len(inputs[execution]))
				harness.Publish(t, c, client.Queue(execution, "held"), payload, opts...)
				inputs[execution] = append(inputs[execution], payload)
			}
		}
	}
	feed("closed-before", "always-open")
	run(t, next, url, "execution", "close", "closed-before")
	upgrade()
	d.mesh.Build = next // finalization requires every process to be upgraded
	d.mesh.KillNATS()
	d.mesh.RestartNATS()
	d.workload.Exercise()
	feed("begun-between", "always-open")
	run(t, next, url, "mesh", "upgrade", "finalize")
	feed("begun-after", "always-open")
	close(finalized)
	ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
	defer cancel()
	for execution, payloads := range inputs {
		run(t, next, url, "execution", "close", execution)
		run(t, next, url, "message", "delayed", "release", execution+"/held")
		if got, err := c.WaitExecution(ctx, execution); err != nil || got.State != protocol.ExecutionSucceeded {
			t.Errorf("got %+v and %v, want success", got, err)
		}
		for _, payload := range payloads {
			if _, ok := finished.Load(payload); !ok {
				t.Errorf("%s: got no delivery to the last stage, want one before the outcome", payload)
			}
		}
	}
}
