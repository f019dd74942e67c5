package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// scenario is a workload that runs on several systems.
type scenario struct {
	name    string
	title   string
	rows    []row    // in the order of the values that run returns
	systems []string // nil means defaultSystems
	once    bool     // run in the first round only unless --rounds is given, because it is slow
	nodes   int      // nodes of a cluster; 0 selects clusterNodes
	shards  int      // router shards; 0 selects the default of waybill up
	traced  string   // trace sampling ratio; empty disables tracing
	run     func(ctx context.Context, m *measurement) ([]float64, error)

	roundTrip time.Duration // added between the clients and a single server
	memoryMiB int           // the server's memory; 0 means that of the machine
	extraTime time.Duration // added to settings.Timeout
}

// row is one value that a scenario reports.
type row struct {
	title string
	unit  string
}

// Rows that scenarios share.
var (
	perSecond  = []row{{"", "/s"}}
	topicRates = []row{{"published", "/s"}, {"handled", "/s"}}
	latencies  = []row{{"p50", "ms"}, {"p99", "ms"}}
	lateness   = []row{{"p50", "ms"}, {"p99", "ms"}, {"max", "ms"}}
)

// settings holds the durations and sizes of the scenarios.
type settings struct {
	Rounds      int           `json:"rounds"`
	Warmup      time.Duration `json:"warmup_ns"`
	Compile     time.Duration `json:"compile_ns"`      // JIT warmup per system on a JVM broker
	Publish     time.Duration `json:"publish_ns"`      // publish duration of the throughput scenarios
	Pace        time.Duration `json:"pace_ns"`         // duration of the latency and flood scenarios
	Queues      int           `json:"queues"`          // number of queues in the queues-each scenario
	ManyQueues  int           `json:"many_queues"`     // number of queues in the queues-many scenario
	Redriven    int           `json:"redriven"`        // dead letter count of the redrive scenario
	Waiting     int           `json:"delayed"`         // delayed messages that do not become due in the lateness scenario
	Due         time.Duration `json:"due_ns"`          // period during which 1,000 messages per second become due
	FloodWindow int           `json:"flood_window"`    // unconfirmed publishes of 1 MiB in the flood scenario
	Backlog     int           `json:"backlog"`         // messages in the backlog scenario; backlog-10m has five times as many
	RestartMiB  int           `json:"restart_mib"`     // size of the backlog in the restart scenario
	Idle        time.Duration `json:"idle_ns"`         // duration of the idle scenario
	Executions  int           `json:"executions"`      // finished executions in the executions scenario
	Settle      time.Duration `json:"settle_ns"`       // pause before their heap is measured, in which deduplication ids expire
	Burst       int           `json:"burst"`           // small messages in each burst of the bursts scenario
	Period      time.Duration `json:"period_ns"`       // each of the ten periods of the sustained scenario
	StopBacklog int           `json:"stop_backlog"`    // queued messages in the node-stop scenario
	ShortestJob time.Duration `json:"shortest_job_ns"` // in the busy and fairness scenarios
	Timeout     time.Duration `json:"timeout_ns"`      // timeout of one measurement

	TenantBacklog int `json:"tenant_backlog"`  // jobs of the busy tenant in the fairness scenario
	JoinMembers   int `json:"join_members"`    // results in the join scenario; a multiple of 1,000
	FanOutItems   int `json:"fan_out_items"`   // items in the fan-out scenarios; a multiple of 1,000
	LargeRunItems int `json:"large_run_items"` // a multiple of 10,000
	AgedRuns      int `json:"aged_runs"`       // ended runs on the aged node of the short-runs-aged scenario

	NeighborBacklog int `json:"neighbor_backlog"` // messages of the large run in the isolation scenario

	Workers     int           `json:"workers"`         // in the idle-workers and reconnect scenarios
	FleetPeriod time.Duration `json:"fleet_period_ns"` // duration of the idle-workers scenario

	RepeatSlow bool `json:"repeat_slow"` // run the slow scenarios in every round
}

