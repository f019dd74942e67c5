package main

import "slices"

// indicator is a figure that summarizes a workload: one result, or the ratio of two.
type indicator struct {
	workload string // name for --workloads; empty if the indicator has none
	title    string
	of       cell
	per      cell                      // divides the cell in the field of, round by round; zero for an absolute indicator
	values   func(r *report) []float64 // replaces both cells
	unit     string
}

// cell identifies a result.
type cell struct{ scenario, system, row string }

// on returns the cell of a scenario that has one row.
func on(scenario, system string) cell { return cell{scenario, system, ""} }

// brokerPipeline returns the indicator that compares a pipeline through the mesh with one on the broker's own client.
func brokerPipeline(title, scenario, mesh, direct string) indicator {
	return indicator{workload: "pipeline-broker", title: title + ": ratio to a raw client", of: on(scenario, mesh), per: on(scenario, direct)}
}

// brokerFirstResult returns the indicator for a new execution's first result.
func brokerFirstResult(title, system string) indicator {
	return indicator{workload: firstResultScenario, title: title + ": first result of a new execution, ms", of: on(firstResultScenario, system)}
}

// withoutFsync is the title of a line that repeats the indicator above it with a mesh that does not wait for
// the disk. No change to the scheduling of fsyncs can gain more.
const withoutFsync = "bound: the same without fsync"

