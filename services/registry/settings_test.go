package registry_test

import (
	"encoding/json"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/mesh/meshtest"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/registry"
)

func settingsOf(t *testing.T, nc *nats.Conn) protocol.Settings {
	t.Helper()
	return request[protocol.Settings](t, nc, protocol.SubjectSettings, protocol.Empty{})
}

// Settings reach every registry and survive restarts. Startup options change only the keys that
// they set.
func TestSettings_PersistAndPropagate(t *testing.T) {
	server := meshtest.Server(t)
	a := mustStart(t, server, registry.Options{Instance: "a"})
	nc := meshtest.Connect(t, server)
	if got := settingsOf(t, nc); got != protocol.DefaultSettings() {
		t.Errorf("initial settings: got %+v, want the defaults", got)
	}
	events, err := nc.SubscribeSync(protocol.SubjectSettingsChanged)
	if err != nil {
		t.Fatal(err)
	}
	mustStart(t, server, registry.Options{Instance: "b"})
	changed := request[protocol.Settings](t, nc, protocol.SubjectSettingsChange, protocol.SettingsChange{SubscriberRetentionMs: new(int64(5000))})
	if changed.SubscriberRetentionMs != 5000 || changed.Revision == 0 || changed.Observers != protocol.DefaultSettings().Observers {
		t.Errorf("changed: %+v", changed)
	}
	msg, err := events.NextMsgWithContext(meshtest.Context(t))
	if err != nil {
		t.Fatal(err)
	}
	var event protocol.Settings
	if err := json.Unmarshal(msg.Data, &event); err != nil || event != changed {
		t.Errorf("settings event: %+v, %v", event, err)
	}
	for range 20 { // either registry may respond
		meshtest.Eventually(t, "every registry has the change", func() bool { return settingsOf(t, nc) == changed })
	}
	mustStop(t, a)
	mustStart(t, server, registry.Options{Instance: "c", Config: registry.ConfigOptions{Change: config.SettingsDocument(protocol.SettingsChange{
		Observers: protocol.ObserverSettingsChange{ActivationTimeoutMs: new(int64(7000))},
	})}})
	meshtest.Eventually(t, "the startup options change only their own keys", func() bool {
		got := settingsOf(t, nc)
		return got.SubscriberRetentionMs == 5000 && got.Observers.ActivationTimeoutMs == 7000
	})
	if page := request[protocol.WorkersPage](t, nc, protocol.SubjectWorkers, protocol.WorkersRequest{}); page.Settings == nil {
		t.Error("the workers page does not include the settings")
	}
}

func TestSettings_RejectInvalidValues(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	nc := meshtest.Connect(t, server)
	before := settingsOf(t, nc)
	for _, change := range []protocol.SettingsChange{
		{SubscriberRetentionMs: new(int64(-1))},
		{Observers: protocol.ObserverSettingsChange{ActivationTimeoutMs: new(int64(0))}},
		{Observers: protocol.ObserverSettingsChange{ActivationTimeoutMs: new(int64(protocol.MaxObserverTimeoutMs + 1))}},
		{Observers: protocol.ObserverSettingsChange{ObserverGraceMs: new(int64(-1))}},
	} {
		_, err := mesh.Request[protocol.Settings](meshtest.Context(t), nc, protocol.SubjectSettingsChange, change)
		if protocol.CodeOf(err) != protocol.CodeInvalidArgs {
			t.Errorf("%+v: %v", change, err)
		}
		if _, err := registry.New(registry.Options{Config: registry.ConfigOptions{Change: config.SettingsDocument(change)}}); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
			t.Errorf("%+v as a startup option: got %v, want INVALID_ARGS", change, err)
		}
	}
	if now := settingsOf(t, nc); now != before {
		t.Errorf("a rejected change modified the settings: %+v", now)
	}
}
