package harness

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Configuration is a file with this text.
func Configuration(t testing.TB, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "waybill.yaml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// Apply has the mesh work as a configuration says, or ends the test. A broker that does
// not answer in time, as a new one on a busy machine, is asked again.
func (m *Mesh) Apply(text string) Command {
	m.t.Helper()
	file := Configuration(m.t, text)
	var applied Command
	poll(Guard, func() bool {
		applied = m.Run("config", "apply", file)
		return applied.Code == 0 || !strings.Contains(applied.Stderr, "does not answer")
	})
	if applied.Code != 0 {
		m.t.Fatalf("applying\n%s: %+v", text, applied)
	}
	return applied
}

// Refuses has the mesh refuse to work as a configuration says, with a code and words of
// the reason.
func (m *Mesh) Refuses(what, text string, code protocol.Code, says string) {
	m.t.Helper()
	refused := m.Run("config", "apply", "--replace", Configuration(m.t, text))
	if refused.Code == 0 || !strings.Contains(refused.Stderr, string(code)) || !strings.Contains(refused.Stderr, says) || strings.Contains(refused.Stderr, "<") {
		m.t.Errorf("%s: %+v; want %s and %q", what, refused, code, says)
	}
}

// Brokers are those of the mesh by name.
func (m *Mesh) Brokers() map[string]protocol.BrokerInfo {
	m.t.Helper()
	listed := m.Run("broker", "ls", "--json")
	var all []protocol.BrokerInfo
	if err := json.Unmarshal([]byte(listed.Stdout), &all); err != nil {
		m.t.Fatalf("%+v: %v", listed, err)
	}
	byName := make(map[string]protocol.BrokerInfo, len(all))
	for _, b := range all {
		byName[b.Name] = b
	}
	return byName
}
