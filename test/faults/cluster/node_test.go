//go:build integration

package cluster_test

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// checkNodeRefused starts n and checks that it exits with an error that contains want.
func checkNodeRefused(t *testing.T, n *harness.Node, want string) {
	t.Helper()
	n.Start()
	if code := n.Exit(harness.Timeout); code == 0 || !strings.Contains(n.Output(), want) {
		t.Fatalf("got exit code %d and output %q, want an error with %q", code, n.Output(), want)
	}
	n.Kill() // marks the node as stopped
}

func TestNode_WaitsForQuorumAndRejoins(t *testing.T) {
	t.Parallel()
	c := harness.StartNodes(t, harness.NodeOptions{Manual: true})
	n1, n2, n3 := c.All[0], c.All[1], c.All[2]
	startAlone := func() {
		t.Helper()
		n1.Start()
		n1.AwaitOutput(regexp.MustCompile(`waiting for the cluster.*no quorum`))
		if live, ready := c.Get("/healthz"), c.Get("/readyz"); live != "ok\n" || n1.Ready() || !strings.Contains(ready, "no quorum") {
			t.Fatalf("got /healthz %q and /readyz %q, want a live node that reports no quorum", live, ready)
		}
		if got := exchange(probeClient, "GET "+n1.HTTP+"/api/v1/queues", ""); !strings.HasPrefix(got, "503") || !strings.Contains(got, `"code":"UNAVAILABLE"`) {
			t.Errorf("request to a starting node: got %s, want 503 with the code UNAVAILABLE", got)
		}
	}
	startAlone()
	n3.Start()
	n2.Start()
	c.AwaitReady()
	sdk := harness.Connect(t, n2.URL)
	harness.Publish(t, sdk, client.Queue("run", "work"), "kept")
	awaitDurability(t, sdk, protocol.DurabilityFsync)

	twin := c.Add()
	twin.Name = n2.Name
	checkNodeRefused(t, twin, "already running with the name n2")

	// Stopping all nodes at once leaves the last ones without quorum, which is not an error.
	for _, n := range c.Running() {
		n.Terminate()
	}
	for _, n := range []*harness.Node{n1, n2, n3} {
		if code := n.Exit(harness.Timeout); code != 0 {
			t.Errorf("%s: got exit code %d, want 0", n.Name, code)
		}
	}
	if r := c.Run("config", "show", "--data", n1.Data); r.Code == 0 || !strings.Contains(r.Stderr, "cannot be opened offline") {
		t.Errorf("offline command: got %+v, want a refusal", r)
	}
	startAlone()
	n1.Stop()

	// Two nodes restart while the third is down. That node then rejoins without its data.
	n2.Start()
	n3.Start()
	c.AwaitReady()
	n1.Wipe()
	n1.Args = append(n1.Args, "--sync", "2m")
	n1.Start()
	c.AwaitReady()
	awaitCurrentReplicas(t, n1)
	awaitDurability(t, harness.Connect(t, n2.URL), protocol.DurabilityReplicated)
	deliveries, _ := harness.WorkManually(t, harness.Connect(t, n1.URL), "run", "work")
	d := harness.Receive(t, "the message", deliveries)
	d.End <- nil
	if string(d.Data) != "kept" {
		t.Errorf("got %q, want kept", d.Data)
	}

	checkHungPeerIsDropped(t, n1, n3)
}

// awaitDurability waits until the receipts of queues on many shards, and thus of all nodes, report want.
func awaitDurability(t *testing.T, sdk *client.Client, want string) {
	t.Helper()
	for i := range 16 {
		harness.Await(t, "the durability "+want, func() bool {
			receipt, err := sdk.Publish(t.Context(), client.Queue("receipts-"+strconv.Itoa(i), "work"), nil)
			if err != nil {
				t.Fatal(err)
			}
			return receipt.Durability == want
		})
	}
}

// Both clusters have the same node names, as a cluster and its restored copy do.
func TestNode_RefusesPeerOfAnotherCluster(t *testing.T) {
	t.Parallel()
	options := harness.NodeOptions{Args: []string{"--shards", "1"}}
	own := harness.StartNodes(t, options)
	n := own.All[2]
	awaitStorageID(t, n)
	for _, node := range own.All {
		node.Kill()
	}
	other := harness.StartNodes(t, options)
	awaitStorageID(t, other.All[0])

	n.Peers = append(n.Peers, other.All[0].ClusterListen)
	checkNodeRefused(t, n, "the node at "+other.All[0].ClusterListen+" belongs to another cluster")
}

// awaitStorageID waits until n has recorded which cluster it belongs to.
func awaitStorageID(t *testing.T, n *harness.Node) {
	t.Helper()
	harness.Await(t, "the storage id of "+n.Name, func() bool {
		identity, _ := os.ReadFile(filepath.Join(n.Data, "cluster-node.json"))
		return strings.Contains(string(identity), "storage_id")
	})
}

// awaitCurrentReplicas waits until n has a current replica of every stream.
func awaitCurrentReplicas(t *testing.T, n *harness.Node) {
	t.Helper()
	js, err := jetstream.New(connectToNode(t, n))
	if err != nil {
		t.Fatal(err)
	}
	harness.Await(t, "current replicas on "+n.Name, func() bool {
		list, streams, current := js.ListStreams(t.Context()), 0, 0
		for info := range list.Info() {
			streams++
			if info.Cluster != nil && (info.Cluster.Leader == n.Name ||
				slices.ContainsFunc(info.Cluster.Replicas, func(p *jetstream.PeerInfo) bool { return p.Name == n.Name && p.Current })) {
				current++
			}
		}
		return list.Err() == nil && streams > 0 && current == streams
	})
}

// checkHungPeerIsDropped freezes hung and checks that n forgets its subscriptions and becomes ready.
func checkHungPeerIsDropped(t *testing.T, n, hung *harness.Node) {
	t.Helper()
	if _, err := connectToNode(t, hung).Subscribe("echo", func(m *nats.Msg) { _ = m.Respond(nil) }); err != nil {
		t.Fatal(err)
	}
	nc := connectToNode(t, n)
	request := func() error {
		_, err := nc.Request("echo", nil, time.Second)
		return err
	}
	harness.Await(t, "a reply from "+hung.Name, func() bool { return request() == nil })
	hung.Freeze()
	harness.Await(t, "the removal of the hung node's subscription", func() bool { return errors.Is(request(), nats.ErrNoResponders) })
	n.AwaitReady()
}

// connectToNode returns a connection that never moves to another node.
func connectToNode(t *testing.T, n *harness.Node) *nats.Conn {
	t.Helper()
	nc, err := nats.Connect(n.URL, nats.Timeout(harness.Timeout), nats.NoReconnect())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	return nc
}
