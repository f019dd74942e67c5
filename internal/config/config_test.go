package config_test

import (
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// file is a configuration in the list form that users migrating from other systems have.
const file = `
- adapter:
    config:
      file_path: data/queue
      save_interval_ms: 5000
      store_method: file_based
    name: builtin
  subscriber_retention_ms: 20000
  queue_configs:
    harness-turn:
      type: fifo
      message_group_field: session_id
      concurrency: 10
      poll_interval_ms: 100
    plain:
`

func TestParse_ListFormFile(t *testing.T) {
	read, err := config.Parse("f.yaml", []byte(file), nil)
	if err != nil {
		t.Fatal(err)
	}
	want := config.Document{
		"adapter":                 map[string]any{"name": "builtin", "config": map[string]any{"file_path": "data/queue", "save_interval_ms": int64(5000), "store_method": "file_based"}},
		"subscriber_retention_ms": int64(20000),
		"queue_configs": map[string]any{
			"harness-turn": map[string]any{"type": "fifo", "message_group_field": "session_id", "concurrency": int64(10), "poll_interval_ms": int64(100)},
			"plain":        map[string]any{},
		},
	}
	if diff := cmp.Diff(want, read.Document); diff != "" {
		t.Errorf("document mismatch (-want +got):\n%s", diff)
	}
	for i, want := range []string{"f.yaml, line 5, key adapter.config.save_interval_ms: ", "f.yaml, line 10, key queue_configs.harness-turn: poll_interval_ms"} {
		if len(read.Warnings) != 2 || !strings.HasPrefix(read.Warnings[i], want) {
			t.Fatalf("unexpected warnings: %q", read.Warnings)
		}
	}
	effective := config.Check(read.Document).Config
	d := wire.DefaultQueueDefinition()
	if effective.QueueConfigs["plain"] != d || effective.QueueConfigs["default"] != d || effective.QueueConfigs["harness-turn"].MaxRetries != d.MaxRetries {
		t.Errorf("got queues %+v, want the defaults applied", effective.QueueConfigs)
	}
}

func TestCheck_Defaults(t *testing.T) {
	r := config.Check(nil)
	if len(r.Problems)+len(r.Warnings) > 0 {
		t.Fatalf("empty document: got problems %v and warnings %v, want none", r.Problems, r.Warnings)
	}
	want := wire.Config{
		Adapter:               wire.Adapter{Name: "builtin", Config: json.RawMessage(`{"save_interval_ms":5000,"store_method":"file_based"}`)},
		SubscriberRetentionMs: 30000, RunJobsIn: "enqueuer", MaxLivenessTimeoutMs: 600000,
		Observers:    wire.ObserverSettings{ActivationTimeoutMs: 30000, ObserverGraceMs: 30000},
		QueueConfigs: map[string]wire.QueueDefinition{"default": wire.DefaultQueueDefinition()},
	}
	if diff := cmp.Diff(want, r.Config); diff != "" {
		t.Errorf("(-want +got)\n%s", diff)
	}
	for _, alias := range []string{"in_memory", "file_based", "builtin"} {
		r := config.Check(config.Document{"adapter": map[string]any{"name": alias}})
		if r.Config.Adapter.Name != "builtin" || config.BuiltinOf(r.Config.Adapter).InMemory() || (len(r.Warnings) == 1) != (alias == "in_memory") {
			t.Errorf("alias %s: got %+v with warnings %v", alias, r.Config.Adapter, r.Warnings)
		}
	}
}

// RabbitMQ's keys have defaults, an unknown queue_mode only causes a warning, and the rabbitmq
// adapter permits "run_jobs_in: worker".
func TestCheck_RabbitMQKeys(t *testing.T) {
	adapter := func(settings map[string]any) config.Document {
		return config.Document{"adapter": map[string]any{"name": "rabbitmq", "config": settings}, "run_jobs_in": "worker"}
	}
	r := config.Check(adapter(map[string]any{}))
	got := string(r.Config.Adapter.Config)
	const want = `{"amqp_url":"amqp://localhost:5672","delay":"native","max_attempts":3,"prefetch_count":10,"prefix":"iii","queue_mode":"standard"}`
	if r.Config.Adapter.Name != "rabbitmq" || got != want || len(r.Problems)+len(r.Warnings) > 0 || r.Config.RunJobsIn != "worker" {
		t.Errorf("defaults: got %+v, problems %v, warnings %v", got, r.Problems, r.Warnings)
	}
	for mode, warned := range map[string]int{"fifo": 0, "standard": 0, "x": 1, "FIFO": 1} {
		r := config.Check(adapter(map[string]any{"queue_mode": mode}))
		if r.Err() != nil || len(r.Warnings) != warned {
			t.Errorf("queue_mode %s: got problems %v and warnings %v, want %d warnings", mode, r.Problems, r.Warnings, warned)
		}
	}
	for key, value := range map[string]any{"max_attempts": int64(0), "prefetch_count": int64(0), "priority_field": "", "queue_mode": int64(3)} {
		if r := config.Check(adapter(map[string]any{key: value})); r.Err() == nil {
			t.Errorf("%s: %v was accepted, want an error", key, value)
		}
	}
}

// A change that is invalid by itself can be valid once it is merged.
func TestParseChange_ValidatesMergedDocument(t *testing.T) {
	url := map[string]any{"amqp_url": "amqp://localhost"}
	into := config.Document{
		"adapter":       map[string]any{"name": "rabbitmq", "config": url},
		"brokers":       map[string]any{"a": map[string]any{"name": "artemis", "config": map[string]any{"url": "stomp://localhost:61613"}}},
		"queue_configs": map[string]any{"mail": map[string]any{"type": "fifo", "message_group_field": "to"}},
	}
	for text, want := range map[string]string{
		"routes: [{pattern: /queue/x/**, broker: a}]":                  "",
		"brokers: {a: {state: draining}}":                              "",
		"run_jobs_in: worker":                                          "",
		"routes: [{pattern: /queue/x/**, broker: b}]":                  "line 1, key routes.0.broker: unknown broker",
		"adapter: {name: builtin}\nrun_jobs_in: worker":                "line 2, key run_jobs_in: worker requires",
		"brokers: {a: {state: draining, config: {uri: u}}}":            "key brokers.a.config.uri",
		"brokers: {a: {config: {url: 'stomp://other:61613'}}}":         "",
		"adapter: {config: {prefetch_count: 5}}":                       "",
		"queue_configs: {mail: {type: fifo, concurrency: 3}}":          "",
		"queue_configs: {mail: {type: fifo, message_group_field: ''}}": "line 1, key queue_configs.mail.message_group_field",
	} {
		_, err := config.ParseChange("f.yaml", []byte(text), nil, into)
		if want == "" && err != nil || want != "" && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
		if _, err := config.Parse("f.yaml", []byte(text), nil); err == nil {
			t.Errorf("%q is valid without the base document, want an error", text)
		}
	}
}

func TestParsePartial_ValidatesFormatOnly(t *testing.T) {
	for text, want := range map[string]string{
		"routes: [{pattern: /queue/x/**, broker: a}]":            "",
		"routes: [{pattern: queue, broker: a}]":                  "line 1, key routes.0.pattern",
		"brokers: {a: {state: draining}}":                        "",
		"brokers: {a: {state: gone}}":                            "key brokers.a.state",
		"brokers: {a: {config: {amqp_url: 'amqp://elsewhere'}}}": "",
		"brokers: {a: {config: {amqp_url: 'http://elsewhere'}}}": "key brokers.a.config.amqp_url: must be a URL",
		"brokers: {a: {config: {amqp_url: 'amqp://u:xxxxx@h'}}}": "",
		"adapter: {config: {url: 'stomp://elsewhere:61613'}}":    "",
		"adapter: {config: {uri: x}}":                            "key adapter.config.uri: unknown key",
		"run_jobs_in: worker":                                    "",
		"queue_configs: {mail: {type: fifo}}":                    "",
		"queue_configs: {mail: {type: lifo}}":                    "key queue_configs.mail.type",
	} {
		file, err := config.ParsePartial("f.yaml", []byte(text), nil)
		if want == "" && (err != nil || len(file.Document) != 1) || want != "" && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
	}
}

func TestParse_ReportsInvalidKeys(t *testing.T) {
	for text, want := range map[string]string{
		"adapter: {name: memory}":                                         "line 1, key adapter.name: invalid value \"memory\": must be artemis, builtin, custom, pulsar, rabbitmq, redis, file_based or in_memory",
		"adapter: {name: 3}":                                              "line 1, key adapter.name: invalid value 3",
		"adapter: {config: {url: 'stomp://a:61613'}}":                     "key adapter.config.url: unknown key; valid keys are file_path, save_interval_ms, store_method; the key belongs to artemis: also set the name, for example {name: artemis, config: {url: \"stomp://host:61613\"}}",
		"adapter: {name: stomp, config: {url: 'stomp://a:1'}}":            "key adapter.name: invalid value \"stomp\": must be artemis, builtin, custom, pulsar, rabbitmq, redis, file_based or in_memory, for example {name: artemis, config: {url: ",
		"brokers: {b: {config: {url: 'stomp://a:61613'}}}":                "key brokers.b.name: missing value: must be artemis, custom, pulsar, rabbitmq or redis, for example {name: artemis, config: {url: \"stomp://host:61613\"}}",
		"brokers: {b: {config: {admin_url: 'http://a', tenant: t}}}":      "for example {name: pulsar, config: {url: \"pulsar://host:6650\", admin_url: ",
		"adapter: {name: rabbitmq, config: {amqp_url: 'amqp://a:99999'}}": "key adapter.config.amqp_url: invalid port: must be a number from 1 to 65535",
		"brokers: {b: {config: {redis_url: 'redis://a:1'}}}":              "for example {name: redis, ",
		"brokers: {b: {state: draining, config: {prefix: x}}}":            "for example {name: rabbitmq, config: {amqp_url: ",
		"adapter:\n  config:\n    redis_url: x":                           "line 3, key adapter.config.redis_url: unknown key; valid keys are file_path, save_interval_ms, store_method",
		"adapter: {config: {store_method: disk}}":                         "key adapter.config.store_method: invalid value \"disk\": must be file_based or in_memory",
		"adapter: {nam: builtin}":                                         "key adapter.nam: unknown key",
		"adapter: builtin":                                                "key adapter: must be a mapping",
		"subscriber_retention_ms: -1":                                     "must be an integer from 0 to",
		"subscriber_retention_ms: 1.5":                                    "invalid value 1.5: must be an integer",
		"subscriber_retention_ms: '5x'":                                   "invalid value \"5x\": must be a whole number",
		"subscriber_retention_ms:":                                        "missing value",
		"subscriber_retention_ms: 99999999999999999999":                   "invalid value 100000000000000000000: must be an integer",
		"run_jobs_in: worker":                                             "key run_jobs_in: worker requires the rabbitmq adapter",
		"run_jobs_in: both":                                               "must be enqueuer or worker",
		"queue_configs: {'': {}}":                                         "key queue_configs.",
		"queue_configs: {' a': {}}":                                       "key queue_configs. a",
		"queue_configs: {a.dlq: {}}":                                      "key queue_configs.a.dlq",
		"queue_configs:\n  a:\n    type: fifo\n":                          "line 2, key queue_configs.a: message_group_field",
		"queue_configs: {a: {max_retry: 1}}":                              "key queue_configs.a.max_retry: unknown key; valid keys are backoff_jitter, backoff_max_ms",
		"queue_configs: {a: {redeliver_on_engine_restart: 1}}":            "must be true or false",
		"queue_configs: [a]":                                              "key queue_configs: must be a mapping",
		"observers: {activation_timeout_ms: 0}":                           "from 1 to 1800000",
		"a: 1\nb: 2\n":                                                    "line 2, key b",
		"run_jobs_in: 2024-01-01":                                         "put strings in quotes",
		"queue_configs: {a: {}, a: {}}":                                   "already defined",
		"- {}\n- {}":                                                      "line 1: must be a mapping",
		"x":                                                               "line 1: must be a mapping",
		"{":                                                               "f.yaml: ",
		"1: 2":                                                            "line 1, key 1: key must be a string",
		"queue_configs:\n  1: {}":                                         "line 2, key queue_configs.1: key must be a string",
		"queue_configs: {null: {}}":                                       "key queue_configs.null: key must be a string",
		"run_jobs_in: enqueuer\n---\ndata: d":                             "line 2: unexpected second YAML document",
		"run_jobs_in: enqueuer\n---\n{":                                   "f.yaml: ",
	} {
		_, err := config.Parse("f.yaml", []byte(text), nil)
		if protocol.CodeOf(err) != protocol.CodeInvalidArgs || !strings.Contains(err.Error(), "f.yaml") || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %s", text, err, want)
		}
	}
}

