package harness

import (
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// WriteConfig writes text to a temporary configuration file and returns its path.
func WriteConfig(t testing.TB, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "waybill.yaml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// unresponsive matches the errors about a broker or service that did not respond in time.
var unresponsive = regexp.MustCompile(`no response from|not respond`)

// Apply applies a configuration or fails the test. It retries if a broker does not respond in time,
// which can happen to a new broker on a busy machine.
func (m *Mesh) Apply(text string) CommandResult {
	m.t.Helper()
	file := WriteConfig(m.t, text)
	var applied CommandResult
	poll(Timeout, func() bool {
		applied = m.Run("config", "apply", file)
		return applied.Code == 0 || !unresponsive.MatchString(applied.Stderr)
	})
	if applied.Code != 0 {
		m.t.Fatalf("applying\n%s: %+v", text, applied)
	}
	return applied
}

// CheckConfigRejected fails the test unless applying the configuration fails with the given code
// and an error that contains wantText.
func (m *Mesh) CheckConfigRejected(what, text string, code protocol.Code, wantText string) {
	m.t.Helper()
	refused := m.Run("config", "apply", "--replace", WriteConfig(m.t, text))
	if refused.Code == 0 || !strings.Contains(refused.Stderr, string(code)) || !strings.Contains(refused.Stderr, wantText) || strings.Contains(refused.Stderr, "<") {
		m.t.Errorf("%s: %+v; want %s and %q", what, refused, code, wantText)
	}
}

// Brokers returns the mesh's brokers by name.
func (m *Mesh) Brokers() map[string]wire.BrokerInfo {
	m.t.Helper()
	listed := m.Run("broker", "ls", "--json")
	var all []wire.BrokerInfo
	if err := json.Unmarshal([]byte(listed.Stdout), &all); err != nil {
		m.t.Fatalf("%+v: %v", listed, err)
	}
	byName := make(map[string]wire.BrokerInfo, len(all))
	for _, b := range all {
		byName[b.Name] = b
	}
	return byName
}
