//go:build integration

package cluster_test

import (
	"context"
	"fmt"
	"net/netip"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// stockServers are three in-process NATS servers that form a cluster once they are started.
type stockServers struct {
	t       *testing.T
	options []*server.Options
}

func newStockServers(t *testing.T) *stockServers {
	t.Helper()
	c := &stockServers{t: t}
	var routes []*url.URL
	for i := range 3 {
		address := porttest.Address(t) // a server may start long after its port was chosen
		port := int(netip.MustParseAddrPort(address).Port())
		routes = append(routes, &url.URL{Scheme: "nats", Host: address})
		c.options = append(c.options, &server.Options{
			ServerName: fmt.Sprint("n", i), Host: "127.0.0.1", Port: -1, NoSigs: true, NoLog: true, MaxPayload: 8 << 20,
			JetStream: true, StoreDir: t.TempDir(), Cluster: server.ClusterOpts{Name: "stock", Host: "127.0.0.1", Port: port},
		})
	}
	for _, o := range c.options {
		o.Routes = routes
	}
	return c
}

// start starts a server and connects to it.
func (c *stockServers) start(o *server.Options) (*server.Server, jetstream.JetStream) {
	c.t.Helper()
	s, err := server.NewServer(o.Clone())
	c.must(err)
	s.Start()
	c.t.Cleanup(func() { s.Shutdown(); s.WaitForShutdown() })
	if !s.ReadyForConnections(harness.Timeout) {
		c.t.Fatal("the NATS server did not start")
	}
	nc, err := nats.Connect(s.ClientURL(), nats.Timeout(harness.Timeout))
	c.must(err)
	c.t.Cleanup(nc.Close)
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(harness.Timeout))
	c.must(err)
	return s, js
}

func (c *stockServers) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *stockServers) open(js jetstream.JetStream, o layout.Options) (*layout.Record, error) {
	ctx, cancel := context.WithTimeout(c.t.Context(), harness.Timeout)
	defer cancel()
	return layout.Open(ctx, js, o)
}

func (c *stockServers) wantConflict(js jetstream.JetStream, text string) {
	c.t.Helper()
	if _, err := c.open(js, layout.Options{}); protocol.CodeOf(err) != protocol.CodeConflict || !strings.Contains(err.Error(), text) {
		c.t.Errorf("got %v, want CONFLICT with %q", err, text)
	}
}

// The services start on the first server of a cluster, without --replicas. The test lists the streams
// from NATS, so it also covers a store that is created outside package layout.
func TestLayout_ServicesWaitForQuorumAndReplicateEveryStore(t *testing.T) {
	c := newStockServers(t)
	first, js := c.start(c.options[0])
	var services []*harness.Process
	for _, name := range harness.Services {
		args := []string{"--nats", first.ClientURL()}
		if name == "gateway" {
			args = append(args, "--http", "127.0.0.1:0")
		}
		services = append(services, harness.Service(t, name, args...))
	}
	for _, p := range services {
		p.AwaitOutput(regexp.MustCompile(`waiting for JetStream`))
	}
	c.start(c.options[1])
	c.start(c.options[2])
	for _, p := range services {
		p.AwaitOutput(regexp.MustCompile(`msg=serving`))
	}
	record, err := c.open(js, layout.Options{})
	c.must(err)
	stores := map[string]bool{}
	for _, s := range record.Stores() {
		stores[s.Name] = true
	}
	var webhooks jetstream.StreamConfig
	names, err := layout.StreamNames(t.Context(), js) // ListStreams omits a stream whose leader the router is moving
	c.must(err)
	for _, name := range names {
		info, err := jswait.LeaderInfo(meshtest.Context(t), js.Conn(), name)
		c.must(err)
		if info.Config.Replicas != 3 || !stores[info.Config.Name] {
			t.Errorf("%s: got %d replicas and listed in the layout %t, want 3 and true", info.Config.Name, info.Config.Replicas, stores[info.Config.Name])
		}
		if info.Config.Name == "KV_"+layout.WebhooksBucket {
			webhooks = info.Config
		}
	}
	if len(names) != len(stores) || len(record.Services) != 3 {
		t.Errorf("got %d streams and services %v, want %d and three services", len(names), record.Services, len(stores))
	}

	webhooks.Replicas = 1
	_, err = js.UpdateStream(t.Context(), webhooks)
	c.must(err)
	c.wantConflict(js, "replica count of stream KV_"+layout.WebhooksBucket+" is 1")
}

func TestLayout_RefusesSingleServerMeshOnCluster(t *testing.T) {
	c := newStockServers(t)
	alone := c.options[0].Clone()
	alone.Cluster, alone.Routes = server.ClusterOpts{}, nil
	single, js := c.start(alone)
	_, err := c.open(js, layout.Options{Service: "router"})
	c.must(err)
	single.Shutdown()
	single.WaitForShutdown()

	// The server becomes a cluster node, next to two empty ones.
	_, js = c.start(c.options[0])
	c.start(c.options[1])
	c.start(c.options[2])
	harness.Await(t, "the cluster's leader knows the storage of every server", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		account, err := js.AccountInfo(ctx)
		return err == nil && account.Store > 0
	})
	c.wantConflict(js, "a single server was turned into a cluster node")
}

// Tools such as `nats stream restore` copy the record and the single replica unchanged.
func TestLayout_RefusesSingleReplicaCopiedToCluster(t *testing.T) {
	c := newStockServers(t)
	_, js := c.start(c.options[0])
	c.start(c.options[1])
	c.start(c.options[2])
	record, err := c.open(js, layout.Options{Replicas: 1}) // allowed on the cluster that creates the mesh
	c.must(err)
	record.Cluster = ""
	c.must(layout.Write(t.Context(), js, record))
	c.wantConflict(js, "waybill restore")
}
