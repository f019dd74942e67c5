//go:build integration

package rabbitmq_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/services/router/broker/brokertest/live"
)

func TestDeadLetters_BalanceAfterEditAndImport(t *testing.T) {
	t.Parallel()
	m := startMesh(t, live.SharedRabbitMQ(t).VirtualHost(t))
	run := func(args ...string) string {
		t.Helper()
		r := m.Run(args...)
		if r.Code != 0 {
			t.Fatalf("waybill %v: exit code %d: %s", args, r.Code, r.Stderr)
		}
		return r.Stdout
	}
	write := func(text string) string {
		t.Helper()
		name := filepath.Join(t.TempDir(), "input")
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return name
	}
	c := m.Connect()
	if _, err := c.Work(t.Context(), "e", "r", func(context.Context, *client.Delivery) error { return client.Reject(errors.New("no")) }); err != nil {
		t.Fatal(err)
	}
	ids := m.PublishNumbers(c, client.Queue("e", "r"), 3)
	m.AwaitDead("e", "r", 3)
	original := m.DeadLetter(ids[0]).Payload
	exported := run("dlq", "show", ids[1], "--json")
	var line bytes.Buffer
	if err := json.Compact(&line, []byte(exported)); err != nil {
		t.Fatal(err)
	}
	run("dlq", "edit", ids[0], "--payload", write("fixed"))
	run("dlq", "discard", ids[1])
	run("dlq", "import", write(line.String()))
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
