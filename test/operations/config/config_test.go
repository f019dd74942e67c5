// Package config_test tests reading and changing the configuration of a mesh.
package config_test

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

func write(t *testing.T, text string) (path string) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "waybill.yaml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func connect(t *testing.T, m *harness.Mesh) *nats.Conn {
	t.Helper()
	nc, err := nats.Connect(m.URL, nats.Timeout(harness.Timeout), nats.MaxReconnects(-1))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	return nc
}

func request[A any](t *testing.T, nc *nats.Conn, subject string, body any) (A, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
	defer cancel()
	return mesh.Request[A](ctx, nc, subject, body)
}

func configOf(t *testing.T, nc *nats.Conn) wire.StoredConfig {
	t.Helper()
	stored, err := request[wire.StoredConfig](t, nc, wire.OpConfig.Subject, wire.ConfigRequest{})
	if err != nil {
		t.Fatal(err)
	}
	return stored
}

func edit(t *testing.T, nc *nats.Conn, e wire.ConfigEdit) (wire.ConfigEditReply, error) {
	t.Helper()
	return request[wire.ConfigEditReply](t, nc, wire.OpConfigEdit.Subject, e)
}

// durability publishes a message and returns the durability in its receipt.
func durability(t *testing.T, nc *nats.Conn) string {
	t.Helper()
	ack, err := request[protocol.PublishAck](t, nc, clientwire.PublishQueueSubject("run", "step"), "x")
	if err != nil {
		t.Fatal(err)
	}
	return ack.Durability
}

// Later edits must survive a kill and a restart with the same file.
func TestConfigFile_AppliesOnlyOnFirstStart(t *testing.T) {
	t.Parallel()
	file := write(t, "- subscriber_retention_ms: 20000\n  queue_configs:\n    mail: {concurrency: 3}\n")
	m := harness.Start(t, "--config", file)
	nc := connect(t, m)
	begun := configOf(t, nc)
	if begun.Config.SubscriberRetentionMs != 20000 || begun.Config.QueueConfigs["mail"].QueueConcurrency != 3 {
		t.Fatalf("unexpected initial configuration %+v", begun)
	}
	edited, err := edit(t, nc, wire.ConfigEdit{Change: json.RawMessage(`{"subscriber_retention_ms":7,"queue_configs":{"mail":{"concurrency":4},"more":{}}}`), Actor: "test"})
	if err != nil {
		t.Fatal(err)
	}
	m.Kill()
	m.Restart()
	var now wire.StoredConfig
	harness.Await(t, "the configuration can be read again", func() bool {
		now, err = request[wire.StoredConfig](t, nc, wire.OpConfig.Subject, wire.ConfigRequest{})
		return err == nil
	})
	if now.Revision != edited.Revision || now.Config.SubscriberRetentionMs != 7 || now.Config.QueueConfigs["mail"].QueueConcurrency != 4 || len(now.Config.QueueConfigs) != 3 {
		t.Errorf("unexpected configuration after a restart: %+v", now)
	}
	if _, err := edit(t, nc, wire.ConfigEdit{Restore: begun.Revision, Actor: "test"}); err != nil {
		t.Fatal(err)
	}
	if now := configOf(t, nc); now.Config.SubscriberRetentionMs != 20000 || len(now.Config.QueueConfigs) != 2 {
		t.Errorf("unexpected configuration after the rollback: %+v", now)
	}
}

// Of several concurrent edits of one revision, one succeeds and the others fail with CONFLICT.
func TestConfigEdit_OneConcurrentEditWins(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	nc := connect(t, m)
	base := configOf(t, nc).Revision
	const editors = 4
	errs := make([]error, editors)
	var editing sync.WaitGroup
	for i := range editors {
		editing.Go(func() {
			change, _ := json.Marshal(map[string]any{"subscriber_retention_ms": i + 1})
			_, errs[i] = edit(t, nc, wire.ConfigEdit{Change: change, IfRevision: &base})
		})
	}
	editing.Wait()
	won := -1
	for i, err := range errs {
		switch {
		case err == nil && won >= 0:
			t.Errorf("edits %d and %d both succeeded", won, i)
		case err == nil:
			won = i
		case protocol.CodeOf(err) != protocol.CodeConflict:
			t.Errorf("edit %d: %v", i, err)
		}
	}
	if now := configOf(t, nc); now.Config.SubscriberRetentionMs != int64(won+1) {
		t.Errorf("edit %d succeeded, but the configuration is %+v", won, now.Config)
	}
}
