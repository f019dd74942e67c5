//go:build integration

package rabbitmq_test

import (
	"crypto/sha256"
	"fmt"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// The test's exclusive queue stands for the lock of a reader whose node has failed.
func TestDeadLetters_IgnoreAbandonedLock(t *testing.T) {
	t.Parallel()
	p := startOn(t, live.SharedRabbitMQ(t))
	sum := sha256.Sum256([]byte("queue:e:r.dlq"))
	if _, err := p.channel().QueueDeclare(fmt.Sprintf("iii.reading.%x", sum[:12]), false, false, true, false, nil); err != nil {
		t.Fatal(err)
	}
	deliveries := p.work("e", "r", client.MaxRetries(1))
	p.publish("e", "r", "x")
	harness.Receive(t, "a delivery", deliveries).End <- errFails
	p.mesh.AwaitDead("e", "r", 1)
	if got := p.mesh.DeadLetters("/queue/e/r"); len(got) != 1 {
		t.Errorf("got %d dead letters, want 1", len(got))
	}
}