var (
	full = settings{
		Rounds: 5, Warmup: 500 * time.Millisecond, Compile: 15 * time.Second, Publish: 2 * time.Second, Pace: 4 * time.Second,
		Queues: 1_000, ManyQueues: 10_000, Redriven: 100_000, Waiting: 80_000, Due: 20 * time.Second, Timeout: 5 * time.Minute,
		FloodWindow: floodWindow, Backlog: 2_000_000, RestartMiB: 2048, Idle: 8 * time.Second,
		Executions: 100_000, Settle: protocol.DedupWindow + 15*time.Second,
		Burst: 100_000, Period: time.Minute, StopBacklog: 1_000_000, ShortestJob: 100 * time.Millisecond, TenantBacklog: 100_000,
		JoinMembers: 1_000_000, FanOutItems: 20_000, LargeRunItems: 5_000_000, NeighborBacklog: 500_000,
		Workers: 1_000, FleetPeriod: time.Minute, AgedRuns: 300_000,
	}
	quick = settings{
		Rounds: 1, Warmup: 200 * time.Millisecond, Compile: 2 * time.Second, Publish: 500 * time.Millisecond, Pace: time.Second,
		Queues: 200, ManyQueues: 2_000, Redriven: 10_000, Waiting: 5_000, Due: 2 * time.Second, Timeout: 3 * time.Minute,
		FloodWindow: floodWindow, Backlog: 100_000, RestartMiB: 128, Idle: 2 * time.Second,
		Executions: 10_000,
		Burst:      5_000, Period: 500 * time.Millisecond, StopBacklog: 20_000, ShortestJob: 10 * time.Millisecond, TenantBacklog: 10_000,
		JoinMembers: 50_000, FanOutItems: 3_000, LargeRunItems: 200_000, NeighborBacklog: 50_000,
		Workers: 200, FleetPeriod: 10 * time.Second, AgedRuns: 10_000,
	}
)

const (
	latencyRate  = 200  // messages per second
	dueRate      = 1000 // messages per second
	retryBackoff = 5 * time.Millisecond
	// spreadQueues is a number of queues that gives every router shard several of them.
	spreadQueues = 256
	// smallWindow is the number of unconfirmed publishes of an ordinary application.
	smallWindow  = 64
	largePayload = 64 << 10 // bytes
	mebibyte     = 1 << 20
)

// scenarios returns all scenarios in report order.
func scenarios(s settings) []scenario { return append(runScenarios(s), queueScenarios(s)...) }

// runScenarios returns the scenarios that measure pipelines and joins.
func runScenarios(s settings) []scenario {
	meshOnly := []string{meshAlways}
	return []scenario{
		{name: pipelineScenario, title: "three-stage pipeline, 100 executions", rows: perSecond, systems: []string{raw, rawAsync, meshAlways, asynqAlways}, run: pipeline(100)},
		{
			name: "pipeline-delay", title: "three-stage pipeline, 2 ms round trip", rows: perSecond,
			systems: []string{raw, rawAsync, meshAlways}, roundTrip: 2 * time.Millisecond, run: pipeline(100),
		},
		{
			name: "pipeline-busy", title: "busy share of 10 ms handlers, 20 ms round trip", rows: []row{{"", "%"}},
			systems: meshOnly, roundTrip: 20 * time.Millisecond, run: onMesh(busyPipeline),
		},
		{
			name: largeRunScenario, title: fmt.Sprintf("run of %s items in %d MiB:", thousands(s.LargeRunItems), largeRunMemory), rows: largeRunRows,
			systems: meshOnly, once: true, memoryMiB: largeRunMemory, extraTime: 3 * s.Timeout, run: onMesh(largeRun),
		},
		{name: "pipeline-1", title: "three-stage pipeline, one execution", rows: perSecond, systems: meshOnly, run: pipeline(1)},
		{name: firstResultScenario, title: "three-stage pipeline, first result of a new execution", rows: []row{{"", "ms"}, {"first after the start", "ms"}}, systems: meshOnly, run: onPipeline(firstResultRuns, firstResult)},
		{name: "pipeline-1k", title: "three-stage pipeline, 1,000 executions", rows: perSecond, systems: meshOnly, run: pipeline(1000)},
		{name: "pipeline-cluster", title: "three-stage pipeline, 100 executions, three nodes", rows: perSecond, systems: clusterSystems, run: pipeline(100)},
		scalingScenario(3, 0),
		scalingScenario(5, 0),
		scalingScenario(7, 0),
		scalingScenario(7, 14),
		{name: "fan-out", title: "fan-out into three stages, 100 executions", rows: perSecond, systems: meshOnly, run: onMesh(fanOut(false))},
		{name: "fan-out-joins", title: "fan-out into three stages, a join per ten items", rows: perSecond, systems: meshOnly, run: onMesh(fanOut(true))},
		{name: "join", title: fmt.Sprintf("join of %s results:", thousands(s.JoinMembers)), rows: joinRows, systems: meshOnly, once: true, run: onMesh(largeJoin)},
		{name: shortRunsScenario, title: "runs of five messages with a join", rows: shortRunRows, systems: meshOnly, run: shortRuns},
		{name: unusedStagesScenario, title: "such runs with five unused stages", rows: shortRunRows, systems: meshOnly, run: shortRunsWithUnusedStages},
		{
			name: agedRunsScenario, title: fmt.Sprintf("after %s such runs:", thousands(s.AgedRuns)), rows: agedRunRows,
			systems: meshOnly, once: true, extraTime: 2 * s.Timeout, run: agedRuns,
		},
	}
}

