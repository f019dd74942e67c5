package cli

import (
	"cmp"
	"encoding/json"
	"strconv"
	"strings"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// optionsGroup is the help section of optionFlags.
const optionsGroup = "options"

// optionFlags has a flag for each of the protocol.QueueOptions. Its JSON form holds the flags that are set.
type optionFlags struct {
	Type              *string            `json:"type,omitempty" enum:"concurrent,standard,fifo" placeholder:"TYPE" help:"concurrent, or fifo to handle the messages of each group in order, one at a time. Default concurrent."`
	GroupField        string             `json:"group_field,omitempty" placeholder:"FIELD" help:"Take each message's group from this field of its JSON payload. Groups take turns. Implies --type fifo unless --type concurrent is given."`
	Serial            *bool              `json:"serial,omitempty" negatable:"" help:"Treat all messages as one group, or with --no-serial use the publishers' groups. Implies --type fifo. By default, only observers are serial."`
	OnDeadLetter      *string            `json:"on_dead_letter,omitempty" enum:"continue,block,divert" placeholder:"ACTION" help:"Action when a message of a FIFO queue is dead-lettered: continue with the next message, block the group until the dead letter is handled or discarded, or divert the group's queued messages to the dead-letter queue. Default continue."`
	MaxPriority       *int               `json:"max_priority,omitempty" placeholder:"1-255" help:"Enable priorities up to this value; higher priorities are capped to it. Default: no priorities."`
	PriorityField     string             `json:"priority_field,omitempty" placeholder:"FIELD" help:"Take each message's priority from this field of its JSON payload. Not for observers."`
	OnceField         string             `json:"once_field,omitempty" placeholder:"FIELD" help:"Store only the first message of an execution for each value of this field of its JSON payload. Only for routes."`
	QueueConcurrency  *int               `json:"queue_concurrency,omitempty" placeholder:"N" help:"Maximum number of messages in flight across all workers, for a route in each execution. Default unlimited, or 10 for a named queue that no application declares."`
	GroupConcurrency  *int               `json:"group_concurrency,omitempty" placeholder:"N" help:"Maximum number of messages of one group in flight across all workers, for a route in each execution. Default unlimited."`
	RateLimit         string             `json:"rate_limit,omitempty" placeholder:"N/TIME" help:"Start at most this many deliveries in any period, across all workers, such as 100/1m. With 100/1m,burst=20, 20 of them can start at once. Retries count. For a route in all executions, it limits them together. Default none."`
	GroupRateLimit    string             `json:"group_rate_limit,omitempty" placeholder:"N/TIME" help:"Like --rate-limit, for each message group."`
	Backpressure      *bool              `json:"backpressure,omitempty" negatable:"" help:"Pause deliveries while a route that this route feeds has a large backlog in the same execution. Only for routes. Default: on for the stages of an application."`
	MaxFailed         *int64             `json:"max_failed,omitempty" placeholder:"N" help:"Failure budget: the number of this route's failed items that each execution may skip, once it has nothing else to run. Only for routes. Default 0."`
	Delay             *config.DurationMs `json:"delay_ms,omitempty" placeholder:"TIME" help:"Delay the first delivery of each message by this long after its publish. Default 0s."`
	Timeout           *config.DurationMs `json:"timeout_ms,omitempty" placeholder:"TIME" help:"Timeout of one attempt. A worker's or webhook's value applies only to its own deliveries. Default 30s for observers and webhooks, and otherwise 30m."`
	MaxRetries        *int               `json:"max_retries,omitempty" placeholder:"N" help:"Failed attempts before a message is dead-lettered. Default 3, or the broker's configured default. A webhook is retried for a day."`
	Backoff           *config.DurationMs `json:"backoff_ms,omitempty" placeholder:"TIME" help:"Delay before the second attempt. Default 1s."`
	BackoffType       *string            `json:"backoff_type,omitempty" enum:"exponential,linear,fixed" placeholder:"TYPE" help:"Growth of the delay between attempts: exponential, linear or fixed. Default exponential."`
	BackoffMax        *config.DurationMs `json:"backoff_max_ms,omitempty" placeholder:"TIME" help:"Maximum delay between attempts. Default: the larger of 1h and --backoff."`
	BackoffJitter     *string            `json:"backoff_jitter,omitempty" enum:"none,equal,full" placeholder:"MODE" help:"Shorten each delay at random: equal by up to a half, full by up to seven eighths, or none. Default none."`
	IncompatibleGrace *config.DurationMs `json:"incompatible_grace_ms,omitempty" placeholder:"TIME" help:"Dead-letter a message that no worker can decode this long after its first refusal. Default 1h."`
	ResultTTL         *config.DurationMs `json:"result_ttl_ms,omitempty" name:"result-ttl" placeholder:"TIME" help:"Keep the result or error of each finished message for this long. Not for observers. Default: none is kept."`
	ResultMaxBytes    *int64             `json:"result_max_bytes,omitempty" placeholder:"BYTES" type:"size" help:"Maximum total size of the kept results; the oldest are evicted. Default: no limit."`
	Retention         string             `json:"retention,omitempty" placeholder:"TIME" help:"Keep queuing a topic's messages for this long while its observer is offline, such as 24h, or forever. Default forever with an id, a consumer group or a webhook, and otherwise 30s."`
}

// addTo adds the flags that are set to patch, and makes all of its values canonical.
func (f optionFlags) addTo(patch wire.OptionPatch) error {
	if f.GroupField != "" || f.Serial != nil {
		f.Type = cmp.Or(f.Type, new(string(protocol.TypeFIFO)))
	}
	encoded, err := json.Marshal(f)
	if err != nil {
		return err
	}
	err = json.Unmarshal(encoded, &patch)
	clientwire.CanonicalizeOptions(patch)
	return err
}

// parse returns the options that the flags set, or INVALID_ARGS.
func (f optionFlags) parse() (o protocol.QueueOptions, err error) {
	patch := wire.OptionPatch{}
	if err := f.addTo(patch); err != nil {
		return o, err
	}
	return patch.Apply(o)
}

// printField prints a labeled value, unless the value is empty.
func (a *app) printField(label, value string) {
	if value != "" {
		a.printf("%-17s %s", label, value)
	}
}

// printOptions prints the options that are set, one per line.
func (a *app) printOptions(o protocol.QueueOptions) {
	for name, value := range o.All() {
		name, isDuration := strings.CutSuffix(name, "_ms")
		if ms, err := strconv.ParseInt(value, 10, 64); isDuration && err == nil {
			value = milliseconds(ms)
		}
		a.printField(strings.ReplaceAll(name, "_", " "), value)
	}
}
