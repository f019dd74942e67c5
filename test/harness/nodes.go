package harness

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/porttest"
)

// NodeOptions configures StartNodes. The zero value starts three nodes of `waybill up`.
type NodeOptions struct {
	// Count is the number of nodes. The default is 3.
	Count int
	// Args are extra arguments for every node.
	Args []string
	// Configure is called for each node before any node starts. It may change the node's Name, Data,
	// Peers, Args, Env and Build.
	Configure func(*Node)
	// Manual leaves the nodes stopped. The test calls Node.Start and then Nodes.AwaitReady.
	Manual bool
	// Proxied routes all NATS connections through proxies, which partitions require.
	Proxied bool
	// NATSOnly runs `waybill nats`, without services. Pass Nodes.URL to StartExternal to add them.
	NATSOnly bool
	// Secured states that Args enable authentication. The test then connects with its own
	// credentials, and the methods of the embedded Mesh are not usable before Nodes.LogIn.
	Secured bool
}

// Nodes is a cluster in which each node is a child process. The embedded Mesh addresses the cluster
// as a whole: its URL lists all nodes, and its HTTP is the first node's gateway. Use the methods of
// Node, not those of Mesh, to stop and start processes.
type Nodes struct {
	*Mesh

	All []*Node // named n1, n2 and so on

	options NodeOptions
}

// Node is one member of a cluster. Its addresses do not change across restarts. A change to an
// exported field takes effect at the next Start.
type Node struct {
	*Process // the current or last process; nil before the first Start

	Name          string
	Data          string   // the data directory
	URL           string   // the NATS URL for clients
	HTTP          string   // the gateway URL
	ClusterListen string   // HOST:PORT
	Peers         []string // HOST:PORT of each node that this node dials
	Args          []string // extra arguments
	Env           []string // extra environment variables, as NAME=VALUE
	Build         *Build   // the version of the program; initially Current

	cluster *Nodes
	listen  string       // HOST:PORT for clients, behind the proxy if there is one
	network *nodeNetwork // nil without NodeOptions.Proxied
	stopped bool         // Kill or Stop ended the last process
}

// StartNodes starts a cluster and waits until every node is ready. The nodes are killed when the
// test ends, and their output is logged if it failed.
func StartNodes(t testing.TB, o NodeOptions) *Nodes {
	t.Helper()
	if o.Count == 0 {
		o.Count = 3
	}
	c := &Nodes{Mesh: &Mesh{t: t}, options: o}
	c.instanceCount = func(string) int { return len(c.Running()) }
	for range o.Count {
		c.All = append(c.All, c.newNode())
	}
	urls := make([]string, 0, o.Count)
	for _, n := range c.All {
		n.wire()
		urls = append(urls, n.URL)
	}
	c.URL, c.HTTP = strings.Join(urls, ","), c.All[0].HTTP
	if o.Configure != nil {
		for _, n := range c.All {
			o.Configure(n)
		}
	}
	if !o.Manual {
		for _, n := range c.All {
			n.Start()
		}
		c.AwaitReady()
	}
	return c
}

func (c *Nodes) newNode() *Node {
	c.t.Helper()
	return &Node{
		Name: "n" + strconv.Itoa(len(c.All)+1), Data: filepath.Join(c.t.TempDir(), "data"), Args: slices.Clone(c.options.Args),
		HTTP: "http://" + porttest.Address(c.t), ClusterListen: porttest.Address(c.t), Build: Current,
		cluster: c, listen: porttest.Address(c.t),
	}
}

// wire sets the node's URL and peers.
func (n *Node) wire() {
	if n.cluster.options.Proxied {
		n.wireProxies()
		return
	}
	n.URL = "nats://" + n.listen
	for _, peer := range n.cluster.All {
		n.Peers = append(n.Peers, peer.ClusterListen)
	}
}

// Add returns a new, stopped node whose peers are all nodes. It does not change the other nodes'
// peers or the cluster's URL, and it is not supported with NodeOptions.Proxied.
func (c *Nodes) Add() *Node {
	c.t.Helper()
	if c.options.Proxied {
		c.t.Fatal("cannot add a node to a proxied cluster")
	}
	n := c.newNode()
	c.All = append(c.All, n)
	n.wire()
	return n
}

