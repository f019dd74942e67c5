package conformance

import (
	"testing"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/test/brokers/brokertest"
	"github.com/waybill-mq/waybill/test/harness"
)

// RunLargeHeadOfLine runs the head-of-line blocking cases with 50,000 blocked messages, and limits the
// router's peak memory. It then kills the router while such messages are moving into the mesh. It runs only
// in a soak run.
//
// configure returns the mesh configuration in YAML. It is nil for the builtin broker.
func RunLargeHeadOfLine(t *testing.T, brokerName string, capabilities driver.Capabilities, configure func() string) {
	t.Helper()
	if harness.Soak(t) == 0 {
		return
	}
	// The router peaks at about 300 MiB with a full body cache. Holding the payloads would add at least 195 MiB.
	const maxMemory = 448 << 20
	backlog := brokertest.Backlog{Messages: 50_000, Size: 4 << 10}
	m := harness.StartSeparate(t, nil)
	if configure != nil {
		m.Apply(configure())
	}
	router := m.Instance("router-1")
	target := brokertest.Target{URL: m.URL, Broker: brokerName, Capabilities: capabilities, Restart: func(*testing.T) {
		router.Kill()
		router.Start()
		m.AwaitReady()
	}}
	brokertest.RunHeadOfLine(t, target, backlog)
	peak := router.Memory().Peak
	t.Logf("the router's peak memory was %d MiB", peak>>20)
	if peak > maxMemory {
		t.Errorf("the router's peak memory exceeds %d MiB", maxMemory>>20)
	}
	m.Balanced()
	if configure != nil {
		brokertest.RunHeadOfLineCrash(t, target, brokertest.Backlog{Messages: 20_000, Size: backlog.Size})
		m.NothingMissing()
	}
}
