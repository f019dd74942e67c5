package config

import "github.com/waybill-mq/waybill/internal/wire"

// DefaultRedisURL is the default Redis URL.
const DefaultRedisURL = "redis://localhost:6379"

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
func redisLocation(a wire.Adapter) (string, error) {
	server, _, err := splitURL("redis_url", textOption(a, "redis_url"), "6379", "6379")
	return server, err
}
