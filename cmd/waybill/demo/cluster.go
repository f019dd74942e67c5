package demo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	clusterSize = 3
	// The nodes' ports lie below the range from which the kernel assigns ports to other sockets.
	firstPort, portCount = 10000, 10000
)

// Cluster is a local cluster of three `waybill up` processes.
type Cluster struct {
	// NATS lists the URLs of all nodes, separated by commas.
	NATS string

	nodes []*node
}

type node struct {
	name   string
	kill   context.CancelFunc
	ready  chan struct{} // closed when the process has printed its first output
	exited chan struct{}
	once   sync.Once
}

// Write receives the node's standard output, which begins when the mesh is ready.
func (n *node) Write(b []byte) (int, error) {
	n.once.Do(func() { close(n.ready) })
	return len(b), nil
}

// StartCluster runs program, the waybill executable, three times on free loopback ports and with data
// in dir. It returns when all nodes are ready. The nodes log their errors to stderr, which must be safe
// for concurrent use, and are killed when ctx ends.
func StartCluster(ctx context.Context, program, dir string, stderr io.Writer) (*Cluster, error) {
	addresses, err := freeAddresses(ctx, 2*clusterSize)
	if err != nil {
		return nil, err
	}
	listen, peers := addresses[:clusterSize], addresses[clusterSize:]
	c := &Cluster{NATS: "nats://" + strings.Join(listen, ",nats://")}
	for i := range clusterSize {
		name := "n" + strconv.Itoa(i+1)
		err := c.start(ctx, name, stderr, program, "up", "--name", name, "--data", filepath.Join(dir, name), "--log-level", "error",
			"--listen", listen[i], "--http", "127.0.0.1:0", "--cluster-listen", peers[i], "--peers", strings.Join(peers, ","))
		if err != nil {
			c.Close()
			return nil, err
		}
	}
	for _, n := range c.nodes {
		select {
		case <-n.ready:
		case <-n.exited:
			c.Close()
			return nil, errors.Join(ctx.Err(), protocol.Errorf(protocol.CodeUnavailable, "node %s exited before it was ready", n.name))
		}
	}
	return c, nil
}

func (c *Cluster) start(ctx context.Context, name string, stderr io.Writer, program string, args ...string) error {
	ctx, kill := context.WithCancel(ctx)
	n := &node{name: name, kill: kill, ready: make(chan struct{}), exited: make(chan struct{})}
	cmd := exec.CommandContext(ctx, program, args...) //nolint:gosec // the demo starts its own nodes
	cmd.Stdout, cmd.Stderr = n, stderr
	// The user's settings belong to another mesh.
	cmd.Env = slices.DeleteFunc(os.Environ(), func(entry string) bool { return strings.HasPrefix(entry, "WAYBILL_") })
	if err := cmd.Start(); err != nil {
		kill()
		return fmt.Errorf("failed to start node %s: %w", name, err)
	}
	c.nodes = append(c.nodes, n)
	go func() { // Kill waits for this goroutine
		defer close(n.exited)
		_ = cmd.Wait() // every node ends by being killed
	}()
	return nil
}

// Kill kills the named node with SIGKILL and waits until it has exited.
func (c *Cluster) Kill(name string) {
	for _, n := range c.nodes {
		if n.name == name {
			n.kill()
			<-n.exited
		}
	}
}

// Close kills all nodes and waits until they have exited.
func (c *Cluster) Close() {
	for _, n := range c.nodes {
		c.Kill(n.name)
	}
}

// freeAddresses returns n distinct loopback addresses on which nothing listens.
func freeAddresses(ctx context.Context, n int) (addresses []string, err error) {
	for _, offset := range rand.Perm(portCount) { //nolint:gosec // choosing a free port needs no secure randomness
		address := "127.0.0.1:" + strconv.Itoa(firstPort+offset)
		var l net.Listener
		if l, err = new(net.ListenConfig).Listen(ctx, "tcp", address); err == nil && l.Close() == nil {
			addresses = append(addresses, address)
		}
		if len(addresses) == n {
			return addresses, nil
		}
	}
	return nil, protocol.Errorf(protocol.CodeUnavailable, "failed to find %d free ports on 127.0.0.1: %v", n, err)
}
