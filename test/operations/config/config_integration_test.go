//go:build integration

package config_test

import (
	"encoding/json"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// Receipts report the store's durability. Switching from disk to memory is rejected while messages
// are on disk.
func TestInMemoryStore_LosesMessagesButKeepsConfig(t *testing.T) {
	t.Parallel()
	m := harness.Start(t, "--config", write(t, "adapter: {config: {store_method: in_memory}}\n"))
	nc := connect(t, m)
	if got := durability(t, nc); got != protocol.DurabilityMemory {
		t.Errorf("got durability %q, want memory", got)
	}
	m.Kill()
	m.Restart()
	if n := m.Queues("run"); len(n) != 0 {
		t.Errorf("got queues %+v after a restart, want none", n)
	}
	if got := durability(t, nc); got != protocol.DurabilityMemory {
		t.Errorf("got durability %q after a restart, want memory", got)
	}
	if _, err := edit(t, nc, wire.ConfigEdit{Change: json.RawMessage(`{"adapter":{"config":{"store_method":"file_based"}}}`)}); err != nil {
		t.Fatal(err)
	}
	m.Terminate()
	m.Restart()
	if got := durability(t, nc); got != protocol.DurabilityFsync {
		t.Errorf("got durability %q on disk, want fsync", got)
	}
	_, err := edit(t, nc, wire.ConfigEdit{Change: json.RawMessage(`{"adapter":{"config":{"store_method":"in_memory"}}}`)})
	if protocol.CodeOf(err) != protocol.CodeConflict {
		t.Errorf("switching to memory with messages on disk: got %v, want CONFLICT", err)
	}
	m.Kill()
	m.Restart()
	if q := m.Queue("run", "step"); q.Ready != 1 {
		t.Errorf("got %+v after a restart, want 1 ready message", q)
	}
}
