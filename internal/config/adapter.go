package config

import (
	"cmp"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Builtin is the configuration of the builtin adapter, which needs no external broker.
type Builtin struct {
	StoreMethod string `json:"store_method"`
	FilePath    string `json:"file_path"`
}

// InMemory reports whether messages are stored only in memory.
func (b Builtin) InMemory() bool { return b.StoreMethod == StoreMemory }

// BuiltinOf returns the builtin configuration of a, or the zero value if a is another kind of
// adapter.
func BuiltinOf(a wire.Adapter) Builtin {
	var b Builtin
	if a.Name == AdapterBuiltin && json.Unmarshal(a.Config, &b) != nil {
		return Builtin{}
	}
	return b
}

// rabbitLocation identifies a RabbitMQ broker by its server, virtual host and name prefix.
func rabbitLocation(a wire.Adapter) (string, error) {
	server, path, err := splitURL("amqp_url", textOption(a, "amqp_url"), "5672", "5671")
	if err != nil {
		return "", err
	}
	host := strings.TrimPrefix(strings.TrimPrefix(path, "/"), "/") // the default virtual host "/" is equivalent to none
	return fmt.Sprintf("%s/%s (%s)", server, host, queuePrefix(a)), nil
}

// queuePrefix returns the prefix of the RabbitMQ queues that belong to no execution.
func queuePrefix(a wire.Adapter) string {
	return cmp.Or(textOption(a, "prefix"), scope.DefaultAMQPPrefix)
}