// The tracing indicators fsync only every two minutes, so that disk waits do not hide the CPU cost of
// tracing. The other indicators apply to a mesh that fsyncs every publish before confirming it.
var indicators = []indicator{
	{workload: pipelineScenario, title: "pipeline: ratio to raw JetStream", of: on(pipelineScenario, meshAlways), per: on(pipelineScenario, raw)},
	{workload: pipelineScenario, title: "pipeline: ratio to raw JetStream with asynchronous publishes", of: on(pipelineScenario, meshAlways), per: on(pipelineScenario, rawAsync)},
	{workload: "pipeline-delay", title: "pipeline, 2 ms round trip: ratio to raw JetStream", of: on("pipeline-delay", meshAlways), per: on("pipeline-delay", raw)},
	{workload: "pipeline-delay", title: "pipeline, 2 ms round trip: ratio to raw JetStream with asynchronous publishes", of: on("pipeline-delay", meshAlways), per: on("pipeline-delay", rawAsync)},
	{workload: "pipeline-busy", title: "busy share of 10 ms handlers, 20 ms round trip", of: on("pipeline-busy", meshAlways), unit: "%"},
	{workload: largeRunScenario, title: "one large run: busy share of its last stage", of: cell{largeRunScenario, meshAlways, lastStageRow}, unit: "%"},
	{workload: largeRunScenario, title: "one large run: longest small run meanwhile", of: cell{largeRunScenario, meshAlways, smallRunRow}, unit: " s"},
	{workload: largeRunScenario, title: "one large run: peak RSS", of: cell{largeRunScenario, meshAlways, peakRow}, unit: " MiB"},
	{workload: "pipeline-asynq", title: "pipeline: ratio to Asynq with fsync", of: on(pipelineScenario, meshAlways), per: on(pipelineScenario, asynqAlways)},
	{workload: "pipeline-cluster", title: "pipeline, 3 replicas: ratio to raw JetStream", of: on("pipeline-cluster", meshCluster), per: on("pipeline-cluster", rawCluster)},
	scalingIndicator("scaling-5", "nodes-5", "nodes-3", equalLoadRow),
	scalingIndicator("scaling-5", "nodes-5", "nodes-3", proportionalLoadRow),
	scalingIndicator("scaling-7", "nodes-7", "nodes-3", equalLoadRow),
	scalingIndicator("scaling-7", "nodes-7", "nodes-3", proportionalLoadRow),
	scalingIndicator("scaling-shards", "nodes-7-shards-14", "nodes-7", equalLoadRow),
	scalingIndicator("scaling-shards", "nodes-7-shards-14", "nodes-7", proportionalLoadRow),
	{workload: "pipeline-1k", title: "pipeline, 1,000 executions: ratio to one", of: on("pipeline-1k", meshAlways), per: on("pipeline-1", meshAlways)},
	{workload: "pipeline-joins", title: "pipeline with a join per ten items: ratio to none", of: on("fan-out-joins", meshAlways), per: on("fan-out", meshAlways)},
	{workload: "join", title: "one large join: server heap per member", of: cell{"join", meshAlways, memberHeapRow}, unit: " B"},
	{workload: "join", title: "one large join: growth of the reader's heap", of: cell{"join", meshAlways, readerHeapRow}, unit: " MiB"},
	{workload: shortRunsScenario, title: "short runs", of: on(shortRunsScenario, meshAlways), unit: "/s"},
	{workload: shortRunsScenario, title: "short runs on RabbitMQ", of: on(shortRunsScenario, meshRabbit), unit: "/s"},
	{workload: shortRunsScenario, title: "short runs on RabbitMQ, five unused stages: ratio to none", of: on(unusedStagesScenario, meshRabbit), per: on(shortRunsScenario, meshRabbit)},
	{workload: shortRunsScenario, title: "short runs on Artemis", of: on(shortRunsScenario, meshArtemis), unit: "/s"},
	{workload: shortRunsScenario, title: "short runs on Pulsar", of: on(shortRunsScenario, meshPulsar), unit: "/s"},
	{workload: agedRunsScenario, title: "short runs on a node that retains many: ratio to a fresh node", of: cell{agedRunsScenario, meshAlways, agedRatioRow}},
	{workload: sustainedScenario, title: "64 goroutines calling Publish: ratio of the tenth period to the first", of: cell{sustainedScenario, meshAlways, lastPeriodRow}, per: cell{sustainedScenario, meshAlways, firstPeriodRow}},
	{workload: sustainedScenario, title: "64 goroutines calling Publish: then the ratio to a fresh mesh, side by side", of: cell{sustainedScenario, meshAlways, besideFreshRow}, per: cell{sustainedScenario, meshAlways, freshMeshRow}},
	{workload: sustainedScenario, title: "64 goroutines calling Publish: peak RSS", of: cell{sustainedScenario, meshAlways, peakRow}, unit: " MiB"},
	{workload: "bursts", title: "latency p99 after the worst burst: ratio to a fresh mesh", of: cell{"bursts", meshAlways, worstBurstRow}, per: cell{"bursts", meshAlways, freshRow}},
	{workload: "node-stop", title: "stall on a planned node stop with a backlog", of: cell{"node-stop", meshCluster, stallRow}, unit: " s"},
	{workload: "busy", title: "busy share of 12 workers on three routers", of: on("busy", meshCluster), unit: "%"},
	{workload: "fairness", title: "wait behind another tenant's backlog, in job durations", of: cell{"fairness", meshAlways, tenantWaitRow}},
	{workload: "fairness", title: "throughput meanwhile, of the workers' capacity", of: cell{"fairness", meshAlways, tenantRateRow}, unit: "%"},
	{workload: "fairness", title: "draining a backlog with groups: ratio to none", of: cell{"fairness", meshAlways, groupedRow}, per: cell{"fairness", meshAlways, ungroupedRow}},
	{workload: "publish-64", title: "64 goroutines calling Publish: ratio to raw JetStream with 64 in flight", of: on("publish-64", meshAlways), per: on("publish-64", raw)},
	{workload: "publish-64", title: withoutFsync, of: on("publish-64", mesh2m), per: on("publish-64", raw)},
	{workload: "publish-64", title: "64 goroutines calling Publish: ratio to the file", of: on("publish-64", meshAlways), per: on("publish-64", fileLog)},
	{workload: "window-512", title: "512 in flight: ratio to raw JetStream", of: on("window-512", meshAlways), per: on("window-512", raw)},
	{workload: "window-512", title: withoutFsync, of: on("window-512", mesh2m), per: on("window-512", raw)},
	{workload: "window-4096", title: "4,096 in flight: ratio to raw JetStream", of: on("jobs", meshAlways), per: on("jobs", raw)},
	{workload: "window-4096", title: withoutFsync, of: on("jobs", mesh2m), per: on("jobs", raw)},
	{workload: "jobs-64k", title: "64 KiB, 64 in flight: ratio to the file", of: on("jobs-64k", meshAlways), per: on("jobs-64k", fileLog)},
	{workload: "jobs-64k", title: withoutFsync, of: on("jobs-64k", mesh2m), per: on("jobs-64k", fileLog)},
	{workload: "queues-2k", title: "2,000 queues: ratio to one queue", of: on("queues-2k", meshAlways), per: on("jobs", meshAlways)},
	{workload: "queues-2k", title: withoutFsync, of: on("queues-2k", mesh2m), per: on("jobs", meshAlways)},
	{workload: "queues-many", title: "many queues: ratio to one queue", of: on("queues-many", meshAlways), per: on("jobs", meshAlways)},
	{workload: "queues-many", title: withoutFsync, of: on("queues-many", mesh2m), per: on("jobs", meshAlways)},
	{workload: "fail-once", title: "failing once: ratio to no failures", of: on("fail-once", meshAlways), per: on("jobs", meshAlways)},
	{workload: "fail-once", title: withoutFsync, of: on("fail-once", mesh2m), per: on("jobs", meshAlways)},
	{workload: "traced-10", title: "10% traced: ratio to untraced", of: on("traced-10", mesh2m), per: on("traced-off", mesh2m)},
	{workload: "traced-1", title: "1% traced: ratio to untraced", of: on("traced-1", mesh2m), per: on("traced-off", mesh2m)},
	{workload: "flood", title: "latency p50 on a flooded shard: ratio to another shard", of: cell{"flood", meshAlways, sameShardRow}, per: cell{"flood", meshAlways, otherShardRow}},
	{workload: "backlog", title: "memory per queued message", of: cell{"backlog", meshAlways, residentRow}, unit: " B"},
	{workload: "backlog-10m", title: "memory for the large backlog", of: cell{"backlog-10m", meshAlways, peakRow}, unit: " MiB"},
	{workload: "restart", title: "restart: ratio to reading the files once", of: cell{"restart", meshAlways, restartRow}, per: cell{"restart", meshAlways, readRow}},
	{workload: "idle", title: "idle disk writes", of: on("idle", meshAlways), unit: " kB/s"},
	{workload: "executions", title: "status request: ratio to a mesh with 10 executions", of: executionCell(statusManyRow), per: executionCell(statusFewRow)},
	{workload: "executions", title: "one-message execution: time in ordinary messages", of: executionCell(executionTimeRow), per: executionCell(messageTimeRow)},
	{workload: "executions", title: "one-message execution: server CPU in ordinary messages", of: executionCell(executionCPURow), per: executionCell(messageCPURow)},
	{workload: "executions", title: "heap per finished execution", of: executionCell(executionHeapRow), unit: " B"},
	{workload: "executions", title: "idle CPU: ratio to a mesh with 10 executions", of: executionCell(idleManyRow), per: executionCell(idleFewRow)},
	brokerPipeline("pipeline on RabbitMQ, 100 executions", pipelineScenario, meshRabbit, rawRabbit),
	brokerPipeline("pipeline on RabbitMQ, one execution", "pipeline-1", meshRabbit, rawRabbit),
	brokerFirstResult("pipeline on RabbitMQ", meshRabbit),
	brokerFirstResult("raw client on RabbitMQ", rawRabbit),
	brokerPipeline("pipeline on Artemis, 100 executions", pipelineScenario, meshArtemis, rawArtemis),
	brokerPipeline("pipeline on Artemis, one execution", "pipeline-1", meshArtemis, rawArtemis),
	brokerFirstResult("pipeline on Artemis", meshArtemis),
	brokerFirstResult("raw client on Artemis", rawArtemis),
	brokerPipeline("pipeline on Pulsar, 100 executions", pipelineScenario, meshPulsar, rawPulsar),
	brokerPipeline("pipeline on Pulsar, one execution", "pipeline-1", meshPulsar, rawPulsar),
	brokerFirstResult("pipeline on Pulsar", meshPulsar),
	brokerFirstResult("raw client on Pulsar", rawPulsar),
	{workload: "broker", title: "one queue on RabbitMQ: ratio to a raw client", of: on("jobs", meshRabbit), per: on("jobs", rawRabbit)},
	{workload: "broker", title: "one queue on Artemis: ratio to a raw client", of: on("jobs", meshArtemis), per: on("jobs", rawArtemis)},
	{workload: "broker", title: "one queue on Pulsar: ratio to a raw client", of: on("jobs", meshPulsar), per: on("jobs", rawPulsar)},
	{title: "10 queues on RabbitMQ: ratio to a raw client", of: on("queues-10", meshRabbit), per: on("queues-10", rawRabbit)},
	{title: "10 queues on Artemis: ratio to a raw client", of: on("queues-10", meshArtemis), per: on("queues-10", rawArtemis)},
	{title: "10 queues on Pulsar: ratio to a raw client", of: on("queues-10", meshPulsar), per: on("queues-10", rawPulsar)},
	{title: "many queues: ratio to one raw JetStream queue with default sync", of: on("queues-many", meshAlways), per: on("jobs", raw)},
	{title: "one queue: ratio to raw JetStream with SyncAlways", of: on("jobs", meshAlways), per: on("jobs", rawAlways)},
	{title: "TLS and authentication, 128 B: ratio to plaintext", of: on("jobs", meshSecured), per: on("jobs", meshAlways)},
	{title: "TLS and authentication, 1 KiB: ratio to plaintext", of: on("jobs-1k", meshSecured), per: on("jobs-1k", meshAlways)},
	{title: "3 replicas, one queue: ratio to raw JetStream with default sync", of: on("jobs", meshCluster), per: on("jobs", rawCluster)},
	{title: "3 replicas, 256 queues: ratio to raw JetStream with default sync", of: on("queues-256", meshCluster), per: on("queues-256", rawCluster)},
	{title: "3 replicas, 256 queues: largest share of leader writes", values: largestLeaderShare, unit: "%"},
	{title: "redrive", of: on("redrive", meshAlways), unit: "/s"},
	{title: "latency p50", of: cell{"latency", meshAlways, "p50"}, unit: " ms"},
	{title: "latency p99", of: cell{"latency", meshAlways, "p99"}, unit: " ms"},
	{title: "lateness p99", of: cell{"lateness", meshAlways, "p99"}, unit: " ms"},
}

