package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/test/bench/delay"
)

// measurement is one run of one scenario on one system.
type measurement struct {
	settings settings
	system   system
	broker   broker
	server   *server   // nil if the system needs no server
	baseline *baseline // nil if the system uses no remote broker
	profiles string    // path prefix of the profiles; empty for none
	cost     cost
}

// cost is the resource usage of the timed part of a measurement.
type cost struct {
	Messages int   `json:"messages"`
	Client   usage `json:"client"` // this process, which is both producer and worker
	Server   usage `json:"server"` // all nodes of a cluster together
	// BrokerCPU is the CPU time of the remote broker, if there is one.
	BrokerCPU time.Duration `json:"broker_cpu_ns"`
	// Writes is the number of stream writes that a cluster committed, and LeaderShares the percentage
	// of them that each node led, in descending order. Both are empty for a single server.
	Writes       uint64    `json:"writes,omitempty"`
	LeaderShares []float64 `json:"leader_shares,omitempty"`
}

// measure starts the system's server and runs one scenario against it.
func measure(ctx context.Context, sc *scenario, sys system, o settings, data, profiles string) (values []float64, costs cost, err error) {
	o.Timeout += sc.extraTime
	ctx, cancel := context.WithTimeoutCause(ctx, o.Timeout, fmt.Errorf("timed out after %v", o.Timeout))
	defer cancel()
	if sys.peerProgram != "" {
		values, err = measurePeer(ctx, sc, sys, o, data)
		return values, costs, err
	}
	untrace, err := traceShare(ctx, sc.traced)
	if err != nil {
		return nil, costs, err
	}
	defer func() { err = errors.Join(err, untrace()) }()
	sys.nodes = sc.nodes
	if sc.shards > 0 {
		sys.serve = append(slices.Clone(sys.serve), fmt.Sprint("--shards=", sc.shards))
	}
	if sc.memoryMiB > 0 {
		sys.env = []string{fmt.Sprintf("GOMEMLIMIT=%dMiB", sc.memoryMiB*7/10)} // the limit that a node derives from its cgroup
	}
	m := &measurement{settings: o, system: sys, baseline: sys.baseline}
	url := cmp.Or(sys.at, data)
	if sys.serve != nil {
		if m.server, err = startServer(ctx, sys, data); err != nil {
			return nil, costs, err
		}
		defer m.server.stop()
		url = m.server.url
	}
	if sc.roundTrip > 0 {
		proxy, err := delay.Start(ctx, url, sc.roundTrip)
		if err != nil {
			return nil, costs, err
		}
		defer proxy.Stop()
		url = proxy.URL()
	}
	if sys.secured {
		m.broker, err = connectMeshAs(ctx, url, loginsIn(m.server.dir))
	} else {
		m.broker, err = sys.connect(ctx, url)
	}
	if err != nil {
		return nil, costs, err
	}
	if profiles != "" {
		m.profiles = filepath.Join(profiles, sc.name+"-"+sys.name)
	}
	values, err = sc.run(ctx, m)
	return values, m.cost, errors.Join(err, m.broker.close(ctx))
}

// timed runs f, which returns the number of messages that it processed, and records its duration
// and cost. It also writes profiles if they are enabled.
func (m *measurement) timed(ctx context.Context, f func() (messages int, err error)) (time.Duration, error) {
	endsBefore, err := m.server.streamEnds(ctx)
	if err != nil {
		return 0, err
	}
	stop, err := m.profile()
	if err != nil {
		return 0, err
	}
	serverBefore, err := m.server.usage()
	if err != nil {
		return 0, err
	}
	brokerBefore, err := m.baseline.cpuTime()
	if err != nil {
		return 0, err
	}
	before, start := processUsage(), time.Now()
	n, err := f()
	took, after := time.Since(start), processUsage()
	if err != nil {
		return 0, err
	}
	serverAfter, err := m.server.usage()
	brokerAfter, brokerErr := m.baseline.cpuTime()
	m.cost = cost{Messages: n, Client: after.since(before), Server: serverAfter.since(serverBefore), BrokerCPU: brokerAfter - brokerBefore}
	err = errors.Join(err, brokerErr, stop())
	endsAfter, endsErr := m.server.streamEnds(ctx)
	m.cost.LeaderShares, m.cost.Writes = leaderShares(endsBefore, endsAfter)
	return took, errors.Join(err, endsErr)
}

// profile starts profiling the client and the server.
func (m *measurement) profile() (stop func() error, err error) {
	if m.profiles == "" {
		return func() error { return nil }, nil
	}
	client, server := m.profiles+"-client", m.profiles+"-server"
	var p profiler
	if err := p.start(client); err != nil {
		return nil, err
	}
	if err := m.server.profile(commandStartProfile, server); err != nil {
		return nil, err
	}
	return func() error {
		return errors.Join(m.server.profile(commandStopProfile, server), p.stop(client))
	}, nil
}
