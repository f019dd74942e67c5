//go:build integration

package cluster_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/repo"
)

// awaitClusterStatus polls the status through url until it satisfies want, and returns it.
func awaitClusterStatus(t testing.TB, url, what string, want func(*wire.ClusterStatus) bool) (s wire.ClusterStatus) {
	t.Helper()
	nc, err := nats.Connect(url, nats.MaxReconnects(-1), nats.RetryOnFailedConnect(true))
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	began, reached := time.Now(), false
	defer func() {
		t.Logf("waited %v for: %s", time.Since(began).Round(time.Millisecond), what)
		if !reached {
			t.Logf("last status: %+v, %v", s, err)
		}
	}()
	harness.Await(t, what, func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		s, err = mesh.Call(ctx, nc, wire.OpClusterStatus, protocol.Empty{})
		reached = err == nil && want(&s)
		return reached
	})
	return s
}

func isHealthy(s *wire.ClusterStatus) bool { return s.Health == wire.HealthOK }

// isBalanced reports whether the cluster is healthy and no node leads more than 45% of the router's
// shards.
func isBalanced(s *wire.ClusterStatus) bool {
	led, total := routerShardsByLeader(s)
	return isHealthy(s) && !slices.ContainsFunc(s.Nodes, func(n wire.ClusterNode) bool { return 100*led[n.Name] > 45*total })
}

func routerShardsByLeader(s *wire.ClusterStatus) (led map[string]int, total int) {
	led = map[string]int{}
	for i := range s.Stores {
		if store := &s.Stores[i]; store.Service == "router" {
			led[store.Leader] += store.Shards
			total += store.Shards
		}
	}
	return led, total
}

// awaitCommand repeats a CLI command until it exits with code and its output matches pattern.
func awaitCommand(t *testing.T, m *harness.Mesh, code int, pattern string, args ...string) (r harness.CommandResult) {
	t.Helper()
	want, reached := regexp.MustCompile(pattern), false
	defer func() {
		if !reached {
			t.Logf("last result: %+v", r)
		}
	}()
	harness.Await(t, fmt.Sprintf("waybill %v to exit with %d and print %s", args, code, pattern), func() bool {
		r = m.Run(args...)
		reached = r.Code == code && want.MatchString(r.Stdout+r.Stderr)
		return reached
	})
	return r
}

// strictFlow publishes to several queues and consumes them. Any error or duplicate fails the test.
type strictFlow struct {
	t          *testing.T
	stop       context.CancelFunc
	publishers sync.WaitGroup

	mu        sync.Mutex
	published int
	handled   map[string]int
	slowest   time.Duration // from the start of a publish to its delivery
}

// startStrictFlow starts a flow whose publisher and worker are connected to url.
func startStrictFlow(t *testing.T, url string) *strictFlow {
	t.Helper()
	const queues, interval = 8, 40 * time.Millisecond
	c := harness.Connect(t, url)
	ctx, stop := context.WithCancel(t.Context())
	f := &strictFlow{t: t, stop: stop, handled: map[string]int{}}
	t.Cleanup(f.publishers.Wait)
	for q := range queues {
		route := "q" + strconv.Itoa(q)
		harness.Work(t, c, "strict-"+route, route, f.handle, client.Concurrency(4))
		f.publishers.Go(func() {
			for ; ctx.Err() == nil; harness.Wait(t, interval) {
				_, err := c.Publish(t.Context(), client.Queue("strict-"+route, route), fmt.Appendf(nil, "%d %s", time.Now().UnixNano(), route))
				if err != nil && t.Context().Err() == nil {
					t.Errorf("publish to %s: got %v, want no error", route, err)
					return
				}
				f.mu.Lock()
				f.published++
				f.mu.Unlock()
			}
		})
	}
	return f
}

func (f *strictFlow) handle(_ context.Context, d *client.Delivery) error {
	text, _, _ := strings.Cut(string(d.Data), " ")
	sent, err := strconv.ParseInt(text, 10, 64)
	f.mu.Lock()
	f.handled[string(d.Data)]++
	f.slowest = max(f.slowest, time.Since(time.Unix(0, sent)))
	f.mu.Unlock()
	harness.Wait(f.t, 20*time.Millisecond) // so that deliveries are in flight when a node stops
	return err
}

// progress waits until more messages have been published, and as many have been handled. It logs the
// longest stall since its last call.
func (f *strictFlow) progress(phase string, more int) {
	f.t.Helper()
	f.mu.Lock()
	want := f.published + more
	f.mu.Unlock()
	harness.Await(f.t, "messages to be handled "+phase, func() bool {
		f.mu.Lock()
		defer f.mu.Unlock()
		return len(f.handled) >= want || f.t.Failed()
	})
	f.mu.Lock()
	defer f.mu.Unlock()
	f.t.Logf("longest stall %s: %v", phase, f.slowest.Round(time.Millisecond))
	f.slowest = 0
}

