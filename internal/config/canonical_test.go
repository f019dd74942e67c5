package config_test

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/config"
)

func TestParse_StoresTypedValuesInCanonicalForm(t *testing.T) {
	t.Parallel()
	const text = "\uFEFF\r\n" + `adapter: {name: RabbitMQ, config: {queue_mode: FIFO, prefetch_count: "1,000"}}
subscriber_retention_ms: 7d
dead_letters: {max_bytes: 256MiB}
queue_configs:
  mail: {type: FIFO, serial: yes, max_retries: 010, rate_limit: 10/s}
  sms: {type: concurrent, priority_field: Rank}
`
	const want = `{"adapter":{"config":{"prefetch_count":1000,"queue_mode":"fifo"},"name":"rabbitmq"},"dead_letters":{"max_bytes":268435456},` +
		`"queue_configs":{"mail":{"max_retries":10,"rate_limit":"10/1s","serial":true,"type":"fifo"},"sms":{"priority_field":"Rank","type":"standard"}},` +
		`"subscriber_retention_ms":604800000}`
	for _, into := range []config.Document{nil, {}} {
		file, err := config.ParseChange("f", []byte(text), nil, into)
		if err != nil {
			t.Fatal(err)
		}
		if got := string(file.Document.JSON()); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestParse_RefusesAmbiguousValuesWithTheCause(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"dead_letters: {max_bytes: 256MB}":         "use MiB",
		"dead_letters: {max_age_ms: 1M}":           "months",
		"queue_configs: {q: {concurrency: 1.000}}": "whole number",
		`adapter: {config: {file_path: "data\r"}}`: "line 1: invalid value: it contains a carriage return",
	} {
		if _, err := config.Parse("f", []byte(text), nil); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want an error with %q", text, err, want)
		}
	}
}

// The previous release would ignore a stored limit in another form.
func TestCheck_RefusesRateLimitThatIsNotCanonical(t *testing.T) {
	t.Parallel()
	document := config.Document{"queue_configs": map[string]any{"q": map[string]any{"rate_limit": "10/s"}}}
	if err := config.Check(document).Err(); err == nil || !strings.Contains(err.Error(), `send "10/1s"`) {
		t.Errorf("got %v, want an error with the stored form", err)
	}
}

func TestReadEnv_ParsesTypedValuesAndRefusesControlCharacters(t *testing.T) {
	t.Parallel()
	read := func(name, value string) (config.Document, error) {
		return config.ReadEnv(func(wanted string) (string, bool) { return value, wanted == name }, nil)
	}
	if got, err := read("WAYBILL_DEAD_LETTERS_MAX_AGE_MS", "1h"); string(got.JSON()) != `{"dead_letters":{"max_age_ms":3600000}}` {
		t.Errorf("got %s, %v, want 3600000 ms", got.JSON(), err)
	}
	const name = "WAYBILL_ADAPTER_CONFIG_FILE_PATH"
	if _, err := read(name, "data\r"); err == nil || !strings.Contains(err.Error(), name+": it contains a carriage return") {
		t.Errorf("got %v, want an error that names the variable and the character", err)
	}
}
