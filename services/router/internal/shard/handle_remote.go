package shard

import (
	"context"

	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
)

// snapshotRemoteQueues returns snapshots of the shard's matching remote queues.
func (sh *shard) snapshotRemoteQueues(match func(queue string) bool) []brokerpool.Queue {
	all := sh.remote.Stores.RemoteQueues(match)
	for i := range all {
		rq := &all[i]
		q := sh.queues.Lookup(rq.QueueName)
		if run := sh.executions.RunOf(rq.QueueName); run.HasSummary || sh.executions.IsPurged(rq.QueueName) || sh.items.Counts(rq.QueueName).Skipped > 0 {
			rq.SkippingRun = run.Started
		}
		if q != nil && q.Policy.FIFO {
			rq.FIFO = &triage.FIFOQueue{Name: q.Name, IsSerial: q.Policy.Serial.Value, GroupField: q.Policy.GroupField}
		}
	}
	return all
}

// remoteQueueDepth is a remote queue with its depth.
type remoteQueueDepth struct {
	brokerpool.Queue
	driver.Depth
}

// maxDepthAttempts limits the attempts to obtain a stable depth.
const maxDepthAttempts = 5

// stableDepths returns the depths of the matching remote queues, and fails if a broker is
// unavailable. A message that the shard requeues during the query would be counted twice, and a
// message that it receives would be missed. The query is therefore repeated if the number of
// messages that the shard holds changes.
func (o *Handle) stableDepths(ctx context.Context, match func(queue string) bool) (all []remoteQueueDepth, err error) {
	list := func(sh *shard) []brokerpool.Queue { return sh.remote.Stores.RemoteQueues(match) }
	before, err := queryShard(ctx, o, list)
	for range maxDepthAttempts {
		all = all[:0]
		for i := 0; i < len(before) && err == nil; i++ {
			at := remoteQueueDepth{Queue: before[i]}
			if !at.Capabilities().TopicsOnly { // pub/sub brokers store no messages
				at.Depth, err = at.DepthWithTimeout(ctx)
			}
			all = append(all, at)
		}
		if err != nil {
			return nil, err
		}
		var after []brokerpool.Queue
		if after, err = queryShard(ctx, o, list); err != nil || sumLive(after) == sumLive(before) {
			break
		}
		before = after
	}
	return all, err
}

// sumLive returns the number of unsettled messages that the shard has received from the given
// queues.
func sumLive(remote []brokerpool.Queue) (n int64) {
	for i := range remote {
		n += remote[i].Live
	}
	return n
}

// outstanding returns the number of messages that the counters still expect in queues, if the
// brokers report all of them as empty. Otherwise it returns 0.
func outstanding(ctx context.Context, o *Handle, queues []remoteQueueDepth) (int64, error) {
	names := make(map[string]bool)
	for i := range queues {
		if q := &queues[i]; q.Live+q.Ready+q.Delayed+q.Dead > 0 {
			return 0, nil
		}
		names[queues[i].QueueName] = true
	}
	return queryShard(ctx, o, func(sh *shard) (n int64) {
		for name := range names {
			n += sh.remote.Accounts.Outstanding(name)
		}
		return n
	})
}

// countOrPurgeRemoteJobs adds a job queue's jobs on remote brokers to reply, and deletes the remote
// queue if q requests a purge.
func (o *Handle) countOrPurgeRemoteJobs(ctx context.Context, q *wire.ShardDefineRequest, reply *wire.ShardDefineReply) error {
	if !o.env.Brokers.HasBrokers() {
		return nil
	}
	name := scope.JobsQueue(q.Queue)
	remote, err := o.stableDepths(ctx, func(queue string) bool { return queue == name })
	if err != nil {
		return err
	}
	purge := q.Purge && !q.Check
	for i := range remote {
		if purge {
			reply.Discarded += remote[i].Live + remote[i].Ready + remote[i].Delayed
		} else {
			reply.Jobs += remote[i].Live + remote[i].Ready // the caller counts delayed jobs separately
		}
	}
	if !purge || len(remote) == 0 {
		n, err := outstanding(ctx, o, remote)
		reply.Jobs += n
		return err
	}
	return o.Exec(ctx, func() { o.shard.purgeRemoteQueue(name) })
}
