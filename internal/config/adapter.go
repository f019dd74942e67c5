package config

import (
	"cmp"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Builtin is the configuration of the builtin adapter, which needs no external broker.
type Builtin struct {
	StoreMethod string `json:"store_method"`
	FilePath    string `json:"file_path"`
}

// InMemory reports whether messages are stored only in memory.
func (b Builtin) InMemory() bool { return b.StoreMethod == StoreMemory }

// RabbitMQ is the configuration of the RabbitMQ adapter.
type RabbitMQ struct {
	AMQPURL       string `json:"amqp_url"`
	Prefix        string `json:"prefix"`
	MaxAttempts   int    `json:"max_attempts"`
	PrefetchCount int    `json:"prefetch_count"`
	QueueMode     string `json:"queue_mode"`
	PriorityField string `json:"priority_field"`
}

// RabbitMQOf returns the RabbitMQ configuration of a. It reports false if a is another kind of
// adapter or cannot be decoded.
func RabbitMQOf(a protocol.Adapter) (RabbitMQ, bool) {
	return decodeConfig(AdapterRabbitMQ, a, RabbitMQ{AMQPURL: DefaultAMQPURL, MaxAttempts: protocol.DefaultMaxRetries, PrefetchCount: protocol.DefaultConcurrency})
}

// BuiltinOf returns the builtin configuration of a, or the zero value if a is another kind of
// adapter.
func BuiltinOf(a protocol.Adapter) Builtin {
	var b Builtin
	if a.Name == AdapterBuiltin && json.Unmarshal(a.Config, &b) != nil {
		return Builtin{}
	}
	return b
}

// rabbitLocation identifies a RabbitMQ broker by its server, virtual host and name prefix.
func rabbitLocation(config json.RawMessage) (string, error) {
	c, _ := RabbitMQOf(protocol.Adapter{Name: AdapterRabbitMQ, Config: config})
	server, path, err := splitURL("amqp_url", c.AMQPURL, "5672", "5671")
	if err != nil {
		return "", err
	}
	host := strings.TrimPrefix(strings.TrimPrefix(path, "/"), "/") // the default virtual host "/" is equivalent to none
	return fmt.Sprintf("%s/%s (%s)", server, host, rabbitPrefix(config)), nil
}

// rabbitPrefix returns the configured prefix of queue names.
func rabbitPrefix(config json.RawMessage) string {
	c, _ := RabbitMQOf(protocol.Adapter{Name: AdapterRabbitMQ, Config: config})
	return cmp.Or(c.Prefix, scope.DefaultAMQPPrefix)
}
