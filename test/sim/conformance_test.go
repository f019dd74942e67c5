//go:build sim

package sim

import (
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/testseed"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/broker/drivertest/memory"
	"github.com/waybill-mq/waybill/test/brokers/brokertest"
)

// TestConformance runs each conformance case on its own mesh.
func TestConformance(t *testing.T) {
	for _, b := range variants(remoteBroker, builtinBroker) { // `make test` runs every case on builtin
		for name, run := range brokertest.Cases {
			t.Run(string(b)+"/"+name, func(t *testing.T) {
				simulate(t, testseed.Seed(t), b, func(w *world) { run(w.T, conformanceTarget(w, b)) })
			})
		}
	}
}

func conformanceTarget(w *world, b backend) brokertest.Target {
	target := brokertest.Target{
		URL: natsURL, NATS: []nats.Option{nats.SetCustomDialer(w.newHost("client"))},
		Broker: string(b), Capabilities: builtin.New(protocol.DurabilityFsync, nil).Capabilities(),
		Restart: func(*testing.T) {
			w.stop()
			if b == remoteBroker {
				// The cases expect one redelivery per restart. Rebalancing to a second router would add another.
				w.instances = slices.DeleteFunc(w.instances, func(i *instance) bool { return i.name == "router-b" })
			}
			w.start()
		},
		Disconnect: func(*testing.T) {
			w.nats.stop()
			w.nats.start()
		},
		SuspendRetry: func(*testing.T) func() {
			w.each("retry", (*instance).stop)
			return func() { w.each("retry", (*instance).start) }
		},
	}
	if b == remoteBroker {
		target.Capabilities = memory.Capabilities
		target.Disconnect = func(*testing.T) {
			w.each("router", func(i *instance) { i.current.Load().link.Cut(0, time.Second) })
		}
	}
	return target
}
