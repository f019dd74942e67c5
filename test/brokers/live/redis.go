package live

import (
	"cmp"
	"os"
	"testing"
)

// Redis is a running Redis server without persistence.
type Redis struct{ *server }

var redis = kind{name: "Redis", script: "redis.sh", ports: []string{"REDIS_PORT"}, addresses: 1}

// RedisMajor returns the major version of Redis that WAYBILL_REDIS selects. The default is "8".
func RedisMajor() string { return cmp.Or(os.Getenv("WAYBILL_REDIS"), "8") }

// SharedRedis returns the server shared by all tests in this process. Tests must not stop it.
// Channels are global, so each test must use its own topics.
func SharedRedis(t testing.TB) *Redis {
	t.Helper()
	return &Redis{redis.shared(t)}
}

// StartRedis starts a private server that the test may kill and restart. The config lines are added
// to its redis.conf.
func StartRedis(t testing.TB, config ...string) *Redis {
	t.Helper()
	return &Redis{redis.start(t, config...)}
}

// URL returns the server's URL.
func (r *Redis) URL() string { return r.addresses[0] }

// CloseConnections closes every client connection.
func (r *Redis) CloseConnections(t testing.TB) {
	t.Helper()
	for _, kind := range []string{"normal", "pubsub"} {
		r.Command(t, "CLIENT", "KILL", "TYPE", kind)
	}
}

// Command runs redis-cli and returns its output.
func (r *Redis) Command(t testing.TB, args ...string) string {
	t.Helper()
	return r.run(t, append([]string{"cli"}, args...)...)
}