func (f *strictFlow) finish(m *harness.Mesh) {
	f.t.Helper()
	f.stop()
	f.publishers.Wait()
	f.progress("at the end", 0)
	m.AwaitIdle("strict-*", harness.Timeout)
	f.mu.Lock()
	defer f.mu.Unlock()
	for message, n := range f.handled {
		if n != 1 {
			f.t.Errorf("message %q: got %d deliveries, want 1", message, n)
		}
	}
}

// stopTogether sends SIGTERM to all nodes at once. Each must exit with 0.
func stopTogether(t *testing.T, nodes ...*harness.Node) {
	t.Helper()
	began := time.Now()
	for _, n := range nodes {
		n.Terminate()
	}
	for _, n := range nodes {
		if code := n.Exit(harness.Timeout); code != 0 {
			t.Errorf("%s: got exit code %d after SIGTERM, want 0", n.Name, code)
		}
	}
	t.Logf("stopping %d nodes took %v", len(nodes), time.Since(began).Round(time.Millisecond))
}

func TestPlannedStop_IsInvisibleToClientsAndLeadersReturn(t *testing.T) {
	t.Parallel()
	c := harness.StartNodes(t, harness.NodeOptions{})
	s := awaitClusterStatus(t, c.URL, "balanced leaders", isBalanced)
	first := c.Node(s.MetaLeader)
	flow := startStrictFlow(t, first.URL)
	flow.progress("before the stop", 50)
	nodes := []*harness.Node{first}
	if harness.Soak(t) > 0 {
		nodes = append(nodes, first.Others()...)
	}
	for _, n := range nodes {
		stopTogether(t, n)
		flow.progress("during the stop of "+n.Name, 200)
		awaitCommand(t, c.Mesh, 9, `(?m)^degraded: node `+n.Name+` is offline$`, "cluster", "status")
		n.Start()
		awaitClusterStatus(t, c.URL, "leaders to return to "+n.Name, isBalanced)
		flow.progress("during the return of "+n.Name, 50)
	}
	flow.finish(c.Mesh)
	stopTogether(t, c.All...)
}

func TestClusterStatus_ReportsHungNodeAndLostQuorum(t *testing.T) {
	t.Parallel()
	c := harness.StartNodes(t, harness.NodeOptions{Args: []string{"--shards", "3"}})
	n1, n2, n3 := c.All[0], c.All[1], c.All[2]
	awaitCommand(t, c.Mesh, 0, `(?s)n3 +online +`+n3.URL+` +2\.\d+.*WAYBILL_ROUTER_2 +1 +n\d +\d+ +n1, n2, n3\n.*router +n1 .*\nnode failures tolerated: 1\nhealthy: 3 nodes`, "cluster", "status")
	awaitCommand(t, c.Mesh, 3, "2 nodes would remain for 3 replicas; add a node first", "cluster", "remove", "n3")

	n3.Freeze()
	awaitCommand(t, c.Mesh, 9, `node n3 is offline`, "--nats", n1.URL, "cluster", "status")
	n3.Kill()
	n2.Kill()
	r := awaitCommand(t, c.Mesh, 9, "no quorum: 1 of 3 nodes can vote", "--nats", n1.URL, "cluster", "status", "--json")
	var s wire.ClusterStatus
	if err := json.Unmarshal([]byte(r.Stdout), &s); err != nil || s.Health != wire.HealthUnavailable || s.MetaLeader != "" || len(s.Nodes) != 3 {
		t.Errorf("got %+v, %v; want three nodes, unavailable and no meta leader", s, err)
	}
	harness.Await(t, "the metrics to report n2 as offline", func() bool {
		return strings.Contains(c.Get("/metrics"), `waybill_cluster_node_online{node="n2"} 0`)
	})
	stopTogether(t, n1)
}

func TestClusterRemove_FollowsGrowthToFiveNodes(t *testing.T) {
	t.Parallel()
	c := harness.StartNodes(t, harness.NodeOptions{})
	flow := startStrictFlow(t, c.All[0].URL)
	c.Add().Start()
	c.Add().Start()
	awaitClusterStatus(t, c.URL, "the new nodes to lead router streams", func(s *wire.ClusterStatus) bool {
		led, _ := routerShardsByLeader(s)
		return isHealthy(s) && led["n4"] > 0 && led["n5"] > 0
	})
	flow.progress("while growing", 50)

	awaitCommand(t, c.Mesh, 6, "its nodes are n1, n2, n3, n4, n5", "cluster", "remove", "n9")
	awaitCommand(t, c.Mesh, 3, "still running: stop it with SIGTERM", "cluster", "remove", "n3")
	c.Node("n3").Stop()
	awaitCommand(t, c.Mesh, 0, "removed node n3", "cluster", "remove", "n3")
	awaitClusterStatus(t, c.URL, "four nodes to hold all replicas", func(s *wire.ClusterStatus) bool { return isHealthy(s) && len(s.Nodes) == 4 })
	awaitCommand(t, c.Mesh, 0, `cluster.remove +node=n3 +ok`, "mesh", "audit")
	flow.finish(c.Mesh)
}

