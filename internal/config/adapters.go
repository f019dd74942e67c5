package config

import (
	"encoding/json"

	"github.com/waybill-mq/waybill/internal/wire"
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
	location func(wire.Adapter) (string, error)
	// topicsOnly is set if the broker supports topics but not queues.
	topicsOnly bool
}

// adapters returns all kinds of adapter.
func adapters() []adapterKind {
	return []adapterKind{
		{name: AdapterBuiltin, keys: builtinKeys(), example: `{name: builtin}`},
		{name: AdapterRabbitMQ, keys: rabbitKeys(), location: rabbitLocation, example: `{name: rabbitmq, config: {amqp_url: "amqp://host:5672/vhost"}}`},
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

// kindOf returns the named kind of adapter, or the zero value if the name is unknown.
func kindOf(name string) adapterKind {
	for _, k := range adapters() {
		if k.name == name {
			return k
		}
	}
	return adapterKind{}
}

// textOption returns the value of a string key in the config of a, or the key's default if it is not set.
func textOption(a wire.Adapter, name string) string {
	var given options
	_ = json.Unmarshal(a.Config, &given) // an adapter without a config has the defaults
	text, isSet := given[name].(string)
	if k := findKey(kindOf(a.Name).keys, name); !isSet && k != nil {
		text, _ = k.Default.(string)
	}
	return text
}

func isAnyKind(*adapterKind) bool { return true }

func isRemoteKind(k *adapterKind) bool { return k.location != nil }

// IsTopicsOnly reports whether the named kind of adapter supports topics but not queues.
func IsTopicsOnly(name string) bool { return kindOf(name).topicsOnly }

// IsRemote reports whether a stores its messages on a broker other than builtin.
func IsRemote(a wire.Adapter) bool { return kindOf(a.Name).location != nil }

// BrokerLocation returns the identity of a remote adapter's broker, without secrets. Adapters with
// the same location refer to the same broker, as do those whose locations differ only in their
// addresses and share one of them.
func BrokerLocation(a wire.Adapter) (string, error) {
	if location := kindOf(a.Name).location; location != nil {
		return location(a)
	}
	return "", protocol.Errorf(protocol.CodeInvalidArgs, "%.64q is not a remote broker", a.Name)
}

// SameQueueNames reports whether two adapters of the same kind would give their queues the same
// names on one broker.
func SameQueueNames(a, b wire.Adapter) bool {
	return a.Name != AdapterRabbitMQ || queuePrefix(a) == queuePrefix(b)
}
