//go:build sim

package sim

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/testseed"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/drivertest/memory"
	"github.com/waybill-mq/waybill/test/sim/model"
)

// checkUnderLoad runs scenario during traffic on every kind of queue. The test fails for any violation of the
// model.
func checkUnderLoad(t *testing.T, b backend, scenario func(*workload)) {
	simulate(t, testseed.Seed(t), b, func(w *world) {
		l := startWorkload(w, 2)
		l.withTraffic(func() { scenario(l) })
		l.wantNoViolations()
	})
}

func (l *workload) wantNoViolations() {
	const examplesPerRule = 2 // one defect can affect many messages
	reported := map[model.Rule]int{}
	for _, v := range l.finish() {
		reported[v.Rule]++
		if reported[v.Rule] <= examplesPerRule {
			l.Error(v)
		}
	}
}

// stir starts publishes and a redrive, and returns while they are in progress.
func (l *workload) stir() {
	time.Sleep(2 * time.Second)
	l.startBurst()
	l.startRedrive()
	time.Sleep(upTo(l.random, 20*latency))
}

func TestFailover_KeepsGuarantees(t *testing.T) {
	for _, f := range variants(crashFault, restartFault) {
		t.Run(f.name, func(t *testing.T) {
			checkUnderLoad(t, builtinBroker, func(l *workload) {
				for _, i := range l.instances {
					const downtime = 8 * time.Second // exceeds the lease
					l.stir()
					l.inject(f, i.current.Load().host, downtime)
					time.Sleep(downtime)
					l.awaitReady()
				}
			})
		})
	}
}

func TestWorkerKill_ConsumesNoAttempt(t *testing.T) {
	checkUnderLoad(t, builtinBroker, func(l *workload) {
		for n := range 8 {
			l.stir()
			l.inject(crashFault, l.activeWorkers()[0].host, 0)
			if n%4 == 3 {
				l.recordFault(l.nats.host, 0)
				l.crashAndRestart()
			}
		}
	})
}

func TestBrokerFaults_KeepGuarantees(t *testing.T) {
	checkUnderLoad(t, remoteBroker, func(l *workload) {
		for _, f := range append(slices.Clone(brokerFaults), crashFault) {
			l.stir()
			l.inject(f, l.instance("router-a").current.Load().host, longestFault)
			time.Sleep(longestFault)
		}
	})
}

func TestExecutionStatus_IsNotMisledByLaggingCounts(t *testing.T) {
	checkUnderLoad(t, remoteBroker, func(l *workload) {
		l.broker.SetCountLag(5 * time.Second)
		for range 4 {
			l.startWait()
			l.startClose()
		}
	})
}

func TestExecutions_KeepGuaranteesAcrossCrashes(t *testing.T) {
	for _, b := range backends {
		t.Run(string(b), func(t *testing.T) {
			checkUnderLoad(t, b, func(l *workload) {
				for _, victim := range []*host{l.workers[0].host, l.instance("router-a").current.Load().host} {
					l.startClose()
					l.startExecutionCancel()
					l.startExecutionPause()
					l.startTriage()
					time.Sleep(upTo(l.random, backoff))
					l.inject(crashFault, victim, time.Second)
				}
			})
		})
	}
}

func TestRetries_AreNeverEarly(t *testing.T) {
	for _, b := range backends {
		t.Run(string(b), func(t *testing.T) {
			checkUnderLoad(t, b, func(l *workload) {
				for range 1000 {
					l.publish(standardQueue, script{Failures: 1})
				}
			})
		})
	}
}

func TestScheduledMessages_SurviveMeshKillAndAreNotEarly(t *testing.T) {
	checkUnderLoad(t, builtinBroker, func(l *workload) {
		for range 3 {
			for range 300 {
				s := script{Delay: upTo(l.random, 4*time.Second)}
				l.after(upTo(l.random, 2*time.Second), func() { l.publish(standardQueue, s) })
			}
			time.Sleep(time.Second)
			l.crashAndRestart()
		}
	})
}

func TestExecutionClose_SurvivesMeshKill(t *testing.T) {
	checkUnderLoad(t, builtinBroker, func(l *workload) {
		for n := range 12 {
			execution := l.newExecution()
			l.publish(route(execution, stages[0]), script{Failures: 1})
			for i := range 12 {
				l.after(upTo(l.random, 4*latency<<i), func() { l.publish(route(execution, stages[i%2]), script{}) })
			}
			if n%2 == 0 {
				l.pending.Go(func() { l.closeExecution(execution, clientwire.Ending{}) })
			} else {
				l.pending.Go(func() { l.cancelExecution(execution) })
			}
			if n%4 == 3 {
				time.Sleep(upTo(l.random, 10*latency))
				l.crashAndRestart()
			}
		}
		l.await("the deletion of the executions", func() error {
			queues, err := l.queues()
			if i := slices.IndexFunc(queues, func(q wire.QueueInfo) bool { return strings.HasPrefix(q.Execution, "run-") }); i >= 0 {
				return fmt.Errorf("got %+v", queues[i])
			}
			return err
		})
	})
}

