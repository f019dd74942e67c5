// Package progress builds a router shard's report on the messages of one execution.
package progress

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"maps"
	"slices"

	"github.com/waybill-mq/waybill/internal/shard/progress"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/placement/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/placement/reconcile"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Ledger is the part of ledger.Ledger that this package uses.
type Ledger interface {
	AllMetadata() iter.Seq2[string, []byte]
	Epoch() uint64
}

// Reporter reports on the executions of one shard. All fields are required.
type Reporter struct {
	Ledger     Ledger
	Stores     *stores.Set
	Queues     *queue.Table
	ListQueues func(wire.QueuesRequest) []wire.QueueInfo
	Expect     func(queue string) reconcile.Expectation
	// Exec runs f on the shard's goroutine and waits for it.
	Exec func(ctx context.Context, f func()) error
}

// queueState is a snapshot of one queue, to which readDepths adds the counts of its remote brokers.
type queueState struct {
	wire.QueueInfo

	brokers  []brokerpool.Queue
	expected reconcile.Expectation // unset if the shard itself holds messages of the queue
	depth    driver.Depth
}

// Report returns the shard's report. It must not be called on the shard's goroutine.
//
// It reads the counters before the brokers' depths. If the next report has the same Epoch and Changes, no
// message moved while the depths of this one were read.
func (rp *Reporter) Report(ctx context.Context, q progress.Request) (progress.Report, error) {
	if err := scope.CheckExecution(q.Execution); err != nil {
		return progress.Report{}, err
	}
	var (
		report progress.Report
		queues map[string]*queueState
	)
	if err := rp.Exec(ctx, func() { report, queues = rp.snapshot(q.Execution) }); err != nil {
		return progress.Report{}, err
	}
	remote := slices.DeleteFunc(slices.Collect(maps.Values(queues)), func(s *queueState) bool { return len(s.brokers) == 0 })
	if err := brokerpool.QueryEach(remote, func(s *queueState) error { return s.readDepths(ctx) }); err != nil {
		report.PartialReason = protocol.AsError(err).Message
	}
	for _, state := range queues {
		state.addTo(&report)
	}
	report.Trim()
	return report, nil
}

// snapshot returns the execution's queues, and a report without their message counts.
func (rp *Reporter) snapshot(execution string) (progress.Report, map[string]*queueState) {
	matches := func(name string) bool { return shardhost.InExecution(name, execution) }
	report, queues := progress.Report{Epoch: rp.Ledger.Epoch()}, map[string]*queueState{}
	listed := rp.ListQueues(wire.QueuesRequest{Execution: execution})
	for i := range listed {
		queues[listed[i].Queue] = &queueState{QueueInfo: listed[i]}
	}
	for _, rq := range slices.Backward(rp.Stores.RemoteQueues(matches)) {
		if queues[rq.QueueName] == nil {
			queues[rq.QueueName] = &queueState{QueueInfo: wire.QueueInfo{Queue: rq.QueueName}}
		}
		// A reconfigured broker has two connections for a while, of which the last is current.
		if state := queues[rq.QueueName]; !slices.ContainsFunc(state.brokers, func(other brokerpool.Queue) bool { return other.ID == rq.ID }) {
			state.brokers = append(state.brokers, rq)
		}
	}
	for name, state := range queues {
		report.Changes += shardhost.Changes(rp.Queues.Counters(name))
		if q := rp.Queues.Lookup(name); q != nil {
			state.InHandover += q.Staged()
		}
		if len(state.brokers) > 0 && state.Ready+state.InFlight+state.Delayed+state.InHandover == 0 {
			state.expected = rp.Expect(name)
		}
	}
	for _, b := range rp.Stores.Placement.Pending {
		for key := range rp.Ledger.AllMetadata() {
			if name, ok := broker.ParseQueueMetadataKey(key); ok && matches(name) && key == broker.QueueMetadataKey(b.ID, name) {
				report.PartialReason = "broker " + b.Name + " is not connected (check `waybill broker ls`)"
			}
		}
	}
	return report, queues
}

func (s *queueState) readDepths(ctx context.Context) error {
	for i := range s.brokers {
		d, err := s.brokers[i].DepthWithTimeout(ctx)
		if err != nil {
			s.expected = reconcile.Expectation{} // there is no depth to compare it with
			return err
		}
		s.depth = driver.Depth{Ready: s.depth.Ready + d.Ready, Delayed: s.depth.Delayed + d.Delayed, Dead: s.depth.Dead + d.Dead}
	}
	return nil
}

func (s *queueState) addTo(r *progress.Report) {
	// A broker omits a message from its depth while sending it to the shard or moving it between its own queues.
	unseen := max(0, s.expected.Messages-s.depth.Ready-s.depth.Delayed-s.depth.Dead)
	ready := s.Ready + s.depth.Ready
	r.Ready += ready
	r.InFlight += s.InFlight
	r.Delayed += s.Delayed + s.depth.Delayed // the shard itself delays messages that have a unique key
	r.InHandover += s.InHandover + unseen
	r.AddDead(s.Queue, s.depth.Dead)
	if s.expected.Unreliable != "" {
		r.PartialReason = cmp.Or(r.PartialReason, "queue "+s.Queue+" cannot be counted yet, because "+s.expected.Unreliable)
	}
	var warning string
	switch {
	case unseen > 0 && s.expected.Missing > 0:
		warning = "is missing messages on its broker: run `waybill mesh reconcile`"
	case ready == 0:
	case s.Paused:
		warning = "is paused: resume it with `waybill queue resume`"
	case s.Consumers == 0:
		warning = "has no consumer: start a worker for its route"
	case s.BlockedGroups > 0:
		warning = "has a FIFO group that is blocked by a dead letter: redrive or discard the dead letter"
	case s.Stall != nil:
		warning = fmt.Sprintf("is stalled (%s): check `waybill queue ls`", s.Stall.Cause)
	}
	if warning != "" {
		r.Warnings = append(r.Warnings, "queue "+s.Queue+" "+warning)
	}
}
