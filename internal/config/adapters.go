package config

import (
	"encoding/json"
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// adapterKind describes one kind of adapter. A driver without a kind of its own is configured
// through the custom adapter.
type adapterKind struct {
	name string
	keys []Key // the keys under config
	// example is a complete entry, shown in error messages.
	example string
	// location returns a human-readable identity of the broker, without secrets. Two configurations
	// with the same location refer to the same broker. It is nil for builtin.
	location func(config json.RawMessage) (string, error)
	// namePrefix returns the prefix of queues that belong to no execution. It is nil if queue names
	// do not depend on the configuration.
	namePrefix func(config json.RawMessage) string
	// topicsOnly is set if the broker supports topics but not queues.
	topicsOnly bool
}

// adapters returns all kinds of adapter.
func adapters() []adapterKind {
	return []adapterKind{
		{name: AdapterBuiltin, keys: builtinKeys(), example: `{name: builtin}`},
		{name: AdapterRabbitMQ, keys: rabbitKeys(), location: rabbitLocation, namePrefix: rabbitPrefix, example: `{name: rabbitmq, config: {amqp_url: "amqp://host:5672/vhost"}}`},
		{name: AdapterArtemis, keys: artemisKeys(), location: artemisLocation, example: `{name: artemis, config: {url: "stomp://host:61613"}}`},
		{name: AdapterPulsar, keys: pulsarKeys(), location: pulsarLocation, example: `{name: pulsar, config: {url: "pulsar://host:6650", admin_url: "http://host:8080"}}`},
		{name: AdapterRedis, keys: redisKeys(), location: redisLocation, topicsOnly: true, example: `{name: redis, config: {redis_url: "redis://host:6379"}}`},
		{name: AdapterCustom, keys: customKeys(), location: customLocation, example: `{name: custom, config: {driver: example, url: "example://host:1234"}}`},
	}
}

// adapterKeys returns the config keys of each kind that wanted accepts, by kind name.
func adapterKeys(wanted func(k *adapterKind) bool) map[string][]Key {
	all := map[string][]Key{}
	for _, k := range adapters() {
		if wanted(&k) {
			all[k.name] = k.keys
		}
	}
	return all
}

// exampleOf returns an example entry for the named kind of adapter.
func exampleOf(name string) string {
	for _, k := range adapters() {
		if k.name == name {
			return k.example
		}
	}
	return ""
}

func isAnyKind(*adapterKind) bool { return true }

func isRemoteKind(k *adapterKind) bool { return k.location != nil }

// IsTopicsOnly reports whether the named kind of adapter supports topics but not queues.
func IsTopicsOnly(name string) bool {
	return slices.ContainsFunc(adapters(), func(k adapterKind) bool { return k.name == name && k.topicsOnly })
}

// IsRemote reports whether a stores its messages on a broker other than builtin.
func IsRemote(a protocol.Adapter) bool {
	return slices.ContainsFunc(adapters(), func(k adapterKind) bool { return k.name == a.Name && isRemoteKind(&k) })
}

// BrokerLocation returns the identity of a remote adapter's broker, without secrets. Adapters with
// the same location refer to the same broker, as do those whose locations differ only in their
// addresses and share one of them.
func BrokerLocation(a protocol.Adapter) (string, error) {
	for _, k := range adapters() {
		if k.name == a.Name && isRemoteKind(&k) {
			return k.location(a.Config)
		}
	}
	return "", protocol.Errorf(protocol.CodeInvalidArgs, "%.64q is not a remote broker", a.Name)
}

// SameQueueNames reports whether two adapters of the same kind would give their queues the same
// names on one broker.
func SameQueueNames(a, b protocol.Adapter) bool {
	for _, k := range adapters() {
		if k.name == a.Name && k.namePrefix != nil {
			return k.namePrefix(a.Config) == k.namePrefix(b.Config)
		}
	}
	return true
}