// queueScenarios returns the other scenarios.
func queueScenarios(s settings) []scenario {
	withVariants := slices.Concat(defaultSystems, []string{meshSecured}, clusterSystems)
	withFile, meshOnly := []string{raw, mesh2m, meshAlways, fileLog}, []string{meshAlways}
	return []scenario{
		{name: "bursts", title: "200/s between bursts:", rows: burstRows, systems: meshOnly, run: bursts},
		{
			name: sustainedScenario, title: fmt.Sprintf("64 blocking publishes for %v:", sustainedPeriods*s.Period), rows: sustainedRows,
			systems: meshOnly, once: true, extraTime: (sustainedPeriods + 1) * s.Period, run: onMesh(sustained),
		},
		{name: "node-stop", title: fmt.Sprintf("node stop, backlog of %s:", thousands(s.StopBacklog)), rows: nodeStopRows, systems: []string{meshCluster}, run: nodeStop},
		{name: "busy", title: "busy share of 12 workers", rows: []row{{"", "%"}}, systems: []string{meshCluster}, run: onMesh(busy)},
		{name: "fairness", title: fmt.Sprintf("one tenant's %s jobs:", thousands(s.TenantBacklog)), rows: fairnessRows, systems: meshOnly, run: onMesh(fairness)},
		{
			name: "queue-options", title: "a backlog of jobs, 2 ms round trip:", rows: optionRows(),
			systems: meshOnly, roundTrip: 2 * time.Millisecond, run: onMesh(queueOptions),
		},
		{name: "isolation", title: fmt.Sprintf("another run's backlog of %s:", thousands(s.NeighborBacklog)), rows: isolationRows, systems: meshOnly, run: onMesh(isolation)},
		{name: "jobs", title: "jobs of 128 B, one queue", rows: perSecond, systems: slices.Concat(withVariants, []string{fileLog}), run: jobs(1, 128, 1)},
		{name: "jobs-1k", title: "jobs of 1 KiB, one queue", rows: perSecond, systems: withVariants, run: jobs(1, 1024, 1)},
		{name: "publish-64", title: "jobs of 128 B, 64 blocking publishes", rows: perSecond, systems: withFile, run: blockingJobs},
		{name: "window-512", title: "jobs of 128 B, 512 in flight", rows: perSecond, systems: withFile, run: windowedJobs(128, 512)},
		{name: "jobs-64k", title: "jobs of 64 KiB, 64 in flight", rows: perSecond, systems: withFile, run: windowedJobs(largePayload, smallWindow)},
		{name: "queues-10", title: "jobs of 128 B, 10 queues", rows: perSecond, run: jobs(10, 128, 1)},
		{name: "queues-256", title: "jobs of 128 B, 256 queues", rows: perSecond, systems: append([]string{meshAlways}, clusterSystems...), run: jobs(spreadQueues, 128, 1)},
		{
			name: "queues-each", title: fmt.Sprintf("jobs of 128 B, %s queues", thousands(s.Queues)), rows: perSecond,
			systems: []string{raw, meshAlways, rawEach}, once: true, run: jobs(s.Queues, 128, 1),
		},
		{name: "queues-2k", title: "jobs of 128 B, 2,000 queues", rows: perSecond, systems: meshSystems, run: jobs(2_000, 128, 1)},
		{name: "queues-many", title: fmt.Sprintf("jobs of 128 B, %s queues", thousands(s.ManyQueues)), rows: perSecond, run: jobs(s.ManyQueues, 128, 1)},
		{name: "topic-1", title: "a topic of 128 B, one observer", rows: topicRates, once: true, run: topic(1, "")},
		{name: "topic-10", title: "a topic of 128 B, 10 observers", rows: topicRates, once: true, run: topic(10, "")},
		{name: "topic-filtered", title: "a topic of 128 B, one observer with a filter", rows: topicRates, systems: meshSystems, once: true, run: topic(1, benchFilter)},
		{name: "fail-once", title: "jobs of 128 B that fail once", rows: perSecond, run: jobs(1, 128, 2)},
		{name: "traced-off", title: "jobs of 128 B, no traces", rows: perSecond, systems: []string{mesh2m}, run: jobs(1, 128, 1)},
		{name: "traced-1", title: "jobs of 128 B, one in 100 traced", rows: perSecond, systems: []string{mesh2m}, traced: "0.01", run: jobs(1, 128, 1)},
		{name: "traced-10", title: "jobs of 128 B, one in 10 traced", rows: perSecond, systems: []string{mesh2m}, traced: "0.1", run: jobs(1, 128, 1)},
		{name: "traced-100", title: "jobs of 128 B, all traced", rows: perSecond, systems: []string{mesh2m}, traced: "1", run: jobs(1, 128, 1)},
		{
			name: "latency", title: "publish to handled at 200/s", rows: latencies,
			systems: append(slices.Clone(defaultSystems), inProcess), run: latency(1, latencyRate),
		},
		{name: "steady-1k", title: "256 queues at 1,000/s", rows: latencies, systems: steadySystems, once: true, run: latency(spreadQueues, 1_000)},
		{name: "steady-10k", title: "256 queues at 10,000/s", rows: latencies, systems: steadySystems, once: true, run: latency(spreadQueues, 10_000)},
		{
			name: "redrive", title: fmt.Sprintf("redrive of %s", thousands(s.Redriven)), rows: perSecond,
			systems: []string{raw, mesh2m, meshAlways}, run: redrive,
		},
		{
			name: "lateness", title: fmt.Sprintf("retry lateness, 1,000/s due of %s delayed", thousands(s.Waiting+int(s.Due.Seconds())*dueRate)),
			rows: lateness, systems: []string{raw, meshAlways}, once: true, run: retryLateness,
		},
		{name: "flood", title: "128 B beside a flood of 1 MiB", rows: floodRows, systems: meshOnly, shards: spreadExecutions, run: flood},
		{name: "backlog", title: fmt.Sprintf("backlog of %s", thousands(s.Backlog)), rows: backlogRows, systems: meshOnly, run: backlog(s.Backlog)},
		{name: "backlog-10m", title: fmt.Sprintf("backlog of %s", thousands(5*s.Backlog)), rows: backlogRows, systems: meshOnly, run: backlog(5 * s.Backlog)},
		{name: "restart", title: fmt.Sprintf("backlog of %s MiB", thousands(s.RestartMiB)), rows: restartRows, systems: meshOnly, run: restart},
		{name: "idle", title: "idle disk writes", rows: []row{{"", "kB/s"}}, systems: meshOnly, run: idle},
		{name: "idle-workers", title: thousands(s.Workers) + " idle workers:", rows: idleWorkerRows, systems: []string{meshCluster}, once: true, run: onFleet(idleWorkers)},
		{name: "reconnect", title: thousands(s.Workers) + " workers reconnect:", rows: reconnectRows, systems: []string{meshCluster}, once: true, run: onFleet(reconnectWorkers)},
		{name: "executions", title: thousands(s.Executions) + " executions:", rows: executionRows, systems: meshOnly, once: true, run: executions},
	}
}

