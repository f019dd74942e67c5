package registry_test

import (
	"encoding/json"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/registry"
)

// settingsOf returns the cached settings of a registry, as the routers read them.
func settingsOf(t *testing.T, nc *nats.Conn) wire.Settings {
	t.Helper()
	page := request[wire.WorkersPage](t, nc, wire.OpWorkers.Subject, wire.WorkersRequest{})
	if page.Settings == nil {
		t.Fatal("the workers page does not include the settings")
	}
	return *page.Settings
}

// Settings reach every registry and survive restarts. Startup options change only the keys that
// they set.
func TestSettings_PersistAndPropagate(t *testing.T) {
	server := meshtest.Server(t)
	a := mustStart(t, server, registry.Options{Instance: "a"})
	nc := meshtest.Connect(t, server)
	if got := settingsOf(t, nc); got != wire.DefaultSettings() {
		t.Errorf("initial settings: got %+v, want the defaults", got)
	}
	events, err := nc.SubscribeSync(wire.SubjectSettingsChanged)
	if err != nil {
		t.Fatal(err)
	}
	mustStart(t, server, registry.Options{Instance: "b"})
	revision := mustEdit(t, nc, `{"subscriber_retention_ms":5000}`).Revision
	changed := wire.DefaultSettings()
	changed.SubscriberRetentionMs, changed.Revision = 5000, revision
	if stored := configOf(t, nc); revision == 0 || stored.Config.Settings(stored.Revision) != changed {
		t.Errorf("stored configuration: got %+v, want the settings %+v", stored, changed)
	}
	msg, err := events.NextMsgWithContext(meshtest.Context(t))
	if err != nil {
		t.Fatal(err)
	}
	var event wire.Settings
	if err := json.Unmarshal(msg.Data, &event); err != nil || event != changed {
		t.Errorf("settings event: %+v, %v", event, err)
	}
	for range 20 { // either registry may respond
		meshtest.Eventually(t, "every registry has the change", func() bool { return settingsOf(t, nc) == changed })
	}
	mustStop(t, a)
	mustStart(t, server, registry.Options{Instance: "c", Config: registry.ConfigOptions{Change: config.Overrides{
		ActivationTimeoutMs: new(int64(7000)),
	}.Document()}})
	meshtest.Eventually(t, "the startup options change only their own keys", func() bool {
		got := settingsOf(t, nc)
		return got.SubscriberRetentionMs == 5000 && got.Observers.ActivationTimeoutMs == 7000
	})
}

func TestSettings_RejectInvalidValues(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	nc := meshtest.Connect(t, server)
	before := settingsOf(t, nc)
	for _, change := range []config.Overrides{
		{SubscriberRetentionMs: new(int64(-1))},
		{ActivationTimeoutMs: new(int64(0))},
		{ActivationTimeoutMs: new(int64(protocol.MaxObserverTimeoutMs + 1))},
		{ObserverGraceMs: new(int64(-1))},
	} {
		_, err := edit(t, nc, wire.ConfigEdit{Change: change.Document().JSON()})
		if protocol.CodeOf(err) != protocol.CodeInvalidArgs {
			t.Errorf("%+v: %v", change, err)
		}
		if _, err := registry.New(registry.Options{Config: registry.ConfigOptions{Change: change.Document()}}); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
			t.Errorf("%+v as a startup option: got %v, want INVALID_ARGS", change, err)
		}
	}
	if now := settingsOf(t, nc); now != before {
		t.Errorf("a rejected change modified the settings: %+v", now)
	}
}