func TestServiceOutage_FailedMessagesWaitAndOthersFlow(t *testing.T) {
	checkUnderLoad(t, builtinBroker, func(l *workload) {
		for _, service := range []string{"retry", "dlq"} {
			l.stir()
			l.each(service, (*instance).crash)
			for n := range 200 { // many more failures than the workers have capacity
				l.publish(standardQueue, script{Failures: n % 2, Reject: n%2 == 0})
			}
			l.awaitRuns(l.publish(standardQueue, script{Portable: true}), 1) // a refusal also needs the retry service
			l.start()
		}
	})
}

// The purge counts all messages on the broker as discarded, including one whose retry decision is pending.
func TestPurge_CountsFailedRemoteMessageOnce(t *testing.T) {
	checkUnderLoad(t, remoteBroker, func(l *workload) {
		l.each("retry", func(i *instance) { i.current.Load().host.stall(both, time.Second) })
		l.awaitRuns(l.publish(route("run", stages[0]), script{Failures: 1}), 1)
		time.Sleep(10 * latency)
		l.must(l.cancelExecution("run"))
		time.Sleep(10 * time.Second) // the shard deletes the queue and adds its counters to the totals
	})
}

// The broker receives the retry copy or the dead letter only after the purge has returned.
func TestPurge_DeletesRemoteCopiesInTransit(t *testing.T) {
	checkUnderLoad(t, remoteBroker, func(l *workload) {
		l.awaitRuns(l.publish(route("run", stages[0]), script{Duration: time.Second, Failures: 1}), 1)
		l.awaitRuns(l.publish(route("run", stages[1]), script{Duration: time.Second, Reject: true}), 1)
		l.each("router", func(i *instance) { i.current.Load().link.Stall(3 * time.Second) })
		time.Sleep(2 * time.Second)
		l.must(l.cancelExecution("run"))
		time.Sleep(10 * time.Second)
		d, err := memory.Adapter(l.broker.NewLink()).New(driver.Config{})
		l.must(err)
		defer d.Close(l.Context())
		for _, stage := range stages {
			if depth, err := d.Depth(l.Context(), route("run", stage).queues[0], nil); depth != (driver.Depth{}) || err != nil {
				l.Errorf("%s: got %+v (error %v) on the broker, want no messages", stage, depth, err)
			}
		}
	})
}

// The broker confirms a publish only after the purge has counted the queue's messages.
func TestPurge_CountsUnconfirmedRemotePublish(t *testing.T) {
	checkUnderLoad(t, remoteBroker, func(l *workload) {
		l.publish(route("run", stages[0]), script{})
		l.each("router", func(i *instance) { i.current.Load().link.Stall(3 * time.Second) })
		l.pending.Go(func() { l.publish(route("run", stages[0]), script{}) })
		time.Sleep(time.Second)
		l.must(l.cancelExecution("run"))
		time.Sleep(10 * time.Second)
	})
}

// A FIFO queue with older messages on builtin and newer ones on the remote broker returns to builtin while its
// shard has no owner.
func TestMigration_KeepsOrderWithoutShardOwner(t *testing.T) {
	simulate(t, testseed.Seed(t), remoteBroker, func(w *world) {
		l := startWorkload(w, 0)
		for _, b := range []backend{builtinBroker, remoteBroker} {
			l.must(l.migrate(b))
			l.publish(fifoQueue, script{Group: "a"})
		}
		l.each("router", (*instance).stop)
		l.pending.Go(func() { l.migrate(builtinBroker) })
		time.Sleep(5 * time.Second)
		l.start()
		l.publish(fifoQueue, script{Group: "a"})
		l.deploy()
		l.wantNoViolations()
	})
}

// The routers lose the replies to their configuration requests several times in a row.
func TestMigration_SurvivesLostConfigurationReplies(t *testing.T) {
	simulate(t, testseed.Seed(t), remoteBroker, func(w *world) {
		l := startWorkload(w, 0)
		cuts := 0
		start := func() { l.pending.Go(func() { l.migrate(builtinBroker) }) }
		for end := time.Now().Add(10 * time.Second); time.Now().Before(end); start = func() {} {
			h := l.net.awaitWrite([]string{"PUB " + wire.OpConfig.Subject + " "}, 0, time.Second, start)
			if h != nil && strings.HasPrefix(h.name, "router") {
				h.cut(0)
				cuts++
			}
		}
		if cuts == 0 {
			l.Fatal("no router requested the configuration")
		}
		l.pending.Wait()
		for i := range 3 * routerShards {
			l.await("the new route", func() error {
				receipt, err := l.producer.Publish(l.Context(), client.Queue(fmt.Sprint("e", i), "r"), nil)
				if err == nil && receipt.Broker != string(builtinBroker) {
					return fmt.Errorf("got a receipt of broker %s", receipt.Broker)
				}
				return err
			})
		}
	})
}

// awaitRuns waits until n handlers have started for a message.
func (l *workload) awaitRuns(id string, n int) {
	l.Helper()
	l.await("a delivery", func() error {
		l.mu.Lock()
		defer l.mu.Unlock()
		if !slices.ContainsFunc(l.history.Messages, func(m *model.Message) bool { return m.ID == id && len(m.Runs) >= n }) {
			return fmt.Errorf("message %q has fewer than %d runs", id, n)
		}
		return nil
	})
}
