package config

import (
	"encoding/json"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// DefaultRedisURL is the default Redis URL.
const DefaultRedisURL = "redis://localhost:6379"

// Redis is the configuration of the Redis adapter.
type Redis struct {
	URL string `json:"redis_url"`
}

// RedisOf returns the Redis configuration of a. It reports false if a is another kind of adapter or
// cannot be decoded.
func RedisOf(a protocol.Adapter) (Redis, bool) {
	return decodeConfig(AdapterRedis, a, Redis{URL: DefaultRedisURL})
}

func redisKeys() []Key {
	return []Key{
		brokerURLKey("redis_url", DefaultRedisURL, "redis", "rediss", "Redis URL, with user and password if required. Use rediss:// for TLS."),
		caKey(),
		clientCertKey(),
		privateKeyKey(),
	}
}

// redisLocation identifies a Redis broker by its server only, because all databases share the same
// channels.
func redisLocation(config json.RawMessage) (string, error) {
	c, _ := RedisOf(protocol.Adapter{Name: AdapterRedis, Config: config})
	server, _, err := splitURL("redis_url", c.URL, "6379", "6379")
	return server, err
}
