package registry_test

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/registry"
)

// configure records the highest settings revision that the fake router receives.
func (l *fakeRouter) configure(m *nats.Msg) {
	var now wire.Settings
	if json.Unmarshal(m.Data, &now) == nil {
		l.respond(m, func() { l.configured = max(l.configured, now.Revision) })
	}
}

func (l *fakeRouter) define(m *nats.Msg) {
	var definition wire.ShardDefineRequest
	if json.Unmarshal(m.Data, &definition) == nil {
		l.respond(m, func() {
			if !definition.Check {
				l.defined = append(l.defined, definition)
			}
		})
	}
}

// respond calls record and replies with success, or replies with an error while the router is
// unavailable.
func (l *fakeRouter) respond(m *nats.Msg, record func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.unavailable {
		m.Respond(protocol.MarshalErrorBody(protocol.Errorf(protocol.CodeInternal, "broken")))
		return
	}
	record()
	m.Respond([]byte("{}"))
}

func configOf(t *testing.T, nc *nats.Conn) wire.StoredConfig {
	t.Helper()
	return request[wire.StoredConfig](t, nc, wire.OpConfig.Subject, protocol.Empty{})
}

func edit(t *testing.T, nc *nats.Conn, e wire.ConfigEdit) (wire.ConfigEditReply, error) {
	t.Helper()
	return mesh.Request[wire.ConfigEditReply](meshtest.Context(t), nc, wire.OpConfigEdit.Subject, e)
}

func mustEdit(t *testing.T, nc *nats.Conn, change string) wire.ConfigEditReply {
	t.Helper()
	edited, err := edit(t, nc, wire.ConfigEdit{Change: json.RawMessage(change), Actor: "ops"})
	if err != nil {
		t.Fatalf("%s: %v", change, err)
	}
	return edited
}

