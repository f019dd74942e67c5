package drivers_test

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/drivers"
)

// adapterOf returns the checked configuration of an adapter that is written in YAML.
func adapterOf(t *testing.T, text string) wire.Adapter {
	t.Helper()
	file, err := config.Parse("mesh.yaml", []byte("adapter: "+text), nil)
	if err != nil {
		t.Fatal(err)
	}
	return config.Check(file.Document).Config.Adapter
}

func TestWithSecrets_AppliesOptions(t *testing.T) {
	t.Parallel()
	type result struct {
		delay      driver.Delay
		fifo       bool
		retryDelay time.Duration
	}
	for text, want := range map[string]result{
		"{name: rabbitmq}": {delay: driver.DelayExact},
		"{name: rabbitmq, config: {delay: native, queue_mode: standard}}": {delay: driver.DelayExact},
		"{name: rabbitmq, config: {delay: mesh, queue_mode: fifo}}":       {delay: driver.DelayMesh, fifo: true},
		"{name: rabbitmq, config: {queue_mode: FIFO}}":                    {delay: driver.DelayExact, fifo: true},
		"{name: rabbitmq, config: {queue_mode: x}}":                       {delay: driver.DelayExact},
		"{name: artemis, config: {delay: mesh}}":                          {delay: driver.DelayMesh},
		"{name: pulsar, config: {negative_ack_redelivery_delay_ms: 5}}":   {delay: driver.DelayFixed, retryDelay: 5 * time.Millisecond},
		"{name: redis}": {delay: driver.DelayNone},
	} {
		b, err := drivers.WithSecrets("")(wire.PlacedBroker{ID: "id", Name: "name", Adapter: adapterOf(t, text)}, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatalf("%s: %v", text, err)
		}
		info := b.Info()
		if got := (result{info.Capabilities.Delay, info.Defaults.FIFO, info.Defaults.RetryDelay}); got != want || info.ID != "id" || info.Name != "name" {
			t.Errorf("%s: got %+v, want the configured ID and name, and %+v", text, info, want)
		}
		if err := b.Close(t.Context()); err != nil {
			t.Errorf("%s: Close: %v", text, err)
		}
	}
}

func TestWithSecrets_SelectsCustomDriverByName(t *testing.T) {
	t.Parallel()
	adapter := adapterOf(t, `{name: custom, config: {driver: other, url: "other://user:secret@host:1/path?a=b"}}`)
	if got, err := config.BrokerLocation(adapter); got != "other://host:1/path (other)" {
		t.Errorf("got location %q, %v, want the URL without credentials and query", got, err)
	}
	_, err := drivers.WithSecrets("")(wire.PlacedBroker{Adapter: adapter}, nil)
	if protocol.CodeOf(err) != protocol.CodeUnsupported || !strings.Contains(err.Error(), `adapter "other"`) {
		t.Errorf("got %v, want UNSUPPORTED for the driver other", err)
	}
}
