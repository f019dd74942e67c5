package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"

	"github.com/waybill-mq/waybill/test/harness/cpulimit"
)

const (
	// nodeCores is the CPU limit of each node. Seven nodes and their clients fit on two cores.
	nodeCores = 0.2
	// scalingTimeFactor multiplies the warm-up and the publish duration, because the nodes are slow.
	scalingTimeFactor = 5
)

// The rows of the scaling scenarios.
const (
	equalLoadRow        = "192 publishers"
	proportionalLoadRow = "64 publishers per node"
)

// scalingScenario returns the pipeline on a cluster whose nodes have an equal CPU limit. Zero shards select the default.
func scalingScenario(nodes, shards int) scenario {
	sc := scenario{
		name: fmt.Sprint("nodes-", nodes), title: fmt.Sprintf("pipeline, %d nodes of %v cores,", nodes, nodeCores),
		rows: []row{{equalLoadRow, "/s"}, {proportionalLoadRow, "/s"}}, systems: []string{meshCluster},
		nodes: nodes, shards: shards, run: onMesh(scaling),
	}
	if shards > 0 {
		sc.name += fmt.Sprint("-shards-", shards)
		sc.title += fmt.Sprintf(" %d shards,", shards)
	}
	return sc
}

// scalingIndicator compares one row of two scaling scenarios.
func scalingIndicator(workload, scenario, base, load string) indicator {
	return indicator{
		workload: workload, title: fmt.Sprintf("%s, %s: ratio to %s", scenario, load, base),
		of: cell{scenario, meshCluster, load}, per: cell{base, meshCluster, load},
	}
}

// scaling measures the items per second with the load of three nodes, and with a load in proportion to the nodes.
func scaling(ctx context.Context, m *measurement, mesh *meshBroker) (rates []float64, err error) {
	clients := spreadPipeline{cluster: mesh}
	defer func() { err = errors.Join(err, clients.close(ctx)) }()
	if err := clients.connect(ctx); err != nil {
		return nil, err
	}
	p := &pipelineBroker{broker: m.broker, client: &clients, executions: 100, unfinished: make(chan struct{}, pipelineItems)}
	f := newFlow(p, 1, pipelinePayload)
	f.publishBlocking = p.publishBlocking
	if err := f.work(ctx, nil, func(call) outcome { return done }); err != nil {
		return nil, err
	}
	for _, node := range m.server.processes {
		lift, err := cpulimit.Start(ctx, node.cmd.Process.Pid, nodeCores)
		if err != nil {
			return nil, err
		}
		defer lift() //nolint:gocritic // the limits last for the whole measurement
	}
	m.settings.Warmup *= scalingTimeFactor
	m.settings.Publish *= scalingTimeFactor
	for _, nodes := range []int{clusterNodes, len(m.server.processes)} {
		f.publishers = nodes * smallWindow
		rate, err := warmRate(ctx, m, f, pipelineStages)
		if err != nil {
			return nil, err
		}
		rates = append(rates, rate)
	}
	return rates, nil
}

// spreadPipeline has a producer, and a worker for each stage, on every node of a cluster.
type spreadPipeline struct {
	cluster   *meshBroker
	nodes     []meshPipeline
	submitted atomic.Uint64
}

func (p *spreadPipeline) connect(ctx context.Context) error {
	for url := range strings.SplitSeq(p.cluster.url, ",") {
		node := meshPipeline{&meshBroker{url: url}}
		p.nodes = append(p.nodes, node)
		if err := node.start(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (p *spreadPipeline) startStage(ctx context.Context, stage int, handle func(payload []byte) outcome) error {
	for _, node := range p.nodes {
		if err := node.startStage(ctx, stage, handle); err != nil {
			return err
		}
	}
	return nil
}

func (p *spreadPipeline) submit(ctx context.Context, execution string, payload []byte) error {
	return p.nodes[p.submitted.Add(1)%uint64(len(p.nodes))].submit(ctx, execution, payload)
}

func (p *spreadPipeline) remaining(ctx context.Context) (unsettled, dead int64, err error) {
	return p.cluster.remaining(ctx)
}

func (p *spreadPipeline) close(ctx context.Context) (err error) {
	for _, node := range p.nodes {
		err = errors.Join(err, node.close(ctx))
	}
	return err
}
