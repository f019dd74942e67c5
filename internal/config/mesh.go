package config

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// Values of run_jobs_in, which selects the namespace that runs the jobs of named queues.
const (
	RunInEnqueuer = "enqueuer" // the namespace in which the job was enqueued
	RunInWorker   = "worker"   // the namespace of the worker that receives the job
)

// Values of adapter.config.store_method.
const (
	StoreFile   = "file_based"
	StoreMemory = "in_memory"
)

// Adapter names.
const (
	AdapterBuiltin  = "builtin" // needs no external broker
	AdapterRabbitMQ = "rabbitmq"
	AdapterArtemis  = "artemis"
	AdapterPulsar   = "pulsar"
	AdapterRedis    = "redis"
	AdapterCustom   = "custom" // selects any other driver by name
)

// maxMillis is one year in milliseconds.
const maxMillis = 365 * 24 * 60 * 60 * 1000

// defaultMaxLivenessMs is ten minutes.
const defaultMaxLivenessMs = 10 * 60 * 1000

// Keys returns the configuration keys of a mesh.
func Keys() []Key {
	return []Key{
		*adapterKey(),
		{
			Name: "subscriber_retention_ms", Kind: Number, Default: int64(wire.DefaultSubscriberRetentionMs), Max: maxMillis,
			Doc: "How long the queue of an observer (durable topic subscriber) or consumer group keeps receiving messages after its last subscriber leaves, in milliseconds. 0 stops it immediately. With the default value, groups and observers with a chosen id keep receiving until they are removed.",
		},
		{
			Name: "max_liveness_timeout_ms", Kind: Number, Default: int64(defaultMaxLivenessMs), Min: clientwire.KeepaliveTimeout.Milliseconds(), Max: maxMillis,
			Doc: "Longest liveness timeout that a worker may set, in milliseconds. The messages of a crashed worker wait for its liveness timeout. A change does not affect registered workers.",
		},
		{
			Name: "run_jobs_in", Default: RunInEnqueuer, Allowed: []string{RunInEnqueuer, RunInWorker},
			Doc: "Namespace whose function runs a job: the one the job was enqueued in (enqueuer) or that of the receiving worker (worker, requires rabbitmq).",
		},
		{Name: "queue_configs", Kind: Named, Keys: queueKeys(), Implicit: []string{protocol.DefaultQueue}, Check: scope.CheckQueue, Doc: "Named queue definitions, keyed by queue name."},
		{Name: "brokers", Kind: Named, Choices: adapterKeys(isRemoteKind), Keys: brokerKeys(), Check: checkBrokerName, Doc: "Additional brokers, keyed by name. Use routes to place queues and topics on them."},
		{Name: "routes", Kind: List, Keys: routeKeys(), Doc: "Rules that place queues and topics on brokers. The first matching pattern wins; unmatched names use the default broker (adapter)."},
		{Name: "observers", Kind: Section, Keys: observerKeys(), Doc: "Settings for all observers (durable topic subscribers)."},
		{Name: "dead_letters", Kind: Section, Keys: retentionKeys(), Doc: "Retention of dead letters. By default they are kept until they are redriven or discarded."},
	}
}

func retentionKeys() []Key {
	return []Key{
		{
			Name: "max_age_ms", Kind: Number, Max: maxMillis,
			Doc: "Delete a dead letter this long after its last failure, in milliseconds. 0 or unset means no limit.",
		},
		{
			Name: "max_bytes", Kind: Number, Max: 1 << 50,
			Doc: "Delete the oldest dead letters of a queue while their headers and payloads exceed this many bytes. 0 or unset means no limit.",
		},
	}
}

func adapterKey() *Key {
	return &Key{
		Name: "adapter", Kind: Choice, Default: AdapterBuiltin, Doc: "Default broker for queues and topics that match no route.",
		Choices: adapterKeys(isAnyKind),
		Aliases: map[string]string{StoreMemory: AdapterBuiltin, StoreFile: AdapterBuiltin},
		Warn:    warnLegacyAlias,
	}
}

func builtinKeys() []Key {
	return []Key{
		{
			Name: "store_method", Default: StoreFile, Allowed: []string{StoreFile, StoreMemory},
			Doc: "Whether messages are stored on disk or only in memory. In-memory messages are lost when NATS stops.",
		},
		{
			Name: "file_path", Check: NotEmpty,
			Doc: "Store directory of waybill up. A relative path is resolved against the data directory. Fixed at the first start. Default: the data directory.",
		},
		{
			Name: "save_interval_ms", Kind: Number, Default: int64(5000), Min: 1, Max: maxMillis, Doc: "Accepted for compatibility and ignored: Waybill writes a log instead of snapshots.",
			Warn: warnAlways("has no effect: each publish is stored immediately and the log is compacted by size"),
		},
	}
}

