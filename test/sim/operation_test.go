//go:build sim

package sim

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/sim/model"
)

// operation is an action of the application or its operator that faults are aimed at.
type operation struct {
	name string
	// subjects identifies the operation's traffic on the network.
	subjects []string
	// start makes the operation's random choices and starts it in the background.
	start func(*workload)
}

const (
	commitTraffic    = shardmap.SubjectPrefix
	executionTraffic = `"execution":"run-`
	reopenTraffic    = `"state":"open"`
)

var operations = []operation{
	{"publish", []string{clientwire.Prefix + "pub.", clientwire.SubjectShard, commitTraffic}, (*workload).startBurst},
	{"deliver", []string{clientwire.SubjectDeliver, clientwire.SubjectOutcome}, (*workload).startBurst},
	{"retry", []string{wire.OpDecide.Subject, wire.SubjectHandover}, (*workload).startBurst},
	{"redeploy", []string{clientwire.SubjectRegister, clientwire.SubjectDeregister, wire.SubjectWorkerChanged}, (*workload).startRedeploy},
	{"redrive", []string{wire.OpDLQRedrive.Subject, wire.SubjectHandover, commitTraffic}, (*workload).startRedrive},
	{"discard", []string{wire.OpDLQDiscard.Subject, wire.SubjectDLQShard, commitTraffic}, (*workload).startDiscard},
	{"release", []string{wire.OpDelayedRelease.Subject, wire.SubjectRetryShard, wire.SubjectHandover}, (*workload).startRelease},
	{"purge", []string{wire.OpQueuePurge.Subject, wire.SubjectRouterShard, commitTraffic}, (*workload).startPurge},
	{"cancel", []string{wire.OpCancel.Subject, wire.SubjectRouterShard}, (*workload).startCancel},
	{"pause", []string{wire.OpQueuePause.Subject, wire.SubjectRouterShard, commitTraffic}, (*workload).startPause},
	{"migrate", []string{wire.OpConfigEdit.Subject, wire.OpPrepare.Subject, wire.SubjectConfigChanged}, (*workload).startMigration},
	{"wait", []string{clientwire.SubjectExecutionStatus, wire.SubjectHandover}, (*workload).startWait},
	{"close", []string{executionTraffic}, (*workload).startClose},
	{"reopen", []string{wire.OpExecutionReopen.Subject, reopenTraffic}, (*workload).startReopen},
}

func (l *workload) startBurst() {
	for range 8 {
		l.publishRandom(l.random, pick(l.random, destinations...))
	}
}

func (l *workload) startRedeploy() {
	pick(l.random, l.activeWorkers()...).stop()
	l.deploy()
}

func (l *workload) randomQueue() string {
	return pick(l.random, pick(l.random, destinations...).queues...)
}

func selectQueue(queue string) admin.Selection {
	return admin.Selection{Sources: []admin.Source{{Queue: queue}}}
}

func (l *workload) startRedrive() {
	queue := l.randomQueue()
	l.pending.Go(func() { request(l, model.Redrive, queue, admin.Redrive, selectQueue(queue)) })
}

func (l *workload) startDiscard() {
	queue := scratchQueue.queues[0]
	l.pending.Go(func() { request(l, model.Discard, queue, admin.Discard, selectQueue(queue)) })
}

func (l *workload) startRelease() {
	queue := l.randomQueue()
	l.pending.Go(func() { request(l, model.Release, queue, admin.ReleaseDelayed, selectQueue(queue)) })
}

func (l *workload) startPurge() {
	q := wire.QueuePurgeRequest{Queue: scratchQueue.queues[0], Delayed: pick(l.random, true, false)}
	l.pending.Go(func() { request(l, model.Purge, q.Queue, admin.PurgeQueues, q) })
}

// startCancel cancels a message that is running or waiting for its retry.
func (l *workload) startCancel() {
	s, after := script{Duration: 300 * time.Millisecond, Failures: 1}, upTo(l.random, time.Second)
	l.pending.Go(func() {
		if id := l.publish(standardQueue, s); id != "" && sleep(l.Context(), after) {
			request(l, model.Cancel, id, mesh.Sender(wire.OpCancel), wire.CancelRequest{MessageID: id})
		}
	})
}

func (l *workload) startPause() {
	queue, length := l.randomQueue(), upTo(l.random, 15*time.Second)
	l.pending.Go(func() {
		request(l, model.Pause, queue, admin.PauseQueues, wire.QueuePauseRequest{Queue: queue})
		time.Sleep(length)
		l.resume(queue)
	})
}

func (l *workload) resume(queue string) error {
	return request(l, model.Resume, queue, admin.ResumeQueues, wire.QueuePauseRequest{Queue: queue})
}

// startMigration routes all queues to one of the world's brokers.
func (l *workload) startMigration() {
	to := builtinBroker
	if l.history.Remote {
		to = pick(l.random, backends...)
	}
	l.pending.Go(func() { l.migrate(to) })
}

func (l *workload) migrate(to backend) error {
	change, _ := json.Marshal(map[string]any{"routes": to.routes()})
	return request(l, model.Migrate, string(to), mesh.Sender(wire.OpConfigEdit), wire.ConfigEdit{Change: change})
}

// startExecution publishes to a new execution now and for the next few seconds.
func (l *workload) startExecution() string {
	execution := fmt.Sprint("run-", len(l.executions))
	l.executions = append(l.executions, execution)
	for _, within := range []time.Duration{latency, latency, 100 * time.Millisecond, time.Second, 10 * time.Second, longestFault} {
		d := route(execution, pick(l.random, stages...))
		s := randomScript(l.random, d)
		l.after(upTo(l.random, within), func() { l.publish(d, s) })
	}
	return execution
}

// after runs f in the background after the time d.
func (l *workload) after(d time.Duration, f func()) {
	l.pending.Go(func() {
		if sleep(l.Context(), d) {
			f()
		}
	})
}

// startWait polls the status of a new execution while its messages move between the services.
func (l *workload) startWait() {
	execution := l.startExecution()
	for i := range 10 {
		l.after(upTo(l.random, 40*time.Millisecond<<i), func() {
			ctx, cancel := context.WithTimeout(l.Context(), requestTimeout)
			defer cancel()
			start := time.Now()
			if status, err := l.producer.ExecutionStatus(ctx, execution); err == nil && status.Finished {
				l.trace.addf("%s is reported as finished", execution)
				l.record(model.Finished, execution, start, 0)
			}
		})
	}
}

func (l *workload) startClose() {
	execution, purge := l.startExecution(), pick(l.random, true, false)
	l.after(upTo(l.random, 100*time.Millisecond), func() { l.closeExecution(execution, purge) })
}

// startReopen closes and reopens a new execution. Half of the time, a second purge races the reopening.
func (l *workload) startReopen() {
	execution, purge := l.startExecution(), pick(l.random, true, false)
	l.after(20*time.Millisecond, func() {
		l.closeExecution(execution, purge)
		l.reopenExecution(execution)
	})
	if l.random.IntN(2) == 0 {
		l.after(upTo(l.random, 2*time.Second), func() { l.closeExecution(execution, true) })
	}
}

func (l *workload) closeExecution(execution string, purge bool) error {
	kind := model.Close
	if purge {
		kind = model.PurgeExecution
	}
	return request(l, kind, execution, mesh.Sender(wire.OpExecutionClose), wire.ExecutionCloseRequest{Execution: execution, Purge: purge})
}

func (l *workload) reopenExecution(execution string) error {
	return request(l, model.Reopen, execution, mesh.Sender(wire.OpExecutionReopen), wire.ExecutionReopenRequest{Execution: execution})
}