// documentedServer returns the options of the i-th external NATS server, from the configuration in the
// guide. routes lists the cluster addresses of all three servers.
func documentedServer(t *testing.T, i int, routes []string) *server.Options {
	t.Helper()
	guide, err := os.ReadFile(repo.Path("docs/how-to/separate-services.md"))
	if err != nil {
		t.Fatal(err)
	}
	config := strings.NewReplacer(
		"server_name: n1", "server_name: n"+strconv.Itoa(i+1), "/var/lib/nats", strconv.Quote(t.TempDir()),
		"10.0.0.1:4222", porttest.Address(t), "listen: 10.0.0.1:6222", "listen: "+routes[i],
		"10.0.0.1:6222", routes[0], "10.0.0.2:6222", routes[1], "10.0.0.3:6222", routes[2],
	).Replace(regexp.MustCompile("server_name: [^`]+").FindString(string(guide)))
	o := &server.Options{NoSigs: true, NoLog: true}
	if err := o.ProcessConfigString(config); err != nil {
		t.Fatalf("configuration\n%s\ngot %v, want no error", config, err)
	}
	return o
}

// The test is not parallel: its three NATS servers run in the test process, under the race detector,
// and need most of the CPU.
func TestExternalCluster_HasStatusAndBalancedLeaders(t *testing.T) {
	start := func(o *server.Options) (stop func()) {
		s, err := server.NewServer(o.Clone())
		if err != nil {
			t.Fatal(err)
		}
		s.Start()
		stop = func() { s.Shutdown(); s.WaitForShutdown() }
		t.Cleanup(stop)
		return stop
	}
	routes := []string{porttest.Address(t), porttest.Address(t), porttest.Address(t)}
	n1, n3 := documentedServer(t, 0, routes), documentedServer(t, 2, routes)
	start(n1)
	start(documentedServer(t, 1, routes))
	stop := start(n3)
	m := harness.StartExternal(t, "nats://"+net.JoinHostPort(n1.Host, strconv.Itoa(n1.Port)), map[string]int{"router": 2})
	awaitCommand(t, m.Mesh, 0, `(?s)n3 +online.*external NATS.*router +router-2 .*\nhealthy`, "cluster", "status")
	awaitCommand(t, m.Mesh, 3, "nats server cluster peer-remove", "cluster", "remove", "n3")
	stop()
	awaitCommand(t, m.Mesh, 9, `(?m)^degraded: node n3 is offline$`, "cluster", "status")
	start(n3)
	awaitClusterStatus(t, m.URL, "leaders to return to n3", isBalanced)
}

func TestPlannedStop_OfNATSNodeIsInvisibleToClients(t *testing.T) {
	t.Parallel()
	nodes := harness.StartNodes(t, harness.NodeOptions{NATSOnly: true})
	m := harness.StartExternal(t, nodes.URL, nil)
	leader := nodes.Node(awaitClusterStatus(t, nodes.URL, "a healthy cluster", isHealthy).MetaLeader)
	flow := startStrictFlow(t, leader.URL)
	flow.progress("before the stop", 50)
	stopTogether(t, leader)
	flow.progress("during the stop", 200)
	flow.finish(m.Mesh)
	stopTogether(t, leader.Others()...)
}

func TestClusterDemo_CompletesAfterNodeIsKilled(t *testing.T) {
	t.Parallel()
	tree := t.TempDir()
	for i := range 100 {
		if err := os.WriteFile(filepath.Join(tree, strconv.Itoa(i)+".go"), []byte("package p\nfunc f() {}\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	demo := harness.Program(t, "demo", exec.Command(harness.Binary(t), "demo", "--cluster", tree))
	code := demo.Exit(harness.Timeout)
	want := regexp.MustCompile(`(?s)data in (\S+) .*\nhealthy: .*killed node n\d.*totals match.*\ndegraded: node n\d is offline`)
	match := want.FindStringSubmatch(demo.Output())
	if code != 0 || match == nil {
		t.Fatalf("got exit code %d and output\n%s\nwant 0 and %s", code, demo.Output(), want)
	}
	if _, err := os.Stat(match[1]); !os.IsNotExist(err) {
		t.Errorf("data directory: got %v, want it removed", err)
	}
	for _, url := range regexp.MustCompile(`nats://\S+`).FindAllString(demo.Output(), 3) {
		if nc, err := nats.Connect(url); err == nil {
			nc.Close()
			t.Errorf("got a node at %s after the demo, want none", url)
		}
	}
}