// Node returns the node with the given name.
func (c *Nodes) Node(name string) *Node {
	c.t.Helper()
	i := slices.IndexFunc(c.All, func(n *Node) bool { return n.Name == name })
	if i < 0 {
		c.t.Fatalf("no node is named %q", name)
	}
	return c.All[i]
}

// Running returns the nodes that have a process, including frozen ones.
func (c *Nodes) Running() []*Node {
	return slices.DeleteFunc(slices.Clone(c.All), func(n *Node) bool { return n.Process == nil || n.Ended() })
}

// AwaitReady waits until every running node is ready.
func (c *Nodes) AwaitReady() {
	c.t.Helper()
	for _, n := range c.All {
		if n.Process != nil && !n.stopped {
			n.AwaitReady()
		}
	}
	if c.nc == nil && !c.options.Secured {
		c.connect()
	}
}

// LogIn makes Run, Roll and StartMixedWorkload usable on a running cluster with NodeOptions.Secured.
func (c *Nodes) LogIn(logins Logins) {
	c.t.Helper()
	c.logins = logins
	c.connect()
}

// Others returns all nodes except n.
func (n *Node) Others() []*Node {
	return slices.DeleteFunc(slices.Clone(n.cluster.All), func(other *Node) bool { return other == n })
}

// Start starts the node, which must not be running, and does not wait until it is ready.
func (n *Node) Start() {
	t := n.cluster.t
	t.Helper()
	args := []string{"up", "--http", strings.TrimPrefix(n.HTTP, "http://")}
	if n.cluster.options.NATSOnly {
		args = []string{"nats"}
	}
	args = append(args, "--name", n.Name, "--data", n.Data, "--listen", n.listen,
		"--cluster-listen", n.ClusterListen, "--peers", strings.Join(n.Peers, ","))
	if n.network != nil {
		args = append(args, "--advertise", n.network.advertised, "--cluster-advertise", n.network.deadEnd)
	}
	cmd := exec.Command(n.Build.Binary(t), append(args, n.Args...)...)
	cmd.Env = environment(withRouterShards(n.Env, slices.Contains(n.Args, "--await-restore"))...)
	n.Process, n.stopped = spawn(t, n.Name, cmd, nil), false
}

var upLine = regexp.MustCompile(` is up: `)

// AwaitReady waits until the node has announced that it is up and, if it has a gateway without
// authentication, /readyz returns 200.
func (n *Node) AwaitReady() {
	t, o := n.cluster.t, n.cluster.options
	t.Helper()
	n.AwaitOutput(upLine)
	if !o.NATSOnly && !o.Secured {
		Await(t, n.Name+" is ready", n.Ready)
	}
}

// Ready reports whether the node's /readyz returns 200.
func (n *Node) Ready() bool { return (&Mesh{t: n.cluster.t, HTTP: n.HTTP}).Ready() }

// Kill kills the node with SIGKILL and waits for it to exit.
func (n *Node) Kill() {
	n.stopped = true
	n.Process.Kill()
}

// Stop sends SIGTERM and fails the test unless the node exits with code 0.
func (n *Node) Stop() {
	n.cluster.t.Helper()
	n.stopped = true
	n.Terminate()
	if code := n.Exit(Timeout); code != 0 {
		n.cluster.t.Errorf("%s: got exit code %d after SIGTERM, want 0", n.Name, code)
	}
}

// Restart stops the node if it is running, starts it and waits until it is ready.
func (n *Node) Restart() {
	n.cluster.t.Helper()
	if !n.Ended() {
		n.Stop()
	}
	n.Start()
	n.AwaitReady()
}

// Freeze suspends the node with SIGSTOP. Its connections stay open.
func (n *Node) Freeze() { n.Pause() }

// Thaw continues a frozen node.
func (n *Node) Thaw() { n.Resume() }

// Wipe kills the node and deletes its data directory.
func (n *Node) Wipe() {
	n.cluster.t.Helper()
	n.Kill()
	if err := os.RemoveAll(n.Data); err != nil {
		n.cluster.t.Fatal(err)
	}
}
