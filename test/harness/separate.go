package harness

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Services lists the mesh's services in startup order.
var Services = []string{"registry", "retry", "dlq", "router", "gateway"}

// Separate is a mesh in which NATS and every service instance run as separate processes.
type Separate struct {
	*Mesh

	// Build is the version of the programs that Add and RestartNATS start. It is initially the version
	// that created the mesh.
	Build *Build

	instances map[string]*Instance // by name
}

// Instance is the process of one service instance. It keeps its name and arguments across restarts.
type Instance struct {
	*Process
	Name, Service string
	Build         *Build // the version of the program; a change takes effect at the next Start

	m    *Separate
	args []string
}

// StartSeparate starts NATS and the given number of instances of each service (at least one), and
// waits until all are ready. They stop when the test ends.
func StartSeparate(t testing.TB, instances map[string]int) *Separate {
	t.Helper()
	return StartSeparateOn(t, t.TempDir(), instances)
}

// StartSeparateOn is like StartSeparate but uses the given data directory.
func StartSeparateOn(t testing.TB, data string, instances map[string]int) *Separate {
	t.Helper()
	return Current.StartSeparate(t, data, instances)
}

// StartSeparate is like StartSeparateOn for the programs of b.
func (b *Build) StartSeparate(t testing.TB, data string, instances map[string]int) *Separate {
	t.Helper()
	m := newSeparate(t, data)
	m.Build = b
	m.startNATS(porttest.Address(t))
	m.startServices(instances)
	t.Cleanup(m.logStateOnFailure)
	return m
}

// StartExternal is like StartSeparate but uses the NATS server at url, which the test runs itself.
func StartExternal(t testing.TB, url string, instances map[string]int) *Separate {
	t.Helper()
	m := newSeparate(t, "")
	m.URL = url
	m.startServices(instances)
	return m
}

func (m *Separate) startServices(instances map[string]int) {
	m.t.Helper()
	m.connect()
	for _, service := range Services {
		for i := range max(instances[service], 1) {
			m.Add(service, fmt.Sprintf("%s-%d", service, i+1))
		}
	}
	m.HTTP = m.instances["gateway-1"].httpURL()
	m.AwaitReady()
}

func newSeparate(t testing.TB, data string) *Separate {
	m := &Separate{Mesh: &Mesh{Data: data, t: t}, Build: Current, instances: make(map[string]*Instance)}
	m.instanceCount = m.running
	return m
}

func (m *Separate) startNATS(listen string) {
	m.t.Helper()
	m.process = spawn(m.t, "waybill nats", exec.Command(m.Build.Binary(m.t), "nats", "--data", m.Data, "--listen", listen), nil)
	m.URL = m.process.AwaitOutput(natsURL)[0]
}

// KillNATS kills NATS with SIGKILL.
func (m *Separate) KillNATS() { m.process.Kill() }

// RestartNATS starts NATS again with the same data and port.
func (m *Separate) RestartNATS() {
	m.t.Helper()
	m.startNATS(strings.TrimPrefix(m.URL, "nats://"))
}

// Add starts an instance and does not wait until it is ready.
func (m *Separate) Add(service, name string, args ...string) *Instance {
	m.t.Helper()
	i := &Instance{Name: name, Service: service, Build: m.Build, m: m, args: args}
	i.Start()
	m.instances[name] = i
	return i
}

// Instance returns the instance with the given name.
func (m *Separate) Instance(name string) *Instance { return m.instances[name] }

// Instances returns all instances that were started, sorted by name.
func (m *Separate) Instances() []*Instance {
	all := make([]*Instance, 0, len(m.instances))
	for _, name := range slices.Sorted(maps.Keys(m.instances)) {
		all = append(all, m.instances[name])
	}
	return all
}

// Start starts the instance, which must not be running.
func (i *Instance) Start() {
	i.m.t.Helper()
	args := []string{"--nats", i.m.URL, "--name", i.Name}
	if i.Service == "gateway" {
		args = append(args, "--http", "127.0.0.1:0")
	}
	i.Process = spawn(i.m.t, i.Name, exec.Command(i.Build.ServiceBinary(i.m.t, i.Service), append(args, i.args...)...), nil)
}

// End sends SIGTERM and fails the test unless the instance exits cleanly.
func (i *Instance) End() {
	i.m.t.Helper()
	i.Terminate()
	if code := i.Exit(Timeout); code != 0 {
		i.m.t.Errorf("%s exited with code %d:\n%s", i.Name, code, i.Output())
	}
}

// httpURL waits for a gateway instance to print its URL and returns it.
func (i *Instance) httpURL() string {
	i.m.t.Helper()
	return i.AwaitOutput(httpURL)[0]
}

// Service runs a service program without waiting for readiness. Use it to test startup failures.
func Service(t testing.TB, service string, args ...string) *Process {
	t.Helper()
	return spawn(t, "waybill-"+service, exec.Command(ServiceBinary(t, service), args...), nil)
}

// gateways returns the running gateways, sorted by name.
func (m *Separate) gateways() (all []*Instance) {
	for _, i := range m.Instances() {
		if i.Service == "gateway" && !i.Ended() {
			all = append(all, i)
		}
	}
	return all
}

// FindGateways sets m.HTTP to the URL of the first running gateway.
func (m *Separate) FindGateways() { m.HTTP = m.gateways()[0].httpURL() }

// NextGateway sets m.HTTP to the URL of the next running gateway.
func (m *Separate) NextGateway() {
	all := m.gateways()
	at := slices.IndexFunc(all, func(i *Instance) bool { return i.httpURL() == m.HTTP })
	m.HTTP = all[(at+1)%len(all)].httpURL()
}

