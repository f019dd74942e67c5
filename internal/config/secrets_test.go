package config_test

import (
	"encoding/json"
	"fmt"
	"net/url"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/security/secretref"
	"github.com/waybill-mq/waybill/internal/wire"
)

func TestEdit_KeepsMaskedSecretOnlyForSameRecipient(t *testing.T) {
	document := func(name, options string) config.Document {
		d, err := config.ParseDocument(fmt.Appendf(nil, `{"brokers": {%q: {"name": "pulsar", "config": {%s}}}}`, name, options))
		if err != nil {
			t.Fatal(err)
		}
		return d
	}
	const masked = `"url": "pulsar+ssl://token:xxxxx@h"`
	stored := document("a", `"url": "pulsar+ssl://token:S3cret@h"`)
	for _, c := range []struct {
		broker, options string
		replace         bool
		want            string
	}{
		{"a", masked + `, "tenant": "t"`, false, "token:S3cret@h"},
		{"a", masked + `, "admin_url": "http://localhost:8080"`, true, "token:S3cret@h"},
		{"a", `"tenant": "t"`, false, "token:S3cret@h"},
		{"a", `"url": "pulsar://token:new@other", "admin_url": "http://other"`, false, "token:new@other"},
		{"a", `"url": "pulsar+ssl://token:xxxxx@other"`, false, "differs from the stored URL"},
		{"a", `"url": "pulsar+ssl://token:xxxxx@h:1"`, true, "differs from the stored URL"},
		{"a", `"url": "pulsar://token:xxxxx@h"`, false, "differs from the stored URL"},
		{"a", `"password": "xxxxx"`, false, "differs from the stored URL"},
		{"b", masked, false, "differs from the stored URL"},
		{"a", masked + `, "admin_url": "http://other"`, true, "would send the stored secret"},
		{"a", masked + `, "driver": "other"`, true, "would send the stored secret"},
		{"a", `"admin_url": "http://other"`, false, "would send the stored secret"},
	} {
		change := document(c.broker, c.options)
		edited, err := stored.Edit(change, c.replace)
		if got := fmt.Sprint(string(edited.JSON()), err); !strings.Contains(got, c.want) || hasSecret(fmt.Sprint(err, change)) {
			t.Errorf("%+v: got %s, and the change is now %v", c, got, change)
		}
	}
}

// Pulsar's default admin_url is not a recipient of an Artemis password.
func TestEdit_RefusesNewArtemisAdminURLForStoredSecret(t *testing.T) {
	stored := mustParse(t, "adapter: {name: artemis, config: {url: 'stomp://u:S3cret@h'}}")
	change := mustParse(t, "adapter: {name: artemis, config: {admin_url: '"+config.DefaultPulsarAdminURL+"'}}")
	if _, err := stored.Edit(change, false); !strings.Contains(fmt.Sprint(err), "would send the stored secret") {
		t.Errorf("got %v, want a refusal to send the stored secret", err)
	}
}

func TestParse_AcceptsMasksOnlyInChanges(t *testing.T) {
	text := []byte("adapter: {name: rabbitmq, config: {amqp_url: 'amqp://u:xxxxx@h'}}")
	if _, err := config.Parse("f", text, nil); !strings.Contains(fmt.Sprint(err), "URL contains a mask") {
		t.Errorf("Parse: got %v, want an error about the mask", err)
	}
	file, err := config.ParseChange("f", text, nil, config.Document{})
	if err != nil || config.Check(file.Document).Err() == nil {
		t.Errorf("ParseChange: got %+v, %v, want a document that Check refuses", file, err)
	}
}

func TestReferences_AreStoredShownAndResolved(t *testing.T) {
	const reference, secret = "{env:WAYBILL_BROKER_SECRET_A}", "S3cret +/?#@:%&=,"
	t.Setenv("WAYBILL_BROKER_SECRET_A", secret)
	for _, k := range []struct{ kind, key, url, more string }{
		{"rabbitmq", "amqp_url", "amqp://u:REF@h", ""}, {"artemis", "url", "stomp://u:REF@h", ""}, {"pulsar", "url", "pulsar://token:REF@h", ""},
		{"redis", "redis_url", "redis://:REF@h", ""}, {"custom", "url", "x://u:REF@h?key=REF", "driver: d"},
	} {
		address := strings.ReplaceAll(k.url, "REF", reference)
		file, err := config.Parse("f", fmt.Appendf(nil, "brokers: {a: {name: %s, config: {%s: %q, %s}}}", k.kind, k.key, address, k.more), nil)
		if err != nil {
			t.Fatal(err)
		}
		adapter := config.Check(file.Document).Config.Brokers["a"].Adapter
		if shown := config.Redacted(adapter.Config); !strings.Contains(string(shown), address) {
			t.Errorf("%s: got %s, want the reference shown", k.kind, shown)
		}
		resolved, err := config.ResolveSecrets(adapter, secretref.ForBrokers(""))
		var options map[string]any
		if err != nil || json.Unmarshal(resolved, &options) != nil {
			t.Fatalf("%s: got %s, %v", k.kind, resolved, err)
		}
		at, err := url.Parse(fmt.Sprint(options[k.key]))
		if err != nil {
			t.Fatal(err)
		}
		if password, _ := at.User.Password(); password != secret || at.Host != "h" || at.RawQuery != "" && at.Query().Get("key") != secret {
			t.Errorf("%s: got %s, want the secret %q", k.kind, at, secret)
		}
	}
}

func TestReferences_AreRefusedWhereTheyWouldBePrinted(t *testing.T) {
	for _, address := range []string{
		"{file:a}", "amqp://{file:a}", "amqp://{file:a}@h", "amqp://{file:a}:p@h", "amqp://h/{file:a}", "amqp://h?heartbeat={file:a}",
		"amqp://u:S3cret{file:a}@h", "amqp://u:${file:a}@h", "amqp://u:{file:/etc/S3cret}@h", "amqp://u:{file:S3cret@h",
	} {
		_, err := config.Parse("f", fmt.Appendf(nil, "adapter: {name: rabbitmq, config: {amqp_url: %q}}", address), nil)
		if got := fmt.Sprint(err); !strings.Contains(got, "secret reference") || hasSecret(got) {
			t.Errorf("%s: got %s, want an error about the reference", address, got)
		}
	}
}

func TestBrokerLocation_MasksTokenInPath(t *testing.T) {
	location := func(token string) string {
		got, err := config.BrokerLocation(wire.Adapter{Name: "custom", Config: json.RawMessage(`{"driver": "d", "url": "https://h/` + token + `"}`)})
		if err != nil {
			t.Fatal(err)
		}
		return got
	}
	if a, b := location(strings.Repeat("S3cret", 4)), location(strings.Repeat("S3cret", 5)); hasSecret(a) || a == b {
		t.Errorf("got %q and %q, want different locations without the token", a, b)
	}
}
