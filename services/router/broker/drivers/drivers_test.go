package drivers_test

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/drivers"
)

func placed(name, options string) protocol.PlacedBroker {
	return protocol.PlacedBroker{ID: "id", Name: "name", Adapter: protocol.Adapter{Name: name, Config: []byte(options)}}
}

func TestNew_AppliesSharedOptions(t *testing.T) {
	t.Parallel()
	for _, name := range []string{config.AdapterRabbitMQ, config.AdapterArtemis, config.AdapterPulsar} {
		b, err := drivers.New(placed(name, `{"delay": "mesh"}`), slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if info := b.Info(); info.ID != "id" || info.Name != "name" || info.Capabilities.Delay != driver.DelayMesh {
			t.Errorf("%s: got %+v, want the configured ID, name and mesh delay", name, info)
		}
		if err := b.Close(t.Context()); err != nil {
			t.Errorf("%s: Close: %v", name, err)
		}
	}
}

func TestNew_SelectsCustomDriverByName(t *testing.T) {
	t.Parallel()
	file, err := config.Parse("mesh.yaml", []byte(`adapter: {name: custom, config: {driver: other, url: "other://user:secret@host:1/path?a=b"}}`), nil)
	if err != nil {
		t.Fatal(err)
	}
	adapter := config.Check(file.Document).Config.Adapter
	if got, err := config.BrokerLocation(adapter); got != "other://host:1/path (other)" {
		t.Errorf("got location %q, %v, want the URL without credentials and query", got, err)
	}
	_, err = drivers.New(protocol.PlacedBroker{Adapter: adapter}, nil)
	if protocol.CodeOf(err) != protocol.CodeUnsupported || !strings.Contains(err.Error(), `adapter "other"`) {
		t.Errorf("got %v, want UNSUPPORTED for the driver other", err)
	}
}