// allWorkloads is the value of --workloads that selects every workload.
const allWorkloads = "all"

// workloadNames returns the names that --workloads accepts, other than allWorkloads.
func workloadNames() (all []string) {
	for _, a := range indicators {
		if a.workload != "" && !slices.Contains(all, a.workload) {
			all = append(all, a.workload)
		}
	}
	return all
}

// restrictToWorkloads returns the scenarios that the indicators of the named workloads need, each with
// only the systems that they need.
func restrictToWorkloads(all []scenario, workloads []string) (needed []scenario, err error) {
	if slices.Equal(workloads, []string{allWorkloads}) {
		workloads = nil
	}
	if workloads, err = choose(workloadNames(), workloads, func(name string) string { return name }); err != nil {
		return nil, err
	}
	for _, sc := range all {
		sc.systems = nil
		for _, a := range indicators {
			for _, c := range []cell{a.of, a.per} {
				if c.scenario == sc.name && slices.Contains(workloads, a.workload) {
					sc.systems = append(sc.systems, c.system)
				}
			}
		}
		if sc.systems != nil {
			needed = append(needed, sc)
		}
	}
	return needed, nil
}

// largestLeaderShare returns the largest percentage of a cluster's writes that one node led in any
// round of the scenario that uses all shards.
func largestLeaderShare(r *report) []float64 {
	shares := r.find("queues-256", "", meshCluster).leastBalanced()
	return shares[:min(1, len(shares))]
}

// measured returns the indicator's value in each round, or nothing if it was not measured.
func (a indicator) measured(r *report) []float64 {
	if a.values != nil {
		return a.values(r)
	}
	res := r.find(a.of.scenario, a.of.row, a.of.system)
	switch {
	case res == nil:
		return nil
	case a.per == cell{}:
		return res.Values
	default:
		return quotients(res, r.find(a.per.scenario, a.per.row, a.per.system))
	}
}

// indicatorTable lists the indicators that were measured.
func (r *report) indicatorTable() table {
	t := table{{"workload", "", "measured"}}
	for _, a := range indicators {
		if values := a.measured(r); len(values) > 0 {
			t = append(t, []string{a.workload, a.title, summarize(values) + a.unit})
		}
	}
	return t
}
