package natsserver

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// probeTimeout is how long a starting node waits for a peer to identify itself.
	probeTimeout = 2 * time.Second
	// maxProbeBytes limits what is read from a peer during a probe.
	maxProbeBytes = 64 << 10

	quorumPollInterval = 50 * time.Millisecond
	// A waiting node first logs after waitLogDelay, which a normal start does not reach, and then at
	// every waitLogInterval.
	waitLogDelay    = 2 * time.Second
	waitLogInterval = 10 * time.Second
)

// checkRunningPeers returns CONFLICT if a running peer has this node's name. NATS would refuse only
// the route between those two nodes, and both would vote under one Raft id. The check must precede
// this node's own listener, because Peers may include it. Unreachable peers are ignored.
func (c *Cluster) checkRunningPeers(ctx context.Context, id *identity) error {
	names := make([]string, len(c.Peers))
	var probes sync.WaitGroup
	for i, peer := range c.Peers {
		probes.Go(func() { names[i] = c.probe(ctx, peer) })
	}
	probes.Wait()
	if i := slices.Index(names, id.Name); i >= 0 {
		return duplicateNameError(id.Name, "the node at "+c.Peers[i])
	}
	return nil
}

func duplicateNameError(name, holder string) error {
	return protocol.Errorf(protocol.CodeConflict, "%s is already running with the name %s: give each node its own --name and data directory", holder, name)
}

// probe returns the name of the node at address, or "" if it does not respond in time.
func (c *Cluster) probe(ctx context.Context, address string) (name string) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	dial := new(net.Dialer).DialContext
	if c.TLS != nil {
		dial = (&tls.Dialer{Config: c.TLS}).DialContext
	}
	conn, err := dial(ctx, "tcp", address)
	if err != nil {
		return ""
	}
	defer conn.Close() //nolint:errcheck // no data is pending
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) })()
	line, _ := bufio.NewReader(io.LimitReader(conn, maxProbeBytes)).ReadString('\n') // a partial line is invalid JSON
	var info server.Info
	if json.Unmarshal([]byte(strings.TrimPrefix(line, "INFO ")), &info) != nil {
		return ""
	}
	return info.Name
}

// QuorumProblem describes why this node cannot use the cluster's stores. It returns "" if the node
// follows an elected leader and has its metadata, or if the server is not a cluster node.
func (s *Server) QuorumProblem() string {
	if s.nats.JetStreamIsCurrent() {
		return ""
	}
	return fmt.Sprintf("no quorum: this node is connected to %d other nodes and has not caught up with an elected leader; a majority of the nodes must be running and reachable", s.nats.NumRemotes())
}

// await calls step until it succeeds, fails with an error other than UNAVAILABLE or TIMEOUT, or ctx
// ends. It logs why it is waiting and passes the reason to o.OnWait.
func (s *Server) await(ctx context.Context, o Options, step func() error) error {
	for nextLog := time.Now().Add(waitLogDelay); ; {
		if s.log.duplicateName.Load() { // the two nodes started at the same time
			return duplicateNameError(s.name, "another node")
		}
		err := step()
		if code := protocol.CodeOf(err); err == nil || code != protocol.CodeUnavailable && code != protocol.CodeTimeout {
			return err
		}
		reason := protocol.AsError(err).Message
		if o.OnWait != nil {
			o.OnWait(reason)
		}
		if time.Now().After(nextLog) && ctx.Err() == nil {
			o.Logger.Warn("waiting for the cluster", "reason", reason, "peers", strings.Join(o.Cluster.Peers, ","))
			nextLog = time.Now().Add(waitLogInterval)
		}
		if !mesh.Sleep(ctx, quorumPollInterval) {
			return fmt.Errorf("waiting for the cluster: %s: %w", reason, ctx.Err())
		}
	}
}

// join waits for quorum and then, if clients must log in, admits the users.
func (s *Server) join(ctx context.Context, o Options) error {
	return s.await(ctx, o, func() error {
		if problem := s.QuorumProblem(); problem != "" {
			return protocol.Errorf(protocol.CodeUnavailable, "%s", problem)
		}
		if s.login == nil {
			return nil
		}
		return s.admitUsers(ctx, o)
	})
}
