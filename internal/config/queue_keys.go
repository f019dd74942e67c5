package config

import (
	"cmp"

	"github.com/waybill-mq/waybill/internal/optiontext"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// queueKeys returns the keys of a named queue.
func queueKeys() (keys []Key) {
	for _, d := range protocol.OptionDefinitions() {
		if d.AppliesTo(protocol.QueueKindNamed) {
			keys = append(keys, queueKey(d))
		}
	}
	return append(keys,
		Key{Name: "poll_interval_ms", Kind: Number, Max: maxMillis, Doc: "Accepted for compatibility and ignored: Waybill does not poll."},
		Key{Name: "redeliver_on_engine_restart", Kind: Flag, Doc: "Accepted for compatibility and ignored: jobs interrupted by a restart are always redelivered."},
	)
}

// configStyle spells the options as the keys of a named queue.
var configStyle = optiontext.Style{Name: func(d protocol.OptionDefinition) string { return cmp.Or(wire.ConfigNames[d.Name], d.Name) }}

func queueKey(d protocol.OptionDefinition) Key {
	k := Key{Name: configStyle.Name(d), Doc: configStyle.Summarize(d)}
	summary := configStyle.Text(d.Summary) // for a key whose default is in Default, or does not apply to a named queue
	switch d.Type.Form {
	case protocol.FormBoolean:
		k.Kind = Flag
	case protocol.FormInteger, protocol.FormDuration, protocol.FormSize:
		k.Kind, k.Min, k.Max = Number, d.Type.Min, d.Type.Max
	case protocol.FormChoice:
		k.Allowed = d.Type.Choices
	case protocol.FormPayloadField:
		k.Check = checkFieldName
	case protocol.FormRate:
		k.Parse, k.Check = parseRateLimit, checkRateLimit
	case protocol.FormRetention: // QueueDefinition.Validate checks the text
	}
	switch defaults := wire.DefaultQueueDefinition(); d.Name {
	case "type":
		k.Doc, k.Default, k.Parse = summary, string(defaults.Type), parseQueueType
		k.Allowed, k.Synonyms = []string{string(protocol.TypeStandard), string(protocol.TypeFIFO)}, []string{string(protocol.TypeConcurrent)}
	case "group_field":
		k.Doc += " A fifo queue requires it, unless serial is set."
	case "serial":
		k.Doc = summary
	case "queue_concurrency":
		k.Default = int64(defaults.QueueConcurrency)
	case "max_retries":
		k.Doc, k.Default = summary, int64(defaults.MaxRetries)
	case "backoff_ms":
		k.Doc, k.Default = summary, defaults.BackoffMs
	case "timeout_ms":
		k.Doc, k.Default = summary, defaults.TimeoutMs
	case "max_priority", "backoff_max_ms", "incompatible_grace_ms", "result_ttl_ms", "result_max_bytes":
		k.Min, k.Doc = 0, k.Doc+" 0 selects the default."
	}
	return k
}