func seeded(t *testing.T, text string) registry.Options {
	t.Helper()
	document, err := config.ParseDocument([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return registry.Options{Config: registry.ConfigOptions{Seed: document, By: "waybill up"}}
}

// The initial configuration (Seed) applies only to an unconfigured mesh. Later edits survive a
// restart with the same seed until they are rolled back.
func TestConfig_SeedEditAndRollback(t *testing.T) {
	server := meshtest.Server(t)
	file := `{"subscriber_retention_ms":1000,"queue_configs":{"mail":{"max_retries":7}},"adapter":{"name":"builtin","config":{"save_interval_ms":100}}}`
	r := mustStart(t, server, seeded(t, file))
	l := startFakeRouter(t, server)
	nc := meshtest.Connect(t, server)
	begun := configOf(t, nc)
	if begun.Actor != "waybill up" || begun.Config.SubscriberRetentionMs != 1000 || begun.Config.QueueConfigs["mail"].MaxRetries != 7 ||
		begun.Config.QueueConfigs["mail"].QueueConcurrency != protocol.DefaultConcurrency || begun.Config.QueueConfigs["default"].TimeoutMs != protocol.DefaultTimeoutMs {
		t.Fatalf("initial configuration: %+v", begun)
	}
	edited := mustEdit(t, nc, `{"subscriber_retention_ms":2000,"queue_configs":{"mail":{"concurrency":2}}}`)
	if edited.Revision <= begun.Revision || len(edited.Differences) != 2 || edited.Actor != "ops" || len(edited.Warnings) != 1 {
		t.Errorf("edit reply: %+v", edited)
	}
	if definition := l.lastDefined(); l.lastConfigured() != edited.Revision || definition.Queue != "mail" || definition.Options.QueueConcurrency != 2 || definition.Options.MaxRetries != 7 || definition.Revision != edited.Revision {
		t.Errorf("edit returned before the shards applied it: %+v", definition)
	}
	mustStop(t, r)
	mustStart(t, server, seeded(t, file))
	if now := configOf(t, nc); now.Revision != edited.Revision || now.Config.SubscriberRetentionMs != 2000 {
		t.Errorf("after a restart with the file: %+v", now)
	}
	if got := settingsOf(t, nc); got.SubscriberRetentionMs != 2000 || got.Revision != edited.Revision {
		t.Errorf("settings after restart: %+v", got)
	}
	restored, err := edit(t, nc, wire.ConfigEdit{Restore: begun.Revision, IfRevision: &edited.Revision, Actor: "ops"})
	if err != nil || restored.Restores != begun.Revision {
		t.Fatalf("rollback: %+v, %v", restored, err)
	}
	if now := configOf(t, nc); !cmp.Equal(now.Config, begun.Config) {
		t.Errorf("configuration after rollback (-want +got): %s", cmp.Diff(begun.Config, now.Config))
	}
	history := request[wire.ConfigHistory](t, nc, wire.OpConfigHistory.Subject, protocol.Empty{})
	if len(history.Revisions) != 3 || history.Revisions[0].Revision != restored.Revision || len(history.Revisions[2].Differences) != 4 {
		t.Errorf("history: %+v", history)
	}
	if then := request[wire.StoredConfig](t, nc, wire.OpConfig.Subject, wire.ConfigRequest{Revision: edited.Revision}); then.Config.SubscriberRetentionMs != 2000 {
		t.Errorf("revision %d: %+v", edited.Revision, then)
	}
}

// Applying ConfigOptions.Change does not prevent a later Seed from being applied. Unknown keys, as
// written by a newer version, survive both.
func TestConfig_PreservesUnknownKeys(t *testing.T) {
	server := meshtest.Server(t)
	r := mustStart(t, server, registry.Options{})
	nc := meshtest.Connect(t, server)
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	kv, err := js.KeyValue(meshtest.Context(t), layout.RegistryBucket)
	if err != nil {
		t.Fatal(err)
	}
	mustStop(t, r)
	stored := `{"min_writer":1,"observers":{"activation_timeout_ms":9000,"observer_grace_ms":30000},"subscriber_retention_ms":5000,"of_a_later_one":{"x":1}}`
	if _, err := kv.Put(meshtest.Context(t), "config", []byte(stored)); err != nil {
		t.Fatal(err)
	}
	flags := registry.Options{Config: registry.ConfigOptions{Seed: config.Document{}, Change: config.Document{"run_jobs_in": "enqueuer"}}}
	mustStop(t, mustStart(t, server, flags))
	mustStart(t, server, seeded(t, `{"subscriber_retention_ms":1000}`))
	if got := settingsOf(t, nc); got.SubscriberRetentionMs != 1000 || got.Observers.ActivationTimeoutMs != 9000 {
		t.Errorf("settings: %+v", got)
	}
	mustEdit(t, nc, `{"observers":{"activation_timeout_ms":8000}}`)
	entry, err := kv.Get(meshtest.Context(t), "config")
	if err != nil || !strings.Contains(string(entry.Value()), `"of_a_later_one":{"x":1}`) {
		t.Errorf("unknown key was not preserved: %s, %v", entry.Value(), err)
	}
}

func TestConfigEdit_InvalidEditKeepsStoredConfig(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	l := startFakeRouter(t, server)
	nc := meshtest.Connect(t, server)
	before := mustEdit(t, nc, `{"queue_configs":{"prio":{"max_priority":5}}}`)
	for change, want := range map[string]struct {
		code     protocol.Code
		contains string
	}{
		`{"frob":1}`:                                                            {protocol.CodeInvalidArgs, "key frob"},
		`{"adapter":{"name":"memory"}}`:                                         {protocol.CodeInvalidArgs, "artemis, builtin, custom, pulsar, rabbitmq, redis, file_based or in_memory"},
		`{"adapter":{"config":{"amqp_url":"x"}}}`:                               {protocol.CodeInvalidArgs, "key adapter.config.amqp_url"},
		`{"adapter":{"config":{"store_method":"in_memory"}}}`:                   {protocol.CodeConflict, "on disk"},
		`{"run_jobs_in":"worker"}`:                                              {protocol.CodeInvalidArgs, "rabbitmq"},
		`{"queue_configs":{"q":{"type":"fifo"}}}`:                               {protocol.CodeInvalidArgs, "message_group_field"},
		`{"queue_configs":{" q":{}}}`:                                           {protocol.CodeInvalidArgs, "key queue_configs. q"},
		`{"queue_configs":{"prio":{"max_priority":9}}}`:                         {protocol.CodeConflict, "prio"},
		`{"subscriber_retention_ms":1,"queue_configs":{"q":{"concurrency":0}}}`: {protocol.CodeInvalidArgs, "key queue_configs.q.concurrency"},
		`[]`: {protocol.CodeInvalidArgs, "JSON object"},
	} {
		if _, err := edit(t, nc, wire.ConfigEdit{Change: json.RawMessage(change)}); protocol.CodeOf(err) != want.code || !strings.Contains(err.Error(), want.contains) {
			t.Errorf("%s: %v", change, err)
		}
	}
	stale := before.Revision - 1
	if _, err := edit(t, nc, wire.ConfigEdit{Change: json.RawMessage(`{"subscriber_retention_ms":1}`), IfRevision: &stale}); protocol.CodeOf(err) != protocol.CodeConflict || !strings.Contains(err.Error(), "ops") {
		t.Errorf("edit of a stale revision: got %v, want CONFLICT", err)
	}
	if _, err := edit(t, nc, wire.ConfigEdit{Restore: 999}); protocol.CodeOf(err) != protocol.CodeNotFound {
		t.Errorf("restore of an unknown revision: got %v, want NOT_FOUND", err)
	}
	if checked, err := edit(t, nc, wire.ConfigEdit{Change: json.RawMessage(`{"subscriber_retention_ms":1}`), Check: true}); err != nil || len(checked.Differences) != 1 {
		t.Errorf("dry run: %+v, %v", checked, err)
	}
	if now := configOf(t, nc); now.Revision != before.Revision {
		t.Errorf("configuration changed: %+v", now)
	}
	l.setUnavailable(true)
	if _, err := edit(t, nc, wire.ConfigEdit{Change: json.RawMessage(`{"subscriber_retention_ms":77}`)}); protocol.CodeOf(err) != protocol.CodeUnavailable || !strings.Contains(err.Error(), "router-0") {
		t.Errorf("without shard confirmation: got %v, want UNAVAILABLE", err)
	}
	if now := configOf(t, nc); now.Config.SubscriberRetentionMs != 77 {
		t.Errorf("unconfirmed edit was not stored: %+v", now)
	}
}

// Only the first page reads the configuration from the bucket, so that paging through many queues
// stays fast.
func TestListDefinitions_ReadsConfigOnce(t *testing.T) {
	server := meshtest.Server(t)
	startFakeRouter(t, server)
	mustStart(t, server, registry.Options{})
	nc := meshtest.Connect(t, server)
	edited := mustEdit(t, nc, `{"queue_configs":{"a":{},"b":{},"c":{}}}`)
	reads, err := nc.SubscribeSync("$JS.API.DIRECT.GET.>")
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for after, more := "", true; more; {
		page := request[wire.DefinitionsPage](t, nc, wire.OpDefinitions.Subject, wire.DefinitionsRequest{After: after, Limit: 1})
		if len(page.Queues) != 1 || page.Revision != edited.Revision {
			t.Fatalf("page after %q: %+v", after, page)
		}
		after, more = page.Queues[0].Queue, page.More
		names = append(names, after)
	}
	if strings.Join(names, " ") != "a b c default" {
		t.Errorf("got queues %v", names)
	}
	// The registry's reads precede its replies, so all of them have arrived.
	if n, _, err := reads.Pending(); err != nil || n != 1 {
		t.Errorf("configuration was read %d times, want 1 (error: %v)", n, err)
	}
}

// Of concurrent edits that expect the same revision, one succeeds and the others get CONFLICT.
// Edits of different keys all succeed.
func TestConfigEdit_Concurrent(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{Instance: "a"})
	mustStart(t, server, registry.Options{Instance: "b"})
	startFakeRouter(t, server)
	nc := meshtest.Connect(t, server)
	base := mustEdit(t, nc, `{"subscriber_retention_ms":1}`).Revision
	const editors = 8
	type outcome struct {
		own, shared error
	}
	outcomes := make(chan outcome, editors)
	for i := range editors {
		go func() {
			change := func(key string, expect *uint64) error {
				body, _ := json.Marshal(map[string]any{"queue_configs": map[string]any{key: map[string]any{"max_retries": i + 1}}})
				_, err := mesh.Request[wire.ConfigEditReply](t.Context(), nc, wire.OpConfigEdit.Subject, wire.ConfigEdit{Change: body, IfRevision: expect})
				return err
			}
			shared := change("shared", &base)
			outcomes <- outcome{shared: shared, own: change("own-"+string(rune('a'+i)), nil)}
		}()
	}
	won := 0
	for range editors {
		o := <-outcomes
		if o.own != nil {
			t.Errorf("edit of a separate key: %v", o.own)
		}
		switch {
		case o.shared == nil:
			won++
		case protocol.CodeOf(o.shared) != protocol.CodeConflict:
			t.Errorf("edit of the shared key: got %v, want CONFLICT", o.shared)
		}
	}
	if now := configOf(t, nc); won != 1 || len(now.Config.QueueConfigs) != editors+2 {
		t.Errorf("%d edits succeeded, want 1; got %d queues", won, len(now.Config.QueueConfigs))
	}
}

func (l *fakeRouter) lastConfigured() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.configured
}

func (l *fakeRouter) lastDefined() wire.ShardDefineRequest {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.defined) == 0 {
		return wire.ShardDefineRequest{}
	}
	return l.defined[len(l.defined)-1]
}