func TestDocument_MergeAndDiff(t *testing.T) {
	parse := func(text string) config.Document {
		d, err := config.ParseDocument([]byte(text))
		if err != nil {
			t.Fatal(err)
		}
		return d
	}
	for _, c := range []struct{ before, change, after, keys string }{
		{`{}`, `{"a":1}`, `{"a":1}`, "a"},
		{`{"a":{"b":1,"c":2}}`, `{"a":{"b":null}}`, `{"a":{"c":2}}`, "a.b"},
		{`{"a":{"b":1}}`, `{"a":{"b":1.0}}`, `{"a":{"b":1}}`, ""},
		{`{"queue_configs":{}}`, `{"queue_configs":{"q":{}}}`, `{"queue_configs":{"q":{}}}`, "queue_configs.q"},
		{`{"queue_configs":{"q":{"x":1,"y":2}}}`, `{"queue_configs":{"q":null}}`, `{"queue_configs":{}}`, "queue_configs.q.x queue_configs.q.y"},
		{`{"adapter":{"name":"builtin","config":{"x":1}}}`, `{"adapter":{"name":"other"}}`, `{"adapter":{"name":"other"}}`, "adapter.config.x adapter.name"},
		{`{"adapter":{"config":{"x":1}}}`, `{"adapter":{"name":"builtin"}}`, `{"adapter":{"name":"builtin","config":{"x":1}}}`, "adapter.name"},
	} {
		before := parse(c.before)
		after := before.Merge(parse(c.change))
		if want := parse(c.after); !cmp.Equal(after, want) {
			t.Errorf("merging %s with %s: got %v", c.before, c.change, after)
		}
		if !cmp.Equal(before, parse(c.before)) {
			t.Errorf("merging changed %s", c.before)
		}
		var keys []string
		for _, d := range config.Diff(before, after) {
			keys = append(keys, d.Key)
		}
		if got := strings.Join(keys, " "); got != c.keys {
			t.Errorf("merging %s with %s: got changed keys %s", c.before, c.change, got)
		}
	}
}

