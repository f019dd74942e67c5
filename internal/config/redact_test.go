package config_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/wire"
)

// hasSecret reports whether text contains one of the secrets that these tests use.
func hasSecret(text string) bool {
	return strings.Contains(text, "S3cret") || strings.Contains(text, "87654321")
}

func TestParse_ErrorsOmitSecretValues(t *testing.T) {
	values := []string{
		` ["u:S3cret@h:1"]`, ` [[S3cret]]`, ` {u: S3cret}`, ` {S3cret: {1: 2}}`, ` {87654321: x}`, ` {{u: S3cret}: x}`,
		` {S3cret: 1, S3cret: 2}`, ` 87654321`, ` 18446744073687654321`, ` 8.087654321`, ` *S3cret`, ` !!int S3cret`, ` !!null S3cret`,
		` "u:S3cret@h"`, ` "SCHEME://u:87654321"`, `:u:S3cret@h`, `:S3cret`,
		` SCHEME://u:a,S3cret@h`, ` SCHEME://u:a,S3cret,b@h`, ` SCHEME://u:a,87654321,b@h`,
	}
	layouts := []string{
		"adapter: {name: KIND, config: {%s}}", "brokers: {one: {name: KIND, config: {%s}}}", "adapter: {config: {%s}}",
		"adapter: {name: KIND, %s}", "adapter: {name: {%s}}", "adapter: {name: KIND, config: {ca_file: [{%s}]}}",
	}
	for _, k := range []struct{ kind, key, scheme string }{
		{"rabbitmq", "amqp_url", "amqp"}, {"artemis", "url", "stomp"}, {"pulsar", "url", "pulsar"},
		{"pulsar", "admin_url", "http"}, {"artemis", "admin_url", "http"}, {"redis", "redis_url", "redis"}, {"redis", "password", "redis"},
	} {
		for _, layout := range layouts {
			for _, value := range values {
				text := fmt.Sprintf(layout, k.key+":"+strings.TrimPrefix(value, ":"))
				text = strings.NewReplacer("KIND", k.kind, "SCHEME", k.scheme).Replace(text)
				if _, err := config.Parse("f.yaml", []byte(text), nil); err == nil || hasSecret(err.Error()) {
					t.Errorf("%s: got %v, want an error without the secret", text, err)
				}
			}
		}
	}
}

func TestCheck_ErrorsOmitSecretValues(t *testing.T) {
	for _, value := range []string{`["u:S3cret@h"]`, `{"S3cret": 1}`, `87654321`, `87654321e999`, `"S3cret`} {
		d, err := config.ParseDocument([]byte(`{"adapter": {"name": "rabbitmq", "config": {"amqp_url": ` + value + `}}}`))
		if err == nil {
			err = config.Check(d).Err()
		}
		if err == nil || hasSecret(err.Error()) {
			t.Errorf("%s: got %v, want an error without the secret", value, err)
		}
	}
}

func TestRedact_MasksSecretValuesOfAnyType(t *testing.T) {
	for _, value := range []string{`["u:S3cret@h"]`, `{"S3cret": {"a": "S3cret"}}`, `87654321`, `"u:S3cret@h"`, `"amqp://u:S3cret@h"`} {
		text := []byte(`{"brokers": {"one": {"config": {"amqp_url": ` + value + `}}}}`)
		if got := config.Redacted(text); hasSecret(string(got)) {
			t.Errorf("%s: got document %s, want the secret masked", value, got)
		}
		d, err := config.ParseDocument(text)
		if err != nil {
			t.Fatal(err)
		}
		for _, difference := range append(config.Diff(nil, d), config.Diff(d, nil)...) {
			config.RedactDifference(&difference)
			if got := fmt.Sprintf("%s %s %s", difference.Key, difference.Before, difference.After); hasSecret(got) {
				t.Errorf("%s: got difference %s, want the secret masked", value, got)
			}
		}
	}
}

func TestRedact_KeepsQueuesAndBrokersNamedLikeSecretKeys(t *testing.T) {
	const text = `{"brokers":{"url":{"state":"active"}},"queue_configs":{"password":{"concurrency":2}}}`
	if got := string(config.Redacted(json.RawMessage(text))); got != text {
		t.Errorf("got %s, want %s", got, text)
	}
	const key = "queue_configs.reset.password.concurrency"
	d := wire.ConfigDifference{Key: key, After: json.RawMessage("2")}
	config.RedactDifference(&d)
	if d.Key != key || string(d.After) != "2" || d.Before != nil {
		t.Errorf("got %s: %s to %s, want the difference unchanged", d.Key, d.Before, d.After)
	}
}
