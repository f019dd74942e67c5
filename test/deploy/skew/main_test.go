//go:build integration

package skew_test

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
)

const rate = 150 // messages per second in each workload

func TestMain(m *testing.M) { harness.Main(m) }

// run runs a command of b's CLI and returns its output. It fails the test unless the command succeeds.
func run(t *testing.T, b *harness.Build, url string, args ...string) string {
	t.Helper()
	result := b.Run(t, url, args...)
	if result.Code != 0 {
		t.Fatalf("CLI %s, %q: got exit code %d, want 0:\n%s%s", b.Version, args, result.Code, result.Stdout, result.Stderr)
	}
	return result.Stdout
}

// expect is like run, and also requires that the output contains want.
func expect(t *testing.T, b *harness.Build, url, want string, args ...string) {
	t.Helper()
	if got := run(t, b, url, args...); !strings.Contains(got, want) {
		t.Fatalf("CLI %s, %q: got output without %q:\n%s", b.Version, args, want, got)
	}
}

// publish runs a command that publishes one message, and returns the message's ID.
func publish(t *testing.T, b *harness.Build, url string, args ...string) string {
	t.Helper()
	var receipt struct {
		MessageID string `json:"message_id"`
	}
	output := run(t, b, url, append(args, "--json")...)
	if err := json.Unmarshal([]byte(output), &receipt); err != nil || receipt.MessageID == "" {
		t.Fatalf("CLI %s, %q: got %s (error: %v), want a message ID", b.Version, args, output, err)
	}
	return receipt.MessageID
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