func TestReadEnv_SetsAndValidatesKeys(t *testing.T) {
	read := func(variables map[string]string) (config.Document, error) {
		return config.ReadEnv(func(name string) (string, bool) { v, ok := variables[name]; return v, ok }, nil)
	}
	got, err := read(map[string]string{
		"WAYBILL_ADAPTER_NAME": "builtin", "WAYBILL_ADAPTER_CONFIG_STORE_METHOD": "in_memory", "WAYBILL_RUN_JOBS_IN": "enqueuer",
		"WAYBILL_SUBSCRIBER_RETENTION_MS": "7", "WAYBILL_OBSERVERS_ACTIVATION_TIMEOUT_MS": "8", "WAYBILL_NATS": "x",
	})
	want := config.Document{
		"adapter":                 map[string]any{"name": "builtin", "config": map[string]any{"store_method": "in_memory"}},
		"subscriber_retention_ms": int64(7), "observers": map[string]any{"activation_timeout_ms": int64(8)}, "run_jobs_in": "enqueuer",
	}
	if diff := cmp.Diff(want, got); err != nil || diff != "" {
		t.Errorf("%v\n%s", err, diff)
	}
	for name, value := range map[string]string{
		"WAYBILL_SUBSCRIBER_RETENTION_MS": "soon", "WAYBILL_ADAPTER_NAME": "foo", "WAYBILL_OBSERVERS_OBSERVER_GRACE_MS": "-1",
	} {
		if _, err := read(map[string]string{name: value}); protocol.CodeOf(err) != protocol.CodeInvalidArgs || !strings.Contains(err.Error(), name) {
			t.Errorf("%s=%s: %v", name, value, err)
		}
	}
}