func rabbitKeys() []Key {
	address := brokerURLKey("amqp_url", DefaultAMQPURL, "amqp", "amqps", "RabbitMQ URL. Use amqps:// for TLS.")
	return slices.Concat([]Key{address}, tlsKeys(), []Key{
		{Name: "prefix", Default: scope.DefaultAMQPPrefix, Check: scope.CheckAMQPPrefix, Doc: "Name prefix of exchanges and of the queues of durable topic subscribers, consumer groups and jobs."},
		{
			Name: "max_attempts", Kind: Number, Default: int64(protocol.DefaultMaxRetries), Min: 1, Max: protocol.MaxMaxRetries,
			Doc: "Maximum delivery attempts for subscribers that do not set max_retries.",
		},
		{
			Name: "prefetch_count", Kind: Number, Default: int64(protocol.DefaultConcurrency), Min: 1, Max: protocol.MaxConcurrency,
			Doc: "Maximum in-flight messages for subscribers that do not set concurrency. FIFO subscribers default to 1.",
		},
		{
			Name: "queue_mode", Parse: parseQueueType, Default: string(protocol.TypeStandard), Doc: "Queue type for subscribers that do not set one: standard or fifo. Any other value is treated as standard.",
			Warn: warnUnlessOneOf("unknown value is treated as "+string(protocol.TypeStandard), string(protocol.TypeStandard), string(protocol.TypeFIFO)),
		},
		{
			Name: "priority_field", Check: checkFieldName,
			Doc: "Payload field that holds a message's integer priority. Applies to subscribers that set max_priority.",
		},
		{
			Name: "delivery_limit_policy", Kind: Flag,
			Doc: "Declares that a RabbitMQ policy sets delivery-limit to -1 on Waybill's queues. RabbitMQ 4 needs it for queues that were created on RabbitMQ 3. Default false.",
		},
		{
			Name: "allow_similar_names", Kind: Flag,
			Doc: "Creates named queues and subscribers even if about 100 others differ from them only in a counter. A crash of a single RabbitMQ node can lose such queues. Default false.",
		},
	}, durableKeys())
}

// DefaultAMQPURL is the default RabbitMQ URL.
const DefaultAMQPURL = "amqp://localhost:5672"

// warnUnlessOneOf returns a Key.Warn function that returns text for any value not in known.
func warnUnlessOneOf(text string, known ...string) func(any) string {
	return func(given any) string {
		if word, _ := given.(string); slices.Contains(known, word) {
			return ""
		}
		return text
	}
}

func observerKeys() []Key {
	return []Key{
		{
			Name: "activation_timeout_ms", Kind: Number, Default: int64(protocol.DefaultObserverTimeoutMs), Min: 1, Max: protocol.MaxObserverTimeoutMs,
			Doc: "Delivery timeout for observers (durable topic subscribers) that do not set their own, in milliseconds.",
		},
		{
			Name: "observer_grace_ms", Kind: Number, Default: int64(wire.DefaultObserverGraceMs), Max: maxMillis,
			Doc: "How long the ID of an observer (durable topic subscriber) stays reserved after its worker disconnects, in milliseconds.",
		},
	}
}

// warnLegacyAlias warns that the adapter name in_memory does not by itself select in-memory
// storage.
func warnLegacyAlias(adapter any) string {
	of, _ := adapter.(map[string]any)
	settings, _ := of[choiceConfig].(map[string]any)
	if of[choiceName] == StoreMemory && settings["store_method"] == nil {
		return fmt.Sprintf("%s is a legacy alias of %s, which stores on disk unless config.store_method is %s", StoreMemory, AdapterBuiltin, StoreMemory)
	}
	return ""
}

func warnAlways(text string) func(any) string { return func(any) string { return text } }

// NotEmpty returns an error if text is empty.
func NotEmpty(text string) error {
	if text == "" {
		return errEmpty
	}
	return nil
}

var errEmpty = fmt.Errorf("must not be empty (omit the key to use the default)")

// parseQueueType also accepts the name that the CLI and the SDKs use for a standard queue.
func parseQueueType(text string) (any, error) {
	if typed.Word(text) == string(protocol.TypeConcurrent) {
		return string(protocol.TypeStandard), nil
	}
	return typed.ParseChoice(text, string(protocol.TypeStandard), string(protocol.TypeFIFO))
}

func parseRateLimit(text string) (any, error) {
	var limit protocol.RateLimit
	err := limit.UnmarshalText([]byte(text))
	return string(limit), err
}

// checkRateLimit accepts only the form that every release reads, because a client may send a document without parsing it.
func checkRateLimit(text string) error {
	if err := protocol.RateLimit(text).Validate(); err != nil {
		return errors.New(errorMessage(err))
	}
	if canonical, err := parseRateLimit(text); err == nil && canonical != text {
		return fmt.Errorf("the rate limit %.64q is not in its stored form: send %q", text, canonical)
	}
	return NotEmpty(text)
}

// checkFieldName validates the name of a payload field.
func checkFieldName(text string) error {
	if text == "" || len(text) > protocol.MaxGroup || strings.TrimSpace(text) != text {
		return fmt.Errorf("must be a payload field name of 1 to %d bytes, without leading or trailing spaces", protocol.MaxGroup)
	}
	return nil
}
