package natsserver

import (
	"log/slog"
	"net"
	"net/url"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats-server/v2/server"
)

// guardedNode is a NATS server without JetStream that started without a storage id.
type guardedNode struct {
	*routeGuard

	decisions chan bool // of the routes that other nodes have opened
}

func (n *guardedNode) Check(c server.ClientAuthentication) bool {
	isAccepted := n.routeGuard.Check(c)
	if c.GetOpts().Name != "" { // a probe has no name
		select {
		case n.decisions <- isAccepted:
		default:
		}
	}
	return isAccepted
}

// newGuardedNode returns a node that has learned storageID since its start, unless that is empty.
func newGuardedNode(t *testing.T, storageID string) *guardedNode {
	t.Helper()
	free, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer free.Close()
	guard := newRouteGuard(&identity{}, &Cluster{Listen: free.Addr().String()}, slog.New(slog.DiscardHandler))
	if storageID != "" {
		guard.current.Store(&storageID)
	}
	return &guardedNode{routeGuard: guard, decisions: make(chan bool, 1)}
}

func (n *guardedNode) start(t *testing.T, adjust func(*server.Options), peers ...*guardedNode) {
	t.Helper()
	for _, peer := range peers {
		n.cluster.Peers = append(n.cluster.Peers, peer.cluster.Listen)
	}
	options := &server.Options{Host: "127.0.0.1", Port: server.RANDOM_PORT, NoSigs: true, NoLog: true}
	Options{Host: "127.0.0.1", Cluster: n.cluster}.configureCluster(options, 0)
	n.configure(options)
	options.CustomRouterAuthentication = n
	if adjust != nil {
		adjust(options)
	}
	srv, err := server.NewServer(options)
	if err != nil {
		t.Fatal(err)
	}
	srv.Start()
	t.Cleanup(srv.Shutdown)
	if !srv.ReadyForConnections(time.Minute) {
		t.Fatal("the server is not ready")
	}
}

func TestRouteGuard_ChecksNodeThatWasNeverRestarted(t *testing.T) {
	t.Parallel()
	present := func(login *url.Userinfo) func(*server.Options) {
		return func(o *server.Options) { o.Routes[0].User = login }
	}
	for name, c := range map[string]struct {
		acceptor, dialer string
		adjustDialer     func(*server.Options)
		want             bool
	}{
		"same cluster":            {acceptor: "a", dialer: "a", want: true},
		"another cluster":         {acceptor: "a", dialer: "b"},
		"empty node":              {acceptor: "a", want: true},
		"new cluster":             {want: true},
		"reused address":          {dialer: "b"},
		"replaced node":           {adjustDialer: present(url.User("b")), want: true},
		"address without a node":  {acceptor: "a", adjustDialer: present(url.UserPassword(unknownStorage, "127.0.0.1:0"))},
		"node of the old release": {acceptor: "a", dialer: "a", adjustDialer: present(url.User(unknownStorage)), want: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			acceptor := newGuardedNode(t, c.acceptor)
			acceptor.start(t, nil)
			newGuardedNode(t, c.dialer).start(t, c.adjustDialer, acceptor)
			if got := <-acceptor.decisions; got != c.want {
				t.Errorf("got accepted=%t, want %t", got, c.want)
			}
		})
	}
}

func TestRouteGuard_ClusterWithoutMeshAdmitsOnlyIDThatItThenReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newRouteGuard(&identity{}, &Cluster{}, slog.New(slog.DiscardHandler))
		g.isMeshless.Store(true)
		if g.admit("b", &net.TCPAddr{}) {
			t.Error("got an admission of another cluster, want a refusal")
		}
		time.AfterFunc(storageIDInterval, func() {
			g.current.Store(new("a"))
			g.isMeshless.Store(false)
		})
		if !g.admit("a", &net.TCPAddr{}) {
			t.Error("got a refusal of the node that has just created the mesh, want an admission")
		}
	})
}

func TestRouteGuard_FindsNodeWithUnusableAddressAmongPeers(t *testing.T) {
	t.Parallel()
	acceptor, dialer := newGuardedNode(t, "a"), newGuardedNode(t, "a")
	acceptor.start(t, func(o *server.Options) { o.Routes = nil }, dialer)
	dialer.start(t, func(o *server.Options) { o.Routes[0].User = url.UserPassword(unknownStorage, "127.0.0.1:0") }, acceptor)
	if !<-acceptor.decisions {
		t.Error("got a refusal, want the route to be accepted")
	}
}

func TestRouteGuard_EmptyNodeJoinsOnlyOneOfTwoClusters(t *testing.T) {
	t.Parallel()
	a := newGuardedNode(t, "a")
	a.start(t, nil)
	b := newGuardedNode(t, "b")
	b.start(t, nil)
	newGuardedNode(t, "").start(t, nil, a, b)
	if inA, inB := <-a.decisions, <-b.decisions; inA == inB {
		t.Errorf("got accepted=%t in both clusters, want exactly one to accept the node", inA)
	}
}