func TestRedacted_MasksURLPasswords(t *testing.T) {
	shown := string(config.Redacted(json.RawMessage(`{"a":{"amqp_url":"amqp://me:secret@host:5672/v"},"b":["x://y:secret@z"],"c":"plain"}`)))
	if strings.Contains(shown, "secret") || !strings.Contains(shown, "me:xxxxx@host:5672/v") || !strings.Contains(shown, "plain") {
		t.Errorf("got %s, want only the passwords masked", shown)
	}
}

// Any input is either rejected with INVALID_ARGS or yields a valid document that survives a JSON
// round trip.
func FuzzParse(f *testing.F) {
	f.Add([]byte(file))
	f.Add([]byte("adapter: &a {name: builtin}\nobservers:\n  <<: *a\n"))
	f.Add([]byte("queue_configs: {a: {concurrency: 1e3}}"))
	f.Add([]byte("a: &a [*a]"))
	f.Add(fmt.Append(nil, "subscriber_retention_ms: ", uint64(math.MaxUint64)))
	f.Fuzz(func(t *testing.T, text []byte) {
		read, err := config.Parse("f", text, nil)
		if err != nil {
			if protocol.CodeOf(err) != protocol.CodeInvalidArgs {
				t.Fatal(err)
			}
			return
		}
		stored, err := config.ParseDocument(read.Document.JSON())
		if err != nil || !cmp.Equal(stored, read.Document) {
			t.Fatalf("round trip: got %v, %v, want %v", stored, err, read.Document)
		}
		if r := config.Check(stored); r.Err() != nil {
			t.Fatalf("Parse accepted a document that Check rejects: %v", r.Err())
		}
	})
}

