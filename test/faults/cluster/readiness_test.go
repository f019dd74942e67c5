//go:build integration

package cluster_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// exchange sends a request such as "GET http://host/path", and returns the status and body, or the error.
func exchange(c *http.Client, request, body string) string {
	method, url, _ := strings.Cut(request, " ")
	r, _ := http.NewRequest(method, url, strings.NewReader(body))
	r.Header.Set("Content-Type", "application/json")
	response, err := c.Do(r)
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return err.Error()
	}
	return fmt.Sprintf("%d %s", response.StatusCode, text)
}

var probeClient = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}

// healthAddress is the value of a process's --health flag.
type healthAddress string

func (a healthAddress) isReady() bool {
	return exchange(probeClient, "GET http://"+string(a)+"/readyz", "") == "200 ok\n"
}

// startProbedNodes starts a cluster as an orchestrator would, and returns the nodes' health addresses.
func startProbedNodes(t *testing.T, natsOnly bool) (*harness.Nodes, []healthAddress) {
	t.Helper()
	var health []healthAddress
	c := harness.StartNodes(t, harness.NodeOptions{NATSOnly: natsOnly, Configure: func(n *harness.Node) {
		address := porttest.Address(t)
		health, n.Args = append(health, healthAddress(address)), append(n.Args, "--health", address, "--shutdown-delay", "2s")
	}})
	for _, address := range health {
		harness.Await(t, "a new node to be ready", address.isReady)
	}
	return c, health
}

// repeatUntilStopped calls each step in its own loop, until stop is called or the test ends.
func repeatUntilStopped(t *testing.T, steps ...func()) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var loops sync.WaitGroup
	for _, step := range steps {
		loops.Go(func() {
			for ; ctx.Err() == nil; harness.Wait(t, 20*time.Millisecond) {
				step()
			}
		})
	}
	t.Cleanup(loops.Wait)
	return func() { cancel(); loops.Wait() }
}

// startHTTPLoad sends requests on keep-alive connections to the URL that backend returns for each new connection. Any
// failed request fails the test.
func startHTTPLoad(t *testing.T, backend func() string) (stop func()) {
	t.Helper()
	c := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 16, DialContext: func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("tcp", strings.TrimPrefix(backend(), "http://"))
	}}}
	t.Cleanup(c.CloseIdleConnections)
	send := func(method, path, body string) string {
		got := exchange(c, method+" http://localhost/api/v1"+path, body)
		if !strings.HasPrefix(got, "20") {
			t.Errorf("%s %s: got %s, want success", method, path, got)
		}
		return got
	}
	var runs atomic.Int64
	run := func(waitMs int) func() {
		return func() {
			id := fmt.Sprint("run-", runs.Add(1))
			send("POST", fmt.Sprint("/executions?wait_ms=", waitMs), `{"execution":"`+id+`","input":[{"route":"idle","text":"x"}]}`)
			send("GET", "/executions/"+id+"/status", "")
			send("POST", "/executions/"+id+"/cancel", "")
		}
	}
	handle := regexp.MustCompile(`"handle":"([^"]+)"`)
	publish := func() {
		if match := handle.FindStringSubmatch(send("POST", fmt.Sprintf("/queues/e%d/idle/messages", runs.Add(1)%8), "x")); match != nil {
			send("GET", "/handles/"+match[1], "")
		}
	}
	steps := []func(){run(0), run(0), run(3000), publish}
	for _, path := range []string{"/queues", "/executions", "/dead-letters", "/delayed", "/workers", "/job-queues"} {
		steps = append(steps, func() { send("GET", path+"?limit=1", "") })
	}
	return repeatUntilStopped(t, steps...)
}

func TestPlannedRestart_FailsNoHTTPRequest(t *testing.T) {
	t.Parallel()
	c, health := startProbedNodes(t, false)
	var connections atomic.Int64
	defer startHTTPLoad(t, func() string {
		if connections.Add(1)%2 == 0 && health[0].isReady() {
			return c.All[0].HTTP
		}
		return c.All[1].HTTP
	})()
	defer repeatUntilStopped(t, func() {
		if got := exchange(probeClient, "GET "+c.All[2].HTTP+"/readyz", ""); !strings.HasPrefix(got, "200") {
			t.Errorf("/readyz of another node: got %s, want 200", got)
		}
	})()
	awaitClusterStatus(t, c.URL, "a healthy cluster", isHealthy)
	c.All[0].Restart()
	awaitClusterStatus(t, c.URL, "a healthy cluster", isHealthy)
}

func TestPlannedRestart_OfNATSNodesFailsNoHTTPRequest(t *testing.T) {
	t.Parallel()
	c, health := startProbedNodes(t, true)
	harness.StartExternal(t, c.URL, nil)
	address, gatewayHealth := porttest.Address(t), healthAddress(porttest.Address(t))
	harness.Service(t, "gateway", "--nats", c.All[0].URL, "--http", address, "--health", string(gatewayHealth))
	harness.Await(t, "the gateway to be ready", gatewayHealth.isReady)
	defer startHTTPLoad(t, func() string { return address })()
	c.All[0].Restart()
	harness.Await(t, "the restarted node to be ready", health[0].isReady)
}

func TestShutdownDelay_ShowsNodeAsStopping(t *testing.T) {
	t.Parallel()
	c := harness.StartNodes(t, harness.NodeOptions{Configure: func(n *harness.Node) { n.Args = append(n.Args, "--shutdown-delay", "5m") }})
	for _, n := range c.All {
		t.Cleanup(n.Kill)
	}
	c.All[0].Terminate()
	awaitClusterStatus(t, c.URL, "a stopping node", func(s *wire.ClusterStatus) bool {
		return s.Health == wire.HealthDegraded && s.Nodes[0].State == wire.NodeStopping
	})
}

func TestReadiness_OfEmptyNodeWaitsForItsReplicas(t *testing.T) {
	t.Parallel()
	c, health := startProbedNodes(t, false)
	sdk := harness.Connect(t, c.All[1].URL)
	const messages, size = 64, 512 << 10
	for i := range messages {
		harness.Publish(t, sdk, client.Queue(fmt.Sprint("e", i), "idle"), strings.Repeat("x", size))
	}
	defer repeatUntilStopped(t, func() {
		if !health[1].isReady() {
			t.Error("got an unready node after the failure of another, want it to stay ready")
		}
	})()
	c.All[0].Wipe()
	c.All[0].Start()
	harness.Await(t, "the empty node to be ready", health[0].isReady)
	c.All[2].Kill()
	// An incomplete replica cannot vote, so its stream would stay without a leader.
	awaitClusterStatus(t, c.URL, "a leader for every store", func(s *wire.ClusterStatus) bool { return s.Health == wire.HealthDegraded })
	for i := range messages {
		harness.Publish(t, sdk, client.Queue(fmt.Sprint("e", i), "idle"), "after")
	}
}