// tracingRoundFactor multiplies the rounds of the tracing scenarios, whose differences are smaller than
// the variation between rounds.
const tracingRoundFactor = 3

// rounds returns how often the scenario runs.
func (s *scenario) rounds(o *settings) int {
	switch {
	case s.once && !o.RepeatSlow:
		return 1
	case strings.HasPrefix(s.name, "traced-"):
		return tracingRoundFactor * o.Rounds
	default:
		return o.Rounds
	}
}

// runsOn reports whether the scenario runs on sys.
func (s *scenario) runsOn(sys system) bool {
	if sys.peerProgram != "" {
		return s.name == peerScenario || slices.Contains(s.systems, sys.name)
	}
	if sys.name == meshOther {
		sys.name = sys.copyOf
	}
	if slices.Contains(brokerSystems, sys.name) {
		return slices.Contains(brokerScenarios, s.name) || sys.serve != nil && slices.Contains(meshBrokerScenarios, s.name)
	}
	if len(s.systems) == 0 {
		return slices.Contains(defaultSystems, sys.name)
	}
	return slices.Contains(s.systems, sys.name)
}

// defaultSystems is used by scenarios that do not list their systems.
var defaultSystems = []string{raw, mesh2m, rawAlways, meshAlways}

// clusterSystems lists the systems with three nodes.
var clusterSystems = []string{rawCluster, meshCluster}

