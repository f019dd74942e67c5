package config

import (
	"errors"
	"regexp"
	"slices"

	"github.com/waybill-mq/waybill/internal/wire"
)

// DefaultRedisURL is the default Redis URL.
const DefaultRedisURL = "redis://localhost:6379"

func redisKeys() []Key {
	return slices.Concat([]Key{
		brokerURLKey("redis_url", DefaultRedisURL, "redis", "rediss", "Redis URL, with user and password if required. Use rediss:// for TLS."),
		{Name: "channel_prefix", Check: checkChannelPrefix, Doc: "Text before each channel name, such as staging:. Meshes that share a Redis server need different prefixes, even in different databases."},
	}, tlsKeys())
}

// redisLocation identifies a Redis broker by its server and channel prefix, because all databases share the same
// channels.
func redisLocation(a wire.Adapter) (string, error) {
	server, _, err := splitURL("redis_url", textOption(a, "redis_url"), "6379", "6379")
	if prefix := textOption(a, "channel_prefix"); prefix != "" && err == nil {
		server += "/" + prefix
	}
	return server, err
}

var channelPrefixPattern = regexp.MustCompile(`^[A-Za-z0-9_.:-]{0,64}$`)

func checkChannelPrefix(prefix string) error {
	if !channelPrefixPattern.MatchString(prefix) {
		return errors.New("use at most 64 letters, digits and the characters _ . : -")
	}
	return nil
}
