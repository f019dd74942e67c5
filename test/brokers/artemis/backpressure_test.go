//go:build integration

package artemis_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/artemis"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/test/brokers/brokertest"
	"github.com/waybill-mq/waybill/test/brokers/conformance"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// setAddresses adds an address setting, and returns a function that removes it.
func setAddresses(t *testing.T, server *live.Artemis, match, settings string) (remove func()) {
	t.Helper()
	server.Manage(t, nil, "", "addAddressSettings(java.lang.String,java.lang.String)", match, settings)
	return func() { server.Manage(t, nil, "", "removeAddressSettings(java.lang.String)", match) }
}

// limitRoute adds an address setting to route "r" and its dead-letter queue.
func limitRoute(t *testing.T, server *live.Artemis, execution, settings string) (remove func()) {
	t.Helper()
	return setAddresses(t, server, execution+"/r.#", settings)
}

func runBackpressure(t *testing.T, server *live.Artemis, limit brokertest.Limit) {
	t.Helper()
	brokertest.RunBackpressure(t, startInProcess(t, server.URL(), config.DelayNative).Target(artemis.Name, artemis.Capabilities), limit)
}

// Each refusal causes an ERROR frame and a new connection, so the test cannot run next to the parallel tests
// that check these on their shared broker.
func TestBackpressure_FullAddress(t *testing.T) {
	server := live.SharedArtemis(t)
	runBackpressure(t, server, brokertest.Limit{Name: "max-size-messages 1", Apply: func(t *testing.T, execution string) func() {
		return limitRoute(t, server, execution, `{"addressFullMessagePolicy": "FAIL", "maxSizeMessages": 1}`)
	}})
}

// With the policy FAIL as the default, global-max-size also applies to management replies. The neighbor
// queue of the scenario must keep accepting publishes, so it pages. The test needs its own broker.
func TestSoakBackpressure_GlobalMaxSize(t *testing.T) {
	t.Parallel()
	server := live.StartArtemis(t, "globalMaxSize=500000")
	runBackpressure(t, server, brokertest.Limit{Name: "global-max-size", Apply: func(t *testing.T, execution string) func() {
		for _, match := range []string{"waybill.#", "activemq.#"} {
			setAddresses(t, server, match, `{"addressFullMessagePolicy": "FAIL"}`)
		}
		limitRoute(t, server, execution, `{"addressFullMessagePolicy": "FAIL"}`)
		// The scenario's own messages are large, so they are not in memory. BLOCK lets these exceed the limit.
		setAddresses(t, server, "filler/r", `{"addressFullMessagePolicy": "BLOCK"}`)
		for range 20 {
			putSTOMP(t, server.URL(), "/queue/filler/r", nil, bytes.Repeat([]byte{'x'}, 40<<10))
		}
		return func() { server.Purge(t, "filler/r") }
	}})
}

// The test needs its own broker.
func TestSoakBackpressure_FullDisk(t *testing.T) {
	t.Parallel()
	server := live.StartArtemis(t, "minDiskFree=1000000", "diskScanPeriod=100")
	mesh := conformance.Start(t, conformance.Options{Config: conformance.Adapter(artemis.Name, map[string]any{"url": server.URL(), "admin_url": server.AdminURL()})})
	brokertest.RunBackpressure(t, mesh.Target(artemis.Name, artemis.Capabilities), brokertest.Limit{Name: "max-disk-usage", BrokerWide: true, Apply: func(t *testing.T, _ string) func() {
		blocked := func() int { return strings.Count(server.Log(t), "AMQ224128") }
		before, free := blocked(), server.FillDisk(t)
		harness.Await(t, "the broker to scan its disk", func() bool { return blocked() > before })
		return free
	}})

	// The disk is still full. Each acceptor's prefixes must be detected without sending a message.
	for address, want := range map[string][2]string{server.URL(): {"@observer/t/o", "t"}, server.PlainURL(): {"/queue/@observer/t/o", "/topic/t"}} {
		declareObserver(t, server, address)
		var got []string
		server.Manage(t, &got, "", "getAddressNames()")
		if !slices.Contains(got, want[0]) || !slices.Contains(got, want[1]) {
			t.Errorf("got the addresses %q, want %q among them", got, want)
		}
	}
	if err := newDriver(t, map[string]any{"url": server.URL()}).Open(t.Context()); !errors.Is(err, driver.ErrFull) || !strings.Contains(err.Error(), "set admin_url") {
		t.Errorf("Open without admin_url: got %v, want a full disk and the remedy", err)
	}
}

