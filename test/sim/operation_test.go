//go:build sim

package sim

import (
	"encoding/json"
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
	endJobTraffic    = `"sequence":`
	executionTraffic = `"execution":"run-`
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
	{"emit", []string{clientwire.SubjectOutcome, commitTraffic}, (*workload).startClose},
	{"close", []string{clientwire.SubjectExecutionClose, executionTraffic}, (*workload).startClose},
	{"end", []string{endJobTraffic}, (*workload).startShortExecution},
	{"cancel execution", []string{clientwire.SubjectExecutionCancel, executionTraffic}, (*workload).startExecutionCancel},
	{"pause execution", []string{executionTraffic, commitTraffic}, (*workload).startExecutionPause},
	{"triage", []string{executionTraffic, wire.SubjectHandover}, (*workload).startTriage},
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

func (l *workload) startPause() { l.startPauseOf(l.randomQueue()) }

func (l *workload) startPauseOf(queue string) {
	length := upTo(l.random, 15*time.Second)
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

// after runs f in the background after the time d.
func (l *workload) after(d time.Duration, f func()) {
	l.pending.Go(func() {
		if sleep(l.Context(), d) {
			f()
		}
	})
}