// steadySystems lists the systems whose cost at a fixed rate is measured for capacity planning.
var steadySystems = []string{meshAlways, meshCluster}

// brokerSystems lists the systems that use a remote broker.
var brokerSystems = []string{rawRabbit, meshRabbit, rawArtemis, meshArtemis, rawPulsar, meshPulsar}

// brokerScenarios lists the scenarios that run on remote brokers.
var brokerScenarios = []string{pipelineScenario, "pipeline-1", firstResultScenario, "jobs", "jobs-1k", "queues-10", "latency"}

// meshBrokerScenarios lists the scenarios that run on remote brokers only through the mesh.
var meshBrokerScenarios = []string{shortRunsScenario, unusedStagesScenario}

// meshSystems lists the single-node mesh with and without an fsync per commit.
var meshSystems = []string{mesh2m, meshAlways}

// jobs measures messages per second from the first publish to the last settlement. Each message is
// handled calls times and fails on all but the last call.
func jobs(queues, size, calls int) func(ctx context.Context, m *measurement) ([]float64, error) {
	return func(ctx context.Context, m *measurement) ([]float64, error) {
		rate, err := throughput(ctx, m, newFlow(m.broker, queues, size), calls, calls)
		return []float64{rate}, err
	}
}

// windowedJobs is like jobs on one queue, with at most n unconfirmed publishes.
func windowedJobs(size, n int) func(ctx context.Context, m *measurement) ([]float64, error) {
	return func(ctx context.Context, m *measurement) ([]float64, error) {
		if err := setWindow(m.broker, n); err != nil {
			return nil, err
		}
		return jobs(1, size, 1)(ctx, m)
	}
}

// blockingJobs is like jobs on one queue, with smallWindow goroutines that each wait for the
// confirmation of a publish before the next. The baselines instead keep as many asynchronous
// publishes in flight.
func blockingJobs(ctx context.Context, m *measurement) ([]float64, error) {
	mesh, ok := m.broker.(*meshBroker)
	if !ok {
		return windowedJobs(128, smallWindow)(ctx, m)
	}
	f := newFlow(mesh, 1, 128)
	f.publishBlocking = mesh.publishBlocking
	rate, err := throughput(ctx, m, f, 1, 1)
	return []float64{rate}, err
}

// throughput returns the number of messages per second that are published and settled. The calls
// parameter is the expected number of handler calls per message. A message fails until it reaches
// the attempt number given by attempts.
func throughput(ctx context.Context, m *measurement, f *flow, calls, attempts int) (float64, error) {
	err := f.work(ctx, backoffOf(attempts), func(c call) outcome {
		if c.nth < attempts {
			return failed
		}
		return done
	})
	if err != nil {
		return 0, err
	}
	return warmRate(ctx, m, f, calls)
}

// warmRate returns the messages per second of a flow with workers, after a warm-up.
func warmRate(ctx context.Context, m *measurement, f *flow, calls int) (float64, error) {
	stage := func(d time.Duration) error {
		if err := f.publishFor(ctx, d); err != nil {
			return err
		}
		return f.finish(ctx, calls)
	}
	if err := stage(m.settings.Warmup); err != nil {
		return 0, err
	}
	warm := f.sent
	took, err := m.timed(ctx, func() (int, error) {
		err := stage(m.settings.Publish)
		return f.sent - warm, err
	})
	return float64(f.sent-warm) / took.Seconds(), err
}

// backoffOf returns the retry backoff for messages that are handled calls times. It returns nil if
// no call fails, which lets raw JetStream keep its limit on in-flight messages.
func backoffOf(calls int) func(int) time.Duration {
	if calls == 1 {
		return nil
	}
	return func(int) time.Duration { return retryBackoff }
}

// latency measures the time from publish to handler at a fixed rate of messages per second.
func latency(queues, rate int) func(ctx context.Context, m *measurement) ([]float64, error) {
	return func(ctx context.Context, m *measurement) ([]float64, error) {
		return pacedLatency(ctx, m, newFlow(m.broker, queues, 128), rate)
	}
}

