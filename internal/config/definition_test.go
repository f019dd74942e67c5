package config_test

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestQueueDefinition(t *testing.T) {
	standard := wire.DefaultQueueDefinition()
	with := func(change func(d *wire.QueueDefinition)) wire.QueueDefinition {
		d := standard
		change(&d)
		return d
	}
	for text, want := range map[string]wire.QueueDefinition{
		"{}": standard,
		`{"type": "standard", "concurrency": 10, "max_retries": 3, "backoff_ms": 1000, "timeout_ms": 1800000}`: standard,
		`{"type": "fifo", "message_group_field": "session_id"}`: with(func(d *wire.QueueDefinition) {
			d.Type, d.GroupField = protocol.TypeFIFO, "session_id"
		}),
		`{"max_priority": 5, "priority_field": "urgency", "poll_interval_ms": 100, "redeliver_on_engine_restart": true}`: with(func(d *wire.QueueDefinition) {
			d.MaxPriority, d.PriorityField, d.PollIntervalMs, d.RedeliverOnEngineRestart = 5, "urgency", 100, true
		}),
	} {
		if got, err := parseDefinition(text); err != nil || got != want {
			t.Errorf("%s: got %+v, %v; want %+v", text, got, err, want)
		}
	}
}

// Each error must name the field and its valid values.
func TestQueueDefinition_RejectsInvalid(t *testing.T) {
	for text, words := range map[string][]string{
		`[]`:                                   {"queue_configs.q"},
		`{"concurency": 1}`:                    {"concurency", "concurrency", "message_group_field"},
		`{"Concurrency": 1}`:                   {"Concurrency"},
		`{"concurrency": 0}`:                   {"concurrency", "from 1 to 65536"},
		`{"concurrency": "5"}`:                 {"concurrency", "integer"},
		`{"concurrency": 1.5}`:                 {"concurrency", "integer"},
		`{"max_retries": 0}`:                   {"max_retries", "from 1 to"},
		`{"backoff_ms": -1}`:                   {"backoff_ms", "from 1 to"},
		`{"timeout_ms": 0}`:                    {"timeout_ms", "from 1 to"},
		`{"max_priority": 256}`:                {"max_priority", "255"},
		`{"type": "concurrent"}`:               {"type", "standard or fifo"},
		`{"type": "fifo"}`:                     {"message_group_field", "missing"},
		`{"message_group_field": ""}`:          {"message_group_field", "1 to 256"},
		`{"message_group_field": " a"}`:        {"message_group_field", "spaces"},
		`{"serial": true}`:                     {"serial", "message_group_field"},
		`{"priority_field": 7}`:                {"priority_field"},
		`{"poll_interval_ms": -1}`:             {"poll_interval_ms"},
		`{"redeliver_on_engine_restart": "y"}`: {"redeliver_on_engine_restart", "true or false"},
		`{"on_dead_letter": "block"}`:          {"on_dead_letter", "fifo"},
		`{"on_dead_letter": "stop"}`:           {"on_dead_letter", "continue, block or divert"},
	} {
		_, err := parseDefinition(text)
		if protocol.CodeOf(err) != protocol.CodeInvalidArgs {
			t.Errorf("%s: got %v, want INVALID_ARGS", text, err)
			continue
		}
		for _, word := range words {
			if !strings.Contains(err.Error(), word) {
				t.Errorf("%s: error %q does not contain %q", text, err, word)
			}
		}
	}
}

func TestQueueDefinition_AcceptsEveryField(t *testing.T) {
	for _, field := range reflect.VisibleFields(reflect.TypeFor[wire.QueueDefinition]()) {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		name = cmp.Or(wire.ConfigNames[name], name)
		isForNamedQueues := !slices.Contains([]string{"retention", "once_field", "backpressure", "max_failed", "run_concurrency"}, name)
		if _, err := parseDefinition(`{"` + name + `": null}`); strings.Contains(fmt.Sprint(err), "unknown key") && !field.Anonymous && isForNamedQueues {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestQueueDefinition_Warnings(t *testing.T) {
	for text, want := range map[string]string{
		`{}`: "", `{"type": "fifo", "message_group_field": "g"}`: "", `{"max_priority": 3, "priority_field": "p"}`: "",
		`{"poll_interval_ms": 1}`: "poll_interval_ms", `{"redeliver_on_engine_restart": true}`: "redeliver_on_engine_restart",
		`{"message_group_field": "g"}`: "", `{"priority_field": "p"}`: "priority_field",
		`{"type": "fifo", "message_group_field": "g", "max_priority": 1}`: "max_priority",
	} {
		d, err := parseDefinition(text)
		warnings := strings.Join(d.Warnings(), "\n")
		if err != nil || (want == "") != (warnings == "") || !strings.Contains(warnings, want) {
			t.Errorf("%s: %q, %v; want a warning about %q", text, warnings, err, want)
		}
	}
}

func parseDefinition(text string) (wire.QueueDefinition, error) {
	document, err := config.ParseDocument([]byte(`{"queue_configs":{"q":` + text + `}}`))
	if err != nil {
		return wire.QueueDefinition{}, err
	}
	r := config.Check(document)
	return r.Config.QueueConfigs["q"], r.Err()
}
