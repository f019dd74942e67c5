//go:build integration

package artemis_test

import (
	"bytes"
	"context"
	"fmt"
	"net/url"
	"strings"
	"testing"

	"github.com/go-stomp/stomp/v3"
	"github.com/go-stomp/stomp/v3/frame"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/artemis"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/drivertest"
	"github.com/waybill-mq/waybill/test/brokers/brokertest"
	"github.com/waybill-mq/waybill/test/brokers/conformance"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// The conformance tests are not parallel: Artemis has no virtual hosts, and each test
// clears the shared instance when it ends.
func TestConformance(t *testing.T) {
	brokertest.Run(t, conformanceTarget(t, config.DelayNative, artemis.Capabilities))
}

func TestConformance_MeshDelay(t *testing.T) {
	conformance.RunMeshDelay(t, conformanceTarget(t, config.DelayMesh, artemis.Capabilities.WithMeshDelay()))
}

func conformanceTarget(t *testing.T, delay string, capabilities driver.Capabilities) brokertest.Target {
	t.Helper()
	server := live.SharedArtemis(t)
	proxy := harness.NewProxy(t, server.Address())
	target := startInProcess(t, strings.Replace(server.URL(), server.Address(), proxy.Address(), 1), delay).Target(artemis.Name, capabilities)
	target.Disconnect = func(*testing.T) { proxy.Cut() }
	target.Put = func(t *testing.T, queue string, headers map[string]any, body []byte) {
		putSTOMP(t, server.URL(), destinationOf(t, queue), headers, body)
	}
	return target
}

func startInProcess(t *testing.T, address, delay string) *conformance.Mesh {
	t.Helper()
	return conformance.Start(t, conformance.Options{Config: conformance.Adapter(artemis.Name, map[string]any{"url": address, "delay": delay})})
}

// destinationOf returns the STOMP destination of a queue.
func destinationOf(t *testing.T, queue string) string {
	t.Helper()
	name, err := scope.Ledger{}.Parse(queue)
	if err != nil {
		t.Fatal(err)
	}
	destination, err := scope.STOMP{}.Format(name)
	if err != nil {
		t.Fatal(err)
	}
	return destination
}

// putSTOMP publishes directly over STOMP, as an external producer does.
func putSTOMP(t *testing.T, address, destination string, headers map[string]any, body []byte) {
	t.Helper()
	at, err := url.Parse(address)
	if err != nil {
		t.Fatal(err)
	}
	password, _ := at.User.Password()
	conn, err := stomp.Dial("tcp", at.Host, stomp.ConnOpt.Login(at.User.Username(), password), stomp.ConnOpt.HeartBeat(0, 0))
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := conn.Disconnect(); err != nil {
			t.Error(err)
		}
	}()
	opts := []func(*frame.Frame) error{stomp.SendOpt.Receipt, stomp.SendOpt.Header("persistent", "true")}
	for name, value := range headers {
		opts = append(opts, stomp.SendOpt.Header(strings.TrimSpace(name), strings.ToValidUTF8(fmt.Sprint(value), "?")))
	}
	if err := conn.Send(destination, "", body, opts...); err != nil {
		t.Fatal(err)
	}
}

// On an Artemis acceptor (listening port) that does not strip destination prefixes, queues keep
// their full names. The test also covers messages that exceed one subscription's consumer window
// and a queue name that is bound to another address.
func TestPlainAcceptor_KeepsFullDestinationNames(t *testing.T) {
	a := live.SharedArtemis(t)
	m := startInProcess(t, a.PlainURL(), config.DelayNative)
	c, err := client.Connect(t.Context(), m.URL(), client.DrainTimeout(0))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := c.Close(context.Background()); err != nil && protocol.CodeOf(err) != protocol.CodeConflict { // Close also reports the last publish error
			t.Error(err)
		}
	})
	publish := func(to client.Destination, data []byte) error {
		return harness.TryPublish(t, c, to, string(data))
	}
	const large, size = 12, 300 << 10
	for range large {
		if err := publish(client.Queue("plain", "large"), bytes.Repeat([]byte{'x'}, size)); err != nil {
			t.Fatal(err)
		}
	}
	harness.Await(t, "the confirmed messages to be in the queue", func() bool { return a.Depth(t, "/queue/plain/large") == large })
	if q := a.Queues(t)["/queue/plain/large"]; q.RoutingType != "ANYCAST" {
		t.Errorf("got queue %+v, want ANYCAST", q)
	}
	running, done := make(chan int, large), make(chan struct{})
	handle := func(_ context.Context, d *client.Delivery) error {
		running <- len(d.Data)
		<-done
		return nil
	}
	if _, err := c.Work(t.Context(), "plain", "large", handle, client.Concurrency(large)); err != nil {
		t.Fatal(err)
	}
	for range large {
		if n := harness.Receive(t, "all messages to be in flight", running); n != size {
			t.Errorf("got a payload of %d bytes, want the published size", n)
		}
	}
	close(done)
	harness.Await(t, "the queue to be empty", func() bool { return a.Depth(t, "/queue/plain/large") == 0 })

	observed := make(chan string, 1)
	if _, err := c.Observe(t.Context(), "orders", func(_ context.Context, d *client.Delivery) error {
		observed <- string(d.Data)
		return nil
	}, client.ObserverID("audit")); err != nil {
		t.Fatal(err)
	}
	if err := publish(client.Topic("orders"), []byte("x")); err != nil || harness.Receive(t, "the observer's copy", observed) != "x" {
		t.Errorf("publishing to a topic: %v", err)
	}
	const taken = `{"name":"/queue/plain/taken","address":"elsewhere","routing-type":"ANYCAST"}`
	a.Manage(t, nil, "", "createQueue(java.lang.String)", taken)
	if err := publish(client.Queue("plain", "taken"), nil); protocol.CodeOf(err) != protocol.CodeConflict || !strings.Contains(err.Error(), "elsewhere") {
		t.Errorf("publishing to a queue whose name is taken: %v", err)
	}
}

// TestDriver runs the shared broker driver tests directly against the Artemis driver, without a
// mesh.
func TestDriver(t *testing.T) {
	server := live.SharedArtemis(t)
	proxy := harness.NewProxy(t, server.Address())
	drivertest.Run(t, drivertest.Options{
		Adapter: artemis.Adapter, Config: map[string]any{"url": strings.Replace(server.URL(), server.Address(), proxy.Address(), 1)},
		Disconnect: func(*testing.T) { proxy.Cut() },
		// Soak stays unset, because 20,000 dead letters need more than the default heap of the broker (HEAP=1G is enough).
	})
}
