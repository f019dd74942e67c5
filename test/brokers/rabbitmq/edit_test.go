//go:build integration

package rabbitmq_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestDeadLetters_BalanceAfterEdit(t *testing.T) {
	t.Parallel()
	m := startMesh(t, live.SharedRabbitMQ(t).VirtualHost(t))
	file := filepath.Join(t.TempDir(), "input")
	if err := os.WriteFile(file, []byte("fixed"), 0o600); err != nil {
		t.Fatal(err)
	}
	c := m.Connect()
	if _, err := c.Work(t.Context(), "e", "r", func(context.Context, *client.Delivery) error { return client.Reject(errors.New("no")) }); err != nil {
		t.Fatal(err)
	}
	harness.Await(t, "the consumer", func() bool { return m.Queue("e", "r").Consumers == 1 })
	inMesh := harness.Publish(t, c, client.Queue("e", "r"), "x", client.Delay(time.Millisecond)) // it never enters the broker
	ids := append([]string{inMesh.MessageID}, m.PublishNumbers(c, client.Queue("e", "r"), 2)...)
	m.AwaitDead("e", "r", 3)
	original := m.DeadLetter(ids[0]).Payload
	if r := m.Run("dlq", "edit", ids[0], "--payload", file); r.Code != 0 {
		t.Fatalf("dlq edit: exit code %d: %s", r.Code, r.Stderr)
	}
	m.AwaitDead("e", "r", 3)
	if r := m.Balanced(); len(r.Routes) != 1 || r.Routes[0].Live != 3 {
		t.Errorf("got %+v, want one route with 3 live messages", r.Routes)
	}

	m.Kill()
	m.Restart()
	m.AwaitDead("e", "r", 3)
	if got := m.DeadLetter(ids[0]); string(got.Payload) != "fixed" || !bytes.Equal(got.OriginalPayload, original) {
		t.Errorf("got %+v, want the edited and the original payload", got)
	}
}