func TestParse_SuggestedExamplesAreValid(t *testing.T) {
	for _, kind := range []string{config.AdapterRabbitMQ, config.AdapterArtemis, config.AdapterPulsar, config.AdapterRedis} {
		_, err := config.Parse("f.yaml", []byte("adapter: {name: x, config: {"+exampleKey[kind]+": 1}}"), nil)
		_, entry, found := strings.Cut(err.Error(), ", for example ")
		if entry, _, _ = strings.Cut(entry, "; "); !found || !strings.Contains(entry, kind) {
			t.Errorf("of %s: %v", kind, err)
			continue
		}
		if file, err := config.Parse("f.yaml", []byte("adapter: "+entry), nil); err != nil || len(file.Warnings) > 0 {
			t.Errorf("example %s is invalid: %v", entry, err)
		}
	}
}

// exampleKey maps each kind of adapter to a key that identifies it.
var exampleKey = map[string]string{
	config.AdapterRabbitMQ: "amqp_url", config.AdapterArtemis: "url", config.AdapterPulsar: "tenant", config.AdapterRedis: "redis_url",
}

func TestReadEnv_LooksUpVariableOfEachKey(t *testing.T) {
	got := envVars([]config.Key{{Name: "extra", Kind: config.Flag}})
	if !slices.IsSorted(got) || !slices.Contains(got, "WAYBILL_EXTRA") || !slices.Contains(got, "WAYBILL_ADAPTER_NAME") {
		t.Errorf("got %v, want sorted names that include WAYBILL_EXTRA and WAYBILL_ADAPTER_NAME", got)
	}
}

// envVars returns the sorted names of the variables that config.ReadEnv reads.
func envVars(extraKeys []config.Key) (names []string) {
	_, _ = config.ReadEnv(func(name string) (string, bool) { // fails only for a variable that is set
		names = append(names, name)
		return "", false
	}, extraKeys)
	slices.Sort(names)
	return slices.Compact(names)
}
