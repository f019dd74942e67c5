package main

import "fmt"

// target is a performance goal for a mesh that fsyncs every publish before confirming it. A missed
// target is reported but does not fail the run.
type target struct {
	name    string
	value   func(r *report) (float64, bool)
	atLeast float64 // minimum value; if 0, the value must instead be less than the field below
	below   float64
	unit    string
}

var targets = []target{
	{name: "one queue: ratio to raw JetStream with default sync", value: ratioToJobs("jobs", raw), atLeast: 1.5},
	{name: "many queues: ratio to one raw JetStream queue with default sync", value: ratioToJobs("queues-many", raw), atLeast: 1.5},
	{name: "one queue: ratio to raw JetStream with SyncAlways", value: ratioToJobs("jobs", rawAlways), atLeast: 25},
	{name: "failing once: ratio to no failures", value: ratioToJobs("fail-once", meshAlways), atLeast: 0.4},
	{name: "10% traced: ratio to untraced", value: tracingRatio("traced-10"), atLeast: 0.7},
	{name: "TLS and authentication, 128 B: ratio to plaintext", value: ratioBetween("jobs", meshSecured, meshAlways), atLeast: 0.85},
	{name: "TLS and authentication, 1 KiB: ratio to plaintext", value: ratioBetween("jobs-1k", meshSecured, meshAlways), atLeast: 0.85},
	{name: "3 replicas, one queue: ratio to raw JetStream with default sync", value: ratioBetween("jobs", meshCluster, rawCluster), atLeast: 1.5},
	{name: "3 replicas, 256 queues: ratio to raw JetStream with default sync", value: ratioBetween("queues-256", meshCluster, rawCluster), atLeast: 1.5},
	{name: "3 replicas, 256 queues: largest share of leader writes", value: largestLeaderShare, below: 45, unit: "%"},
	{name: "redrive", value: meshMedian("redrive", ""), atLeast: 30_000, unit: "/s"},
	{name: "latency p50", value: meshMedian("latency", "p50"), below: 0.8, unit: " ms"},
	{name: "latency p99", value: meshMedian("latency", "p99"), below: 2, unit: " ms"},
	{name: "one queue on RabbitMQ: ratio to a raw client", value: ratioBetween("jobs", meshRabbit, rawRabbit), atLeast: 0.9},
	{name: "10 queues on RabbitMQ: ratio to a raw client", value: ratioBetween("queues-10", meshRabbit, rawRabbit), atLeast: 0.9},
	{name: "one queue on Artemis: ratio to a raw client", value: ratioBetween("jobs", meshArtemis, rawArtemis), atLeast: 0.9},
	{name: "10 queues on Artemis: ratio to a raw client", value: ratioBetween("queues-10", meshArtemis, rawArtemis), atLeast: 0.9},
	{name: "one queue on Pulsar: ratio to a raw client", value: ratioBetween("jobs", meshPulsar, rawPulsar), atLeast: 0.9},
	{name: "10 queues on Pulsar: ratio to a raw client", value: ratioBetween("queues-10", meshPulsar, rawPulsar), atLeast: 0.9},
	{name: "lateness p99", value: meshMedian("lateness", "p99"), below: 5, unit: " ms"},
}

// ratioToJobs divides the mesh's result in the given scenario by the given system's result in the
// single-queue "jobs" scenario.
func ratioToJobs(scenario, system string) func(r *report) (float64, bool) {
	return func(r *report) (float64, bool) {
		return quotient(r.find(scenario, "", meshAlways), r.find("jobs", "", system))
	}
}

// ratioBetween divides one system's result in a scenario by another system's.
func ratioBetween(scenario, over, under string) func(r *report) (float64, bool) {
	return func(r *report) (float64, bool) {
		return quotient(r.find(scenario, "", over), r.find(scenario, "", under))
	}
}

// tracingRatio divides the mesh's result with tracing by its result without. Both runs fsync only
// every two minutes, so that disk waits do not hide the CPU cost of tracing.
func tracingRatio(scenario string) func(r *report) (float64, bool) {
	return func(r *report) (float64, bool) {
		return quotient(r.find(scenario, "", mesh2m), r.find("traced-off", "", mesh2m))
	}
}

// largestLeaderShare returns the largest percentage of a cluster's writes that one node led in any
// round of the scenario that uses all shards.
func largestLeaderShare(r *report) (float64, bool) {
	shares := r.find("queues-256", "", meshCluster).leastBalanced()
	if len(shares) == 0 {
		return 0, false
	}
	return shares[0], true
}

// meshMedian returns the mesh's median result for one row of a scenario.
func meshMedian(scenario, row string) func(r *report) (float64, bool) {
	return func(r *report) (float64, bool) {
		res := r.find(scenario, row, meshAlways)
		if res == nil {
			return 0, false
		}
		return median(res.Values), true
	}
}

func (a target) String() string {
	if a.atLeast > 0 {
		return fmt.Sprintf("at least %s%s", figure(a.atLeast), a.unit)
	}
	return fmt.Sprintf("below %s%s", figure(a.below), a.unit)
}

func (a target) reached(v float64) bool {
	if a.atLeast > 0 {
		return v >= a.atLeast
	}
	return v < a.below
}

// targetTable lists the measured targets and whether each was reached.
func (r *report) targetTable() table {
	t := table{{"target (fsync)", "", "measured", ""}}
	for _, a := range targets {
		v, ok := a.value(r)
		if !ok {
			continue
		}
		status := "missed"
		if a.reached(v) {
			status = "reached"
		}
		t = append(t, []string{a.name, a.String(), figure(v), status})
	}
	return t
}
