package harness

import (
	"fmt"
	"testing"
)

// OnRedis returns the `waybill up` arguments that place all topics on the Redis server at url. The
// text in more is appended to the configuration file.
func OnRedis(t testing.TB, url, more string) []string {
	t.Helper()
	return []string{"--config", WriteConfig(t, fmt.Sprintf("adapter:\n  name: redis\n  config:\n    redis_url: %s\n%s", url, more))}
}
