//go:build sim

package sim

import (
	"slices"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/testseed"
	"github.com/waybill-mq/waybill/test/sim/model"
)

const (
	// distantConcurrency is so low that a flood opens the prefetch windows.
	distantConcurrency = 2
	floodSize          = 120
	maxFanOuts         = 4 // per run, because each has thousands of tasks
)

var (
	deliveryTraffic = []string{clientwire.SubjectDeliver, clientwire.SubjectOutcome}

	flowOperations = []operation{
		{"flood", deliveryTraffic, duringFlood(standardQueue, func(*workload) {})},
		{"flood tenants", deliveryTraffic, duringFlood(tenantQueue, func(*workload) {})},
		{"flood FIFO groups", deliveryTraffic, duringFlood(fifoQueue, func(*workload) {})},
		{"flood and redeploy", deliveryTraffic, duringFlood(sharedTopic, (*workload).startRedeploy)},
		{"flood and purge", deliveryTraffic, duringFlood(scratchQueue, (*workload).startPurge)},
		{"flood and pause", deliveryTraffic, duringFlood(standardQueue, func(l *workload) { l.startPauseOf(standardQueue.queues[0]) })},
		{"flood and migrate", deliveryTraffic, duringFlood(standardQueue, (*workload).startMigration)},
		{"fan out", deliveryTraffic, (*workload).startFanOut},
		{"commit fan-out", []string{commitTraffic}, (*workload).startFanOut},
		{"rate", deliveryTraffic, (*workload).startRatedExecutions},
		{"request permits", []string{wire.VerbPermits}, (*workload).startRatedExecutions},
	}
)

// startDistantWorkload is like startWorkload, but the workers have few slots and slow links, and also run tasks.
func startDistantWorkload(w *world, workers int) *workload {
	w.limitQueues()
	l := startWorkload(w, 0)
	l.tasks = newTaskLog(w)
	for range workers {
		l.deploy()
	}
	l.pending.Wait()
	return l
}

// duringFlood returns an operation that publishes many fast messages, and calls action while they are prefetched.
func duringFlood(d destination, action func(*workload)) func(*workload) {
	return func(l *workload) {
		for range floodSize {
			l.startFloodMessage(d)
		}
		time.Sleep(2*roundTrip + upTo(l.random, 5*roundTrip))
		l.net.rearm()
		action(l)
	}
}

// startFloodMessage publishes a message. A few block a slot, fail or are cancelled.
func (l *workload) startFloodMessage(d destination) {
	s := randomScript(l.random, d)
	s = script{Group: s.Group, Tenant: s.Tenant, Duration: upTo(l.random, 5*time.Millisecond)}
	var cancelAfter time.Duration
	switch l.random.IntN(60) {
	case 0:
		s.Duration = upTo(l.random, time.Second)
	case 1:
		s.Failures = 1
	case 2:
		cancelAfter = upTo(l.random, 10*roundTrip)
	}
	l.pending.Go(func() {
		if id := l.publish(d, s); id != "" && cancelAfter > 0 && d.execution != "" && sleep(l.Context(), cancelAfter) {
			request(l, model.Cancel, id, mesh.Sender(wire.OpCancel), wire.CancelRequest{MessageID: id})
		}
	})
}

func (l *workload) startFanOut() {
	l.fanOuts++
	if levels := pick(l.random, fanOut, joinedFanOut, cycle); l.fanOuts <= maxFanOuts {
		l.pending.Go(func() { l.tasks.start(l.producer, levels...) })
	}
}

func (l *workload) startRatedExecutions() {
	for range 4 {
		rated := level{Route: ratedRoute, Copies: 1 + l.random.IntN(30), Duration: upTo(l.random, 300*time.Millisecond)}
		l.pending.Go(func() { l.tasks.start(l.producer, rated) })
	}
}

// Without prefetch, a worker starts at most distantConcurrency messages of a queue per round trip.
func TestFlood_IsPrefetchedAndKeepsGuarantees(t *testing.T) {
	simulate(t, testseed.Seed(t), builtinBroker, func(w *world) {
		l := startDistantWorkload(w, 3)
		duringFlood(standardQueue, func(l *workload) { l.inject(crashFault, l.workers[0].host, time.Second) })(l)
		l.wantNoViolations()
		var starts []time.Time
		for _, m := range l.history.Messages {
			for _, r := range m.Runs {
				if r.Worker == l.workers[1].host.name {
					starts = append(starts, r.Start)
				}
			}
		}
		slices.SortFunc(starts, time.Time.Compare)
		for i := distantConcurrency; i < len(starts); i++ {
			if starts[i].Sub(starts[i-distantConcurrency]) < roundTrip {
				return
			}
		}
		w.Errorf("got the starts %v, want more than %d in one round trip", starts, distantConcurrency)
	})
}
