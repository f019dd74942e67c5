//go:build integration

package scale_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/test/harness"
)

// The node has the memory limit of a container with 1 GiB. A soak run fills the memory quota, and an ordinary run a
// small queue limit.
func TestFullBacklog_SurvivesRetriesDeadLettersAndRestart(t *testing.T) {
	const queue, function, container = "shop.mails", "send", 1024 * mebibyte
	parallelUnlessSoak(t)
	promised := int64(soakOr(t, 870_000, 2000))
	m := harness.StartWithEnv(t, []string{"GOMEMLIMIT=716MiB", fmt.Sprint("WAYBILL_LIMITS_QUEUE_MESSAGES=", soakOr(t, 0, promised))})
	began := time.Now()
	await := func(state string, isReached func(wire.QueueInfo) bool) {
		t.Helper()
		harness.AwaitWithin(t, handlerTimeout, state, func() bool {
			q := m.QueueNamed(scope.JobsQueue(queue))
			return q.InHandover == 0 && isReached(q)
		})
		memory := m.Process().Memory()
		logResultf(t, "%s after %v: %d MiB, peak %d MiB", state, time.Since(began).Round(time.Second), memory.Now/mebibyte, memory.Peak/mebibyte)
		checkBound(t, "memory of "+state, memory.Peak, container)
	}

	c := m.Connect(client.Logger(slog.New(slog.DiscardHandler)))
	if _, err := c.Define(t.Context(), queue, client.MaxRetries(2), client.Backoff(time.Duration(soakOr(t, 30, 1))*time.Second)); err != nil {
		t.Fatal(err)
	}
	job := client.Message{To: client.Job(queue, protocol.DefaultNamespace, function), Data: fmt.Appendf(nil, `"%0126d"`, 0)}
	stored := fillQuota(t, m, job, 2*int(promised))
	if stored < promised {
		t.Errorf("stored %d jobs, want at least %d", stored, promised)
	}
	await(fmt.Sprint(stored, " ready jobs"), func(q wire.QueueInfo) bool { return q.Ready == stored })

	_, err := c.Handle(t.Context(), protocol.DefaultNamespace, function, func(ctx context.Context, _ []byte) ([]byte, error) {
		name := strings.Map(func(r rune) rune { return 'g' + r%20 }, client.JobFromContext(ctx).ID) // a cause ignores digits
		return nil, fmt.Errorf("customer %s: %w", name, errHandler)
	}, client.Concurrency(1024))
	if err != nil {
		t.Fatal(err)
	}
	await("dead letters", func(q wire.QueueInfo) bool { return q.Dead == stored })
	if err := c.Close(t.Context()); err != nil {
		t.Fatal(err)
	}

	m.Kill()
	m.Restart()
	await("restarted node", func(q wire.QueueInfo) bool { return q.Dead == stored })
	m.StartTask(wire.TaskRedrive, wire.TaskStartRequest{Selector: wire.DLQSelector{Queue: scope.JobsQueue(queue)}})
	await("redriven jobs", func(q wire.QueueInfo) bool { return q.Ready == stored && q.Dead == 0 })
}
