package harness

import (
	"time"

	"github.com/waybill-mq/waybill/internal/testkit/porttest"
)

// nodeNetwork holds the proxies of one node.
//
// The node dials each peer through a proxy of its own, so a proxy carries the routes of exactly one
// pair of nodes. NATS also dials the route addresses that it learns by gossip. Every node therefore
// advertises an address on which nothing listens, and no node learns a peer's real address.
type nodeNetwork struct {
	clients    *Proxy
	routes     map[*Node]*Proxy // by the peer that this node dials
	deadEnd    string           // the advertised route address
	advertised string           // the advertised client address
}

func (n *Node) wireProxies() {
	t := n.cluster.t
	proxy := func(target string) *Proxy {
		p := NewProxy(t, target)
		p.stallCloses()
		return p
	}
	n.network = &nodeNetwork{clients: proxy(n.listen), routes: make(map[*Node]*Proxy), deadEnd: porttest.Address(t)}
	n.URL, n.network.advertised = n.network.clients.URL(), n.network.clients.Address()
	for _, peer := range n.Others() {
		n.network.routes[peer] = proxy(peer.ClusterListen)
		n.Peers = append(n.Peers, n.network.routes[peer].Address())
	}
}

func (n *Node) proxies() *nodeNetwork {
	n.cluster.t.Helper()
	if n.network == nil {
		n.cluster.t.Fatal("partitions require NodeOptions.Proxied")
	}
	return n.network
}

// Block holds back everything that n sends to the given nodes until Nodes.Heal, as a network that
// drops packets does. Data in the other direction still arrives.
func (n *Node) Block(to ...*Node) {
	n.cluster.t.Helper()
	for _, peer := range to {
		n.proxies().routes[peer].Stall(ToMesh)
		peer.proxies().routes[n].Stall(FromMesh)
	}
}

// Isolate blocks both directions between n and every other node until Nodes.Heal. Clients can still
// reach n.
func (n *Node) Isolate() {
	n.cluster.t.Helper()
	for _, peer := range n.Others() {
		n.Block(peer)
		peer.Block(n)
	}
}

// BlockClients blocks both directions between n and its NATS clients until Nodes.Heal. It does not
// affect HTTP.
func (n *Node) BlockClients() {
	n.cluster.t.Helper()
	n.proxies().clients.Stall(ToMesh)
	n.proxies().clients.Stall(FromMesh)
}

// Delay adds latency to each direction of all NATS connections, of both nodes and clients, until Heal.
func (c *Nodes) Delay(latency time.Duration) {
	c.t.Helper()
	for _, n := range c.All {
		for _, dir := range []Direction{ToMesh, FromMesh} {
			n.proxies().clients.shape(dir, shaping{latency: latency})
			for _, p := range n.network.routes {
				p.shape(dir, shaping{latency: latency})
			}
		}
	}
}

// Throttle limits each connection between n and another node to a rate in each direction, until Nodes.Heal.
func (n *Node) Throttle(bytesPerSecond int) {
	n.cluster.t.Helper()
	for _, peer := range n.Others() {
		for _, dir := range []Direction{ToMesh, FromMesh} {
			n.proxies().routes[peer].shape(dir, shaping{rate: bytesPerSecond})
			peer.proxies().routes[n].shape(dir, shaping{rate: bytesPerSecond})
		}
	}
}

// Heal ends all partitions. Data that was held back is delivered late.
func (c *Nodes) Heal() {
	c.t.Helper()
	for _, n := range c.All {
		n.proxies().clients.Heal()
		for _, p := range n.network.routes {
			p.Heal()
		}
	}
}
