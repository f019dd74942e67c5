package harness

import (
	"fmt"
	"testing"
)

// OnArtemis returns the `waybill up` arguments that place all queues on the Artemis broker at a
// STOMP URL.
func OnArtemis(t testing.TB, url string) []string {
	t.Helper()
	return []string{"--config", WriteConfig(t, fmt.Sprintf("adapter:\n  name: artemis\n  config:\n    url: %s\n", url))}
}