// ListQueues returns the output of `waybill queue ls`.
func (m *Separate) ListQueues() (queues []wire.QueueInfo) {
	m.t.Helper()
	reply := m.Run("queue", "ls", "--json")
	if err := json.Unmarshal([]byte(reply.Stdout), &queues); err != nil || reply.Code != 0 {
		m.t.Fatalf("queue ls: %v, %+v", err, reply)
	}
	return queues
}

// WorkerLists requests the worker list repeatedly and counts each distinct reply. Any registry
// instance may serve a request.
func (m *Separate) WorkerLists(requests int) map[string]int {
	m.t.Helper()
	lists := make(map[string]int)
	for range requests {
		page := mustRequest(m.Mesh, mesh.Sender(wire.OpWorkers), wire.WorkersRequest{})
		text, err := json.Marshal(page)
		if err != nil {
			m.t.Fatal(err)
		}
		lists[string(text)]++
	}
	return lists
}

// running returns the number of running instances of a service.
func (m *Separate) running(service string) (n int) {
	for _, i := range m.instances {
		if i.Service == service && !i.Ended() {
			n++
		}
	}
	return n
}

// totalInstances returns the number of instances of all services.
func (m *Separate) totalInstances() (n int) {
	for _, service := range Services {
		n += m.instanceCount(service)
	}
	return n
}

// AwaitReady waits until every running instance is ready and the shards are evenly distributed.
// Each poll allows more time for replies than the previous one.
func (m *Separate) AwaitReady() {
	m.t.Helper()
	var reason string
	idleTimeout := initialIdleTimeout
	if !poll(Timeout, func() bool {
		reason = m.notReadyReason(idleTimeout)
		idleTimeout = min(idleTimeout+idleTimeout/5, requestTimeout)
		return reason == ""
	}) {
		m.t.Fatalf("not ready: %s", reason)
	}
}

// notReadyReason describes why the mesh is not ready, or returns "" if it is.
func (m *Separate) notReadyReason(idleTimeout time.Duration) string {
	replies := gather[wire.Ready](m.Mesh, wire.OpReady.Subject, protocol.Empty{}, idleTimeout, m.totalInstances())
	ready := make(map[string]bool)
	for _, a := range replies {
		if reasons := strings.Join(slices.Concat(a.NotReady, a.Warnings), ", "); !a.Ready || strings.Contains(reasons, BrokerOutage) {
			return a.Instance + ": " + reasons
		}
		ready[a.Instance] = true
	}
	for name, i := range m.instances {
		if !ready[name] && !i.Ended() {
			return name + " did not reply"
		}
	}
	return m.imbalance(idleTimeout)
}

// imbalance describes a service whose shards are unevenly distributed or not all open. It returns
// "" if there is none.
func (m *Separate) imbalance(idleTimeout time.Duration) string {
	held := make(map[string][]float64)
	for _, s := range gather[wire.Stats](m.Mesh, wire.OpStats.Subject, protocol.Empty{}, idleTimeout, m.totalInstances()) {
		held[s.Service] = append(held[s.Service], s.Gauges["shards"])
	}
	for service, total := range map[string]float64{"router": 16, "retry": 4, "dlq": 4} {
		sum := 0.0
		for _, n := range held[service] {
			sum += n
		}
		if sum != total || slices.Max(held[service])-slices.Min(held[service]) > 1 {
			return fmt.Sprintf("the shards of %s are distributed as %v", service, held[service])
		}
	}
	return ""
}

// initialIdleTimeout is the time that AwaitReady's first poll allows between replies.
const initialIdleTimeout = 300 * time.Millisecond

// gather sends one request to all instances and returns once the expected number have replied.
func gather[A any](m *Mesh, subject string, req any, idleTimeout time.Duration, instances int) []A {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), requestTimeout)
	defer cancel()
	replies, err := meshtest.GatherUntil(ctx, m.nc, subject, req, idleTimeout, func(replies []A) bool { return len(replies) == instances })
	if err != nil {
		m.t.Logf("%s: %v", subject, err)
		return nil
	}
	return replies
}

// queuesOfAll lists the queues of all instances of a service, page by page. It deduplicates
// overlapping pages from the same instance.
func (m *Mesh) queuesOfAll(subject string, req wire.QueuesRequest, instances int) (all []wire.QueueInfo) {
	m.t.Helper()
	type key struct{ instance, queue string }
	found := make(map[key]wire.QueueInfo)
	for more := true; more; {
		more = false
		after := ""
		var pages []wire.QueuesPage
		Await(m.t, subject+" covers all shards", func() bool {
			pages = gather[wire.QueuesPage](m, subject, req, requestTimeout, instances)
			missing, _ := wire.MissingShards(pages)
			return missing == 0
		})
		for _, page := range pages {
			for _, q := range page.Queues {
				found[key{page.Instance, q.Queue}] = q
			}
			if last := len(page.Queues) - 1; page.More && last >= 0 && (!more || page.Queues[last].Queue < after) {
				more, after = true, page.Queues[last].Queue
			}
		}
		req.After = after
	}
	return slices.Collect(maps.Values(found))
}

// OwnerOf returns the name of the router that owns an existing queue.
func (m *Separate) OwnerOf(queue string) string {
	m.t.Helper()
	for _, page := range gather[wire.QueuesPage](m.Mesh, wire.OpQueues.Subject, wire.QueuesRequest{Queue: queue}, Timeout, m.running("router")) {
		if len(page.Queues) > 0 {
			return page.Instance
		}
	}
	m.t.Fatalf("no router owns %s", queue)
	return ""
}
