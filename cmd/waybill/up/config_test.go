package up_test

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router"
)

func readConfig(t *testing.T, text string, o *up.Options) error {
	t.Helper()
	path := filepath.Join(t.TempDir(), "waybill.yaml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	_, err := up.ReadConfig(path, o)
	return err
}

func TestReadConfig_ReadsEverySetting(t *testing.T) {
	o := up.Options{Data: "kept"}
	err := readConfig(t, `
listen: 127.0.0.1:1
http: localhost:0
sync: 2m
drain_timeout: 3s
max_payload: 4
limits:
  queue_messages: 5
  queue_bytes: 6
  storage_bytes: 7000000
  execution_routes: 9
`, &o)
	want := up.Options{
		Data: "kept", Listen: "127.0.0.1:1", HTTP: "localhost:0", Sync: up.Sync(2 * time.Minute), Drain: 3 * time.Second,
		MaxPayload: 4, Limits: router.Limits{QueueMessages: 5, QueueBytes: 6, StorageBytes: 7_000_000, ExecutionRoutes: 9},
		Seed: config.Document{},
	}
	if o.Change = nil; err != nil || !reflect.DeepEqual(o, want) {
		t.Fatalf("got %+v, %v; want %+v", o, err, want)
	}
	err = readConfig(t, "# nothing\n", &o)
	if o.Change = nil; err != nil || !reflect.DeepEqual(o, want) {
		t.Fatalf("empty file: got %+v, %v; want unchanged options", o, err)
	}
	if err := readConfig(t, "sync: always\n", &o); err != nil || o.Sync != 0 {
		t.Fatalf("got sync %v, %v; want 0", o.Sync, err)
	}
}

// The environment overrides the file, and flags override the environment.
func TestReadConfig_EnvironmentOverridesFile(t *testing.T) {
	t.Setenv("WAYBILL_LISTEN", "127.0.0.1:2")
	t.Setenv("WAYBILL_LIMITS_QUEUE_BYTES", "9")
	t.Setenv("WAYBILL_OBSERVERS_OBSERVER_GRACE_MS", "1")
	t.Setenv("WAYBILL_SUBSCRIBER_RETENTION_MS", "2")
	o := up.Options{Change: config.Document{"subscriber_retention_ms": int64(3)}}
	if err := readConfig(t, "listen: 127.0.0.1:1\nsubscriber_retention_ms: 4\n", &o); err != nil {
		t.Fatal(err)
	}
	want := config.Document{"observers": map[string]any{"observer_grace_ms": int64(1)}, "subscriber_retention_ms": int64(3)}
	if o.Listen != "127.0.0.1:2" || o.Limits.QueueBytes != 9 || !reflect.DeepEqual(o.Change, want) {
		t.Errorf("got options %+v", o)
	}
	if seed := (config.Document{"subscriber_retention_ms": int64(4)}); !reflect.DeepEqual(o.Seed, seed) {
		t.Errorf("got seed %v, want %v", o.Seed, seed)
	}
	t.Setenv("WAYBILL_LISTEN", "here")
	if err := readConfig(t, "", &o); protocol.CodeOf(err) != protocol.CodeInvalidArgs || !strings.Contains(err.Error(), "WAYBILL_LISTEN") {
		t.Errorf("invalid variable: got %v, want INVALID_ARGS naming WAYBILL_LISTEN", err)
	}
}

func TestReadConfig_ErrorNamesFileLineAndKey(t *testing.T) {
	for text, want := range map[string]string{
		"data: x\nlisten: here\n":                         "line 2, key listen: ",
		"auth:\n  # users_file: users.json\n":             "key auth.users_file: required key is missing",
		"webhook_allow: []\n":                             "line 1, key webhook_allow: must not be empty",
		"allowed_hosts: a\n":                              "line 1, key allowed_hosts: must be a list of non-empty strings",
		"webhook_deny: [a, 1]\n":                          "line 1, key webhook_deny: must be a list of non-empty strings",
		"auth:\n  users_file:\n":                          "line 2, key auth.users_file: missing value",
		"http: 127.0.0.1:99999\n":                         "line 1, key http: ",
		"data: x\n\nfrob: 1\n":                            "line 3, key frob: unknown key",
		"limits:\n  queue_bytes: many\n":                  "line 2, key limits.queue_bytes: ",
		"limits:\n  queue_bytes: -1\n":                    "line 2, key limits.queue_bytes: invalid value -1: must be an integer from 0",
		"limits:\n  storage_bytes: 10\n":                  "line 2, key limits.storage_bytes: invalid storage limit 10: must be at least 1048576 bytes",
		"limits: 3\n":                                     "line 1, key limits: must be a mapping",
		"limits:\n  queue_bytes: 1\n  more: 2":            "line 3, key limits.more: unknown key",
		"sync: never\n":                                   "line 1, key sync: ",
		"drain_timeout: -1s\n":                            "line 1, key drain_timeout: ",
		"max_payload: 0\n":                                "line 1, key max_payload: ",
		"data: ''\n":                                      "line 1, key data: ",
		"data: [x]\n":                                     "line 1, key data: ",
		"data:\n":                                         "line 1, key data: missing value",
		"- x\n":                                           "line 1: ",
		"data: 'x\n":                                      "line ",
		"data: x\nsubscriber_retention_ms: 1M\n":          "line 2, key subscriber_retention_ms: ",
		"observers:\n  activation_timeout_ms: 3600000\n":  "line 2, key observers.activation_timeout_ms: ",
		"- data: x\n  queue_configs:\n    q: {type: f}\n": "line 3, key queue_configs.q.type: invalid value \"f\": must be standard or fifo",
	} {
		var o up.Options
		err := readConfig(t, text, &o)
		if protocol.CodeOf(err) != protocol.CodeInvalidArgs || !strings.Contains(err.Error(), "waybill.yaml") || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %s", text, err, want)
		}
	}
}

func TestReadConfig_ReadsSecuritySettings(t *testing.T) {
	t.Setenv("WAYBILL_WEBHOOK_DENY", "10.0.0.0/8, *.internal")
	t.Setenv("WAYBILL_WEBHOOK_SECRETS", "secrets")
	dir := t.TempDir()
	path := filepath.Join(dir, "waybill.yaml")
	must(t, os.WriteFile(path, []byte(`
data: data
tls: {cert_file: server.pem, key_file: /keys/server.pem}
auth: {users_file: users.json}
allowed_hosts: [mq.example, 10.0.0.5]
webhook_allow: [hooks.example]
`), 0o600))
	var got up.Options
	_, err := up.ReadConfig(path, &got)
	want := up.Options{
		Data: filepath.Join(dir, "data"), CertFile: filepath.Join(dir, "server.pem"), KeyFile: "/keys/server.pem", UsersFile: filepath.Join(dir, "users.json"),
		AllowedHosts: []string{"mq.example", "10.0.0.5"}, WebhookAllow: []string{"hooks.example"}, WebhookDeny: []string{"10.0.0.0/8", "*.internal"},
		WebhookSecrets: "secrets", Seed: config.Document{},
	}
	if got.Change = nil; err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
}
