package spec

import (
	"cmp"
	"encoding/json"
	"strconv"
	"strings"
	"unicode"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// queueConfigFields lists the fields of a queue_config with the options that they set.
var queueConfigFields = []struct {
	name, alias, option string
	inSeconds           bool
}{
	{name: "type", option: "type"},
	{name: "maxRetries", alias: "max_retries", option: "max_retries"},
	{name: "visibilityTimeout", alias: "visibility_timeout", option: "timeout_ms", inSeconds: true},
	{name: "delaySeconds", alias: "delay_seconds", option: "delay_ms", inSeconds: true},
	{name: "backoffType", alias: "backoff_type", option: "backoff_type"},
	{name: "backoffDelayMs", alias: "backoff_ms", option: "backoff_ms"},
	{name: "backoffMaxMs", alias: "backoff_max_ms", option: "backoff_max_ms"},
	{name: "backoffJitter", alias: "backoff_jitter", option: "backoff_jitter"},
	{name: "maxPriority", alias: "max_priority", option: "max_priority"},
	{name: "messageGroupField", alias: "message_group_field", option: "group_field"},
	{name: "onDeadLetter", alias: "on_dead_letter", option: "on_dead_letter"},
}

// applyQueueConfig translates the queue_config of an observer (a durable topic subscriber) into the unset fields
// of spec.
func applyQueueConfig(spec *clientwire.SubscriptionSpec) error {
	if spec.QueueConfig == nil || spec.Kind != protocol.KindObserve {
		return nil
	}
	o, concurrency, err := parseQueueConfig(spec.QueueConfig)
	if err != nil {
		return err
	}
	if o.TimeoutMs > 0 { // the shorter timeout applies
		spec.TimeoutMs = min(o.TimeoutMs, cmp.Or(spec.TimeoutMs, protocol.MaxObserverTimeoutMs))
	}
	spec.Type, spec.GroupField = cmp.Or(spec.Type, o.Type), cmp.Or(spec.GroupField, o.GroupField)
	spec.QueueOptions = o.Merge(spec.QueueOptions)
	if !wire.NormalizeOptions(spec.QueueOptions, spec.Kind).Serial.Value {
		spec.Concurrency = cmp.Or(spec.Concurrency, concurrency)
	}
	return nil
}

func parseQueueConfig(config json.RawMessage) (o protocol.QueueOptions, concurrency *int, err error) {
	var a arguments
	if err := json.Unmarshal(config, &a.given); err != nil {
		return o, nil, protocol.Errorf(protocol.CodeInvalidArgs, "queue_config must be a JSON object")
	}
	a.read("concurrency", "", func(_ string, v json.RawMessage) error {
		if json.Unmarshal(v, &concurrency) != nil || *concurrency < 0 || *concurrency > protocol.MaxConcurrency {
			return protocol.Errorf(protocol.CodeInvalidArgs, "invalid queue_config.concurrency %.64s: must be a whole number from 0 to %d", v, protocol.MaxConcurrency)
		}
		return nil
	})
	names := append(make([]string, 0, len(queueConfigFields)+1), "concurrency")
	for _, f := range queueConfigFields {
		names = append(names, f.name)
		a.read(f.name, f.alias, func(_ string, v json.RawMessage) error {
			if f.inSeconds {
				v = fromSeconds(v)
			}
			if err := o.Set(f.option, v); err != nil {
				return protocol.Errorf(protocol.CodeInvalidArgs, "queue_config.%s: %s", f.name, protocol.AsError(err).Message)
			}
			return nil
		})
	}
	if a.err != nil {
		return o, nil, a.err
	}
	for name := range a.given {
		return o, nil, protocol.Errorf(protocol.CodeInvalidArgs, "queue_config has no field %.64q: valid fields are %s", name, strings.Join(names, ", "))
	}
	return o, concurrency, nil
}

// fromSeconds converts a number of seconds, with or without quotes, to the value of an option in milliseconds.
// It returns any other value, such as a duration with a unit, unchanged.
func fromSeconds(v json.RawMessage) json.RawMessage {
	var seconds float64
	if json.Unmarshal(v, &seconds) == nil {
		return strconv.AppendFloat(nil, seconds*1000, 'f', 0, 64)
	}
	var text string
	if json.Unmarshal(v, &text) == nil && !strings.ContainsFunc(text, unicode.IsLetter) {
		return strconv.AppendQuote(nil, strings.TrimSpace(text)+"s")
	}
	return v
}

// compileFilters validates an observer's filters and returns their canonical JSON, or nil if they
// match all messages.
func compileFilters(spec *clientwire.SubscriptionSpec, sub *wire.Subscription) (json.RawMessage, error) {
	if spec.Filters == nil || string(spec.Filters) == "null" {
		return nil, nil
	}
	f, err := filter.Compile(spec.Filters)
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidFilter, "invalid filter for observer %s: %s", sub.Queue, protocol.AsError(err).Message)
	}
	if f.MatchesAll() {
		return nil, nil
	}
	return f.MarshalJSON()
}
