//go:build integration

package polyglot_test

import (
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness"
)

// The test is not parallel, because the other tests would take the CPU time that the failover needs.
func TestLoadBalancer_FailoverKeepsRunningJobs(t *testing.T) {
	for _, l := range languages {
		l.command(t) // installs the tools before the cluster starts
	}
	cluster, balancer := harness.StartBalancedNodes(t)
	victim := cluster.All[0]
	for _, fault := range []struct {
		name         string
		stall        time.Duration // as documented
		begin, after func()
	}{
		{"restart", 2 * time.Second, victim.Stop, victim.Restart},
		{"isolation", 15 * time.Second, victim.Isolate, func() {
			// The mesh would redeliver the jobs of a worker that it considers lost within this time.
			harness.Wait(t, clientwire.KeepaliveTimeout)
			if balancer.IsReady(victim) {
				t.Error("HAProxy considers the isolated node ready")
			}
			victim.Kill() // the harness would wait for its services in every listing
		}},
	} {
		cluster.AwaitReplicated()
		unpin := balancer.Pin(victim)
		workers := startHoldingWorkers(t, balancer.URL, fault.name)
		plain := connectPlainClient(t, balancer.URL)
		clients := len(workers) + 1
		harness.Await(t, "all clients on one node", func() bool { return balancer.Connections(victim) == clients })
		unpin()

		fault.begin()
		began := time.Now()
		for _, w := range workers {
			w.pending = w.send("publish", object{"to": queue(w.executions[0], "jobs"), "data": ok("during")})
		}
		harness.AwaitWithin(t, fault.stall, "all clients on the other nodes after the "+fault.name, func() bool {
			return balancer.Connections(victim.Others()...) == clients
		})
		t.Logf("%s: the clients moved within %v", fault.name, time.Since(began))
		for _, w := range workers {
			if e := w.reply(w.pending); e.MessageID == "" {
				t.Fatalf("%s: got %s for a publish during the fault, want a receipt", w.executions[0], e)
			}
			w.awaitEnd("during", 1)
		}
		t.Logf("%s: new jobs ran within %v", fault.name, time.Since(began))
		fault.after()
		finishHoldingWorkers(cluster.Mesh, workers)
		plain.Close()
	}

	cluster.All[1].Kill()
	harness.Await(t, "no ready node", func() bool { return !balancer.IsReady(cluster.All[1]) && !balancer.IsReady(cluster.All[2]) })
	if r := cluster.Run("--nats", balancer.URL, "cluster", "status"); !strings.Contains(r.Stdout, "no quorum: 1 of 3") {
		t.Errorf("got the status %+v through the load balancer, want one that names the missing quorum", r)
	}
}

// connectPlainClient connects without an SDK, so that only the node can make the client move.
func connectPlainClient(t *testing.T, url string) *nats.Conn {
	t.Helper()
	nc, err := nats.Connect(url, nats.IgnoreDiscoveredServers(), nats.ReconnectWait(100*time.Millisecond))
	if err == nil {
		t.Cleanup(nc.Close)
		_, err = nc.SubscribeSync(nats.NewInbox())
	}
	if err != nil {
		t.Fatal(err)
	}
	return nc
}

// holdingWorker is a driver that runs one job on each shard.
type holdingWorker struct {
	*driver

	executions []string // also the names of the jobs
	pending    int      // sequence number of a publish command
}

func startHoldingWorkers(t *testing.T, url, prefix string) []*holdingWorker {
	t.Helper()
	workers := make([]*holdingWorker, len(languages))
	for i, l := range languages {
		w := &holdingWorker{driver: l.start(t, url, nil)}
		for shard := range harness.RouterShards {
			execution := harness.ExecutionInShard(prefix+"-"+l.name, shard)
			w.work(execution, "jobs", object{"timeout_ms": time.Hour.Milliseconds(), "concurrency": 2})
			w.must("publish", object{"to": queue(execution, "jobs"), "data": instruction{Do: "hold", Name: execution}.String()})
			w.awaitStart(execution, 1)
			w.executions = append(w.executions, execution)
		}
		workers[i] = w
	}
	return workers
}

// finishHoldingWorkers releases the jobs, checks that each ran once, and stops the drivers.
func finishHoldingWorkers(m *harness.Mesh, workers []*holdingWorker) {
	for _, w := range workers {
		for _, execution := range w.executions {
			w.release(execution)
		}
	}
	m.AwaitIdle("", harness.Timeout)
	for _, w := range workers {
		for _, execution := range w.executions {
			w.checkStarts(execution, 1)
		}
		w.shutDown()
	}
}