func newDriver(t *testing.T, options map[string]any) driver.Driver {
	t.Helper()
	encoded, err := json.Marshal(options)
	if err != nil {
		t.Fatal(err)
	}
	d, err := artemis.New(driver.Config{ID: "artemis", Options: encoded})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { d.Close(context.WithoutCancel(t.Context())) })
	return d
}

// declareObserver opens a driver with admin_url, and declares the queue of observer "o" of topic "t".
func declareObserver(t *testing.T, server *live.Artemis, address string) {
	t.Helper()
	d := newDriver(t, map[string]any{"url": address, "admin_url": server.AdminURL()})
	if err := d.Open(t.Context()); err != nil {
		t.Fatal(err)
	}
	name, err := scope.Ledger{}.Format(scope.ObserverName("t", "o"))
	if err != nil {
		t.Fatal(err)
	}
	q, err := d.Connect(t.Context()).Queue(name)
	if err == nil {
		err = q.Declare(t.Context(), driver.QueueSpec{}, "t")
	}
	if err != nil {
		t.Fatal(err)
	}
}

// With the policy DROP, Artemis confirms the messages that exceed the limit and discards them.
func TestBackpressure_AvoidsAddressesThatDrop(t *testing.T) {
	server := shared(t)
	p := newFixture(t, server, server.URL())
	execution := nuid.Next()
	const drop = `{"addressFullMessagePolicy": "DROP", "maxSizeMessages": 1}`
	to, remove := client.Queue(execution, "r"), setAddresses(t, server, execution+"/r", drop)
	if err := harness.TryPublish(t, p.client, to, "x"); protocol.CodeOf(err) != protocol.CodeUnavailable || !strings.Contains(err.Error(), "address-full-policy") {
		t.Errorf("got %v, want UNAVAILABLE with the setting", err)
	}
	remove()
	harness.Await(t, "a publish to succeed", func() bool { return harness.TryPublish(t, p.client, to, "x") == nil })

	p.publish(to, "x")
	setAddresses(t, server, execution+"/r.dlq", drop)
	p.handle(execution, "r", func(context.Context, *client.Delivery) error { return client.Reject(io.EOF) })
	p.awaitSettled(execution, "r", 2)
	p.mesh.Balanced()
}

// Artemis refuses a message without the send permission with the same ERROR frame as one for a full address.
func TestBackpressure_IgnoresRefusalBelowLimit(t *testing.T) {
	server := shared(t)
	p := newFixture(t, server, server.URL())
	execution := nuid.Next()
	to := client.Queue(execution, "r")
	limitRoute(t, server, execution, `{"addressFullMessagePolicy": "FAIL", "maxSizeMessages": 1000}`)
	p.publish(to, "x")
	server.Manage(t, nil, "", "addSecuritySettings("+strings.Repeat("java.lang.String,", 7)+"java.lang.String)", execution+"/r", "none", "amq", "amq", "amq", "amq", "amq", "amq")
	var err error
	harness.Await(t, "a publish to be stored or refused", func() bool {
		_, err = p.client.PublishMany(t.Context(), []client.Message{{To: to}}) // Publish would retry for seconds
		return protocol.CodeOf(err) != protocol.CodeTimeout
	})
	if protocol.CodeOf(err) != protocol.CodeUnavailable || strings.Contains(err.Error(), "has reached") || !strings.Contains(err.Error(), "send permission") {
		t.Errorf("got %v, want UNAVAILABLE with the permission as a possible cause", err)
	}
}