func pacedLatency(ctx context.Context, m *measurement, f *flow, rate int) ([]float64, error) {
	var times samples
	err := f.work(ctx, nil, func(c call) outcome {
		times.add(c.age)
		return done
	})
	if err != nil {
		return nil, err
	}
	stage := func(d time.Duration) error {
		if err := f.publishPaced(ctx, 0, rate, d); err != nil {
			return err
		}
		return f.finish(ctx, 1)
	}
	if err := stage(m.settings.Warmup); err != nil {
		return nil, err
	}
	times.reset()
	warm := f.sent
	_, err = m.timed(ctx, func() (int, error) {
		err := stage(m.settings.Pace)
		return f.sent - warm, err
	})
	return []float64{times.at(0.50), times.at(0.99)}, err
}

// redrive measures dead letters per second, from the redrive request until the last message is
// settled.
func redrive(ctx context.Context, m *measurement) ([]float64, error) {
	f := newFlow(m.broker, 1, 128)
	err := f.work(ctx, nil, func(c call) outcome {
		if c.nth == 1 {
			return dead
		}
		return done
	})
	if err != nil {
		return nil, err
	}
	if err := f.publishMany(ctx, m.settings.Redriven); err != nil {
		return nil, err
	}
	if err := f.awaitHandled(ctx, 1); err != nil {
		return nil, err
	}
	if err := awaitRemaining(ctx, f.broker, 0, f.sent); err != nil {
		return nil, err
	}
	took, err := m.timed(ctx, func() (int, error) {
		if err := f.broker.redrive(ctx); err != nil {
			return f.sent, err
		}
		return f.sent, f.finish(ctx, 2)
	})
	return []float64{float64(f.sent) / took.Seconds()}, err
}

// retryLateness measures how long after its due time a failed message is redelivered, while many
// other messages are delayed for an hour. The due time is the handler's failure time plus the
// backoff.
func retryLateness(ctx context.Context, m *measurement) ([]float64, error) {
	const crowd, measured = 0, 1 // queue numbers
	f := newFlow(m.broker, 2, 128)
	backoff := func(queue int) time.Duration {
		if queue == crowd {
			return time.Hour
		}
		return m.settings.Due
	}
	var times samples
	due := make([]atomic.Int64, maxMessages) // age of each message when it is due
	err := f.work(ctx, backoff, func(c call) outcome {
		if c.nth == 1 {
			due[c.message].Store(int64(c.age + m.settings.Due))
			return failed
		}
		times.add(c.age - time.Duration(due[c.message].Load()))
		return done
	})
	if err != nil {
		return nil, err
	}
	for range m.settings.Waiting {
		if err := f.publish(ctx, crowd); err != nil {
			return nil, err
		}
	}
	if err := f.awaitHandled(ctx, 1); err != nil {
		return nil, err
	}
	_, err = m.timed(ctx, func() (int, error) { return f.sent - m.settings.Waiting, f.runDueRetries(ctx, m, measured) })
	if first := times.at(0); err == nil && first < 0 {
		err = fmt.Errorf("a message was handled %.3f ms before it was due", -first)
	}
	return []float64{times.at(0.50), times.at(0.99), times.at(1)}, err
}

// runDueRetries sends the measured messages of the lateness scenario and waits until all have been
// retried.
func (f *flow) runDueRetries(ctx context.Context, m *measurement, queue int) error {
	crowd := f.sent
	if err := f.publishPaced(ctx, queue, dueRate, m.settings.Due); err != nil {
		return err
	}
	want := int64(crowd + 2*(f.sent-crowd))
	if err := poll(ctx, pollInterval, func() (bool, error) { return f.handled.Load() >= want, nil }); err != nil {
		return err
	}
	if err := awaitRemaining(ctx, f.broker, crowd, 0); err != nil {
		return err
	}
	return f.check(crowd, 2)
}

// samples collects durations. It is safe for concurrent use.
type samples struct {
	mu  sync.Mutex
	all []time.Duration
}

func (s *samples) add(d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.all = append(s.all, d)
}

func (s *samples) reset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.all = s.all[:0]
}

// at returns quantile q in milliseconds, or 0 if there are no samples.
func (s *samples) at(q float64) float64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.all) == 0 {
		return 0
	}
	slices.Sort(s.all)
	i := min(int(q*float64(len(s.all))), len(s.all)-1)
	return float64(s.all[i]) / float64(time.Millisecond)
}
