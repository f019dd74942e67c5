//go:build sim

package sim

import (
	"context"
	"encoding/json"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// checkLongHandler checks that a handler runs once although it spans the disruption, the keepalive timeout and
// the time for which a shard's new owner waits for in-flight reports.
func checkLongHandler(t *testing.T, disrupt func(*fixture)) {
	withQueue(t, func(f *fixture) {
		result := f.work().next(f.publish(), 1)
		f.work()
		disrupt(f)
		time.Sleep(longestFault)
		result <- nil
		f.wantTotals(totals{acknowledged: 1})
	})
}

func TestLongHandler_SurvivesMeshRestart(t *testing.T) {
	checkLongHandler(t, func(f *fixture) {
		for _, end := range []func(){f.crash, f.crash, f.stop, f.stop, f.crash} {
			end()
			f.start()
		}
	})
}

func TestLongHandler_SurvivesRouterRestarts(t *testing.T) {
	checkLongHandler(t, func(f *fixture) {
		for n := range wire.MaxRedeliveries + 5 {
			f.each("router", pick(f.random, (*instance).crash, (*instance).stop))
			f.each("router", (*instance).start)
			if n%5 == 0 {
				f.awaitReady()
			}
		}
	})
}

func TestConcurrencyLimit_SurvivesMeshKill(t *testing.T) {
	withQueue(t, func(f *fixture) {
		const limit, messages = 3, 10
		k := f.work(client.Concurrency(limit))
		var running []chan<- error
		for range limit {
			running = append(running, k.next(f.publish(), 1))
		}
		var waiting []string
		for range messages - limit {
			waiting = append(waiting, f.publish())
		}
		f.crashAndRestart()
		for _, id := range waiting { // each completion admits one delivery
			time.Sleep(time.Second)
			k.wantNone()
			running[0] <- nil
			running = append(running[1:], k.next(id, 1))
		}
		for _, result := range running {
			result <- nil
		}
		f.wantTotals(totals{acknowledged: messages})
	})
}

func TestAttemptCount_SurvivesMeshKill(t *testing.T) {
	withQueue(t, func(f *fixture) {
		k, id := f.work(client.MaxRetries(3)), f.publish()
		for attempt := 1; attempt <= 3; attempt++ {
			result := k.next(id, attempt)
			f.crash()
			result <- errScripted
			f.start()
		}
		f.wantTotals(totals{failed: 3, dead: 1})
		f.crashAndRestart()
		page, err := admin.DeadLetters(f.Context(), f.admin, admin.DeadLetterQuery{})
		f.must(err)
		if d := page.DeadLetters; len(d) != 1 || d[0].Attempts != 3 || d[0].Reason != protocol.ReasonFailed {
			f.Errorf("got the dead letters %+v, want one with 3 failed attempts", d)
		}
	})
}

// The sender is killed during one of a message's four handovers: to and from the retry service, and to and from
// the dlq service.
func TestHandover_SurvivesCrashOfSender(t *testing.T) {
	for n, sender := range []string{"router", "retry", "router", "dlq"} {
		t.Run(sender, func(t *testing.T) {
			withQueue(t, func(f *fixture) {
				k := f.work()
				// These two messages keep the queue in the listings of both services.
				k.next(f.publish(), 1) <- client.Reject(errScripted)
				k.next(f.publish(), 1) <- client.RetryAfter(errScripted, time.Hour)
				hasOnlyThose := func(q wire.QueueInfo) bool {
					return q.Ready+q.InFlight == 0 && q.InHandover == 0 && q.Delayed == 1 && q.Dead == 1
				}
				f.awaitQueue("the first two messages", hasOnlyThose)
				var crash sync.WaitGroup
				defer crash.Wait()
				crash.Go(func() {
					h := f.net.awaitWrite([]string{"PUB " + wire.SubjectHandover}, n, time.Minute, func() {})
					if h == nil || !strings.HasPrefix(h.name, sender) {
						f.Errorf("got a handover from %+v, want one from %s", h, sender)
					}
					f.each(sender, (*instance).crash)
					f.each(sender, (*instance).start)
				})
				id := f.publish()
				k.next(id, 1) <- errScripted
				k.next(id, 2) <- client.Reject(errScripted)
				f.awaitQueue("the dead letter", func(q wire.QueueInfo) bool { return q.Dead == 2 && q.InHandover == 0 })
				ctx, cancel := context.WithTimeout(f.Context(), time.Second)
				defer cancel()
				admin.Redrive(ctx, f.admin, admin.Selection{MessageID: id}) // the crash can lose the reply
				harness.Receive(f, "the redriven message", k.deliveries).End <- nil
				f.awaitQueue("exact counts", hasOnlyThose)
			})
		})
	}
}

func TestBackoff_DoublesUntilDeadLettered(t *testing.T) {
	withQueue(t, func(f *fixture) {
		k, id := f.work(client.MaxRetries(4), client.Backoff(time.Second)), f.publish()
		k.next(id, 1) <- errScripted
		for i, want := range []time.Duration{time.Second, 2 * time.Second, 4 * time.Second} {
			failed := time.Now()
			k.next(id, i+2) <- errScripted
			if got := time.Since(failed); got < want || got > want+50*latency {
				f.Errorf("got a delay of %v before attempt %d, want %v", got, i+2, want)
			}
		}
		f.wantTotals(totals{failed: 4, dead: 1})
	})
}

func TestFIFOBackoff_ReleaseSurvivesCrash(t *testing.T) {
	withQueue(t, func(f *fixture) {
		first, second, k := f.publish(), f.publish(), f.work(client.FIFO(), client.Backoff(time.Hour))
		k.next(first, 1) <- errScripted
		f.awaitQueue("the backoff", func(q wire.QueueInfo) bool { return q.Counters[wire.CountRetried] == 1 })
		f.must(k.client.Close(f.Context()))
		f.crashAndRestart()
		page, err := admin.DelayedMessages(f.Context(), f.admin, nil, 10)
		if m := page.Messages; len(m) != 1 || m[0].MessageID != first || m[0].Error != errScripted.Error() {
			f.Fatalf("got the delayed messages %+v (error %v), want %s with its error", m, err, first)
		}
		if reply, err := admin.ReleaseDelayed(f.Context(), f.admin, selectQueue(fixtureQueue)); reply.Count != 1 {
			f.Fatalf("released %d messages (error %v), want 1", reply.Count, err)
		}
		f.crashAndRestart()
		k = f.work(client.FIFO())
		k.next(first, 2) <- nil
		k.next(second, 1) <- nil
	})
}

// The mesh is killed while the first stage runs, and again between the two stages.
func TestExecutionWait_SurvivesMeshKill(t *testing.T) {
	withQueue(t, func(f *fixture) {
		result := f.work().next(f.publish(), 1)
		finished := make(chan error, 1)
		f.background.Go(func() {
			_, err := f.producer.WaitExecution(f.Context(), "e")
			finished <- err
		})
		crash := func(when string) {
			time.Sleep(time.Second)
			f.crashAndRestart()
			time.Sleep(longestFault)
			if len(finished) > 0 {
				f.Fatalf("the wait returned %s: %v", when, <-finished)
			}
		}
		crash("during the first stage")
		harness.Publish(f, f.producer, client.Queue("e", "next"), "")
		result <- nil
		crash("between the stages")
		next, _ := harness.WorkManually(f, f.producer, "e", "next")
		harness.Receive(f, "the second stage", next).End <- nil
		f.must(harness.Receive(f, "the end of the wait", finished))
	})
}

func TestLongHandler_SurvivesRouterRestartWithoutRegistry(t *testing.T) {
	checkLongHandler(t, func(f *fixture) {
		f.each("router", (*instance).crash)
		if f.net.awaitWrite([]string{"wb.v1.registry.workers"}, 0, time.Minute, f.instance("router-a").start) == nil {
			f.Fatal("the router did not request the workers")
		}
		f.each("registry", (*instance).crash)
		time.Sleep(2 * longestFault)
		f.each("registry", (*instance).start)
	})
}

// dropRequests joins the queue group of subject for the time d, so that almost no request reaches a service.
func (w *world) dropRequests(subject string, d time.Duration) {
	sink := w.connectAdmin(w.newHost("sink"))
	for range 1000 {
		_, err := sink.QueueSubscribeSync(subject, mesh.QueueGroup)
		w.must(err)
	}
	w.must(sink.Flush())
	time.AfterFunc(d, sink.Close)
}

// awaitRequest waits until the host sends a request on the subject, which it can do only while it is connected.
func (w *world) awaitRequest(from *host, subject string) {
	deadline := time.Now().Add(2 * longestFault)
	for w.net.awaitWrite([]string{subject}, 0, time.Until(deadline), func() {}) != from {
		if !time.Now().Before(deadline) {
			w.Fatalf("%s sent no request on %s", from.name, subject)
		}
	}
}

// A router misses the registration of the busy worker, and takes over before it has read the workers again.
func TestLongHandler_SurvivesFailoverToRouterThatMissedItsWorker(t *testing.T) {
	for _, c := range []struct {
		disconnected, stopped string
		offline               time.Duration
	}{{"router-a", "router-b", time.Second}, {"router-b", "router-a", time.Second}, {"router-a", "router-b", longestFault}} {
		t.Run(c.disconnected+"/"+c.offline.String(), func(t *testing.T) {
			withQueue(t, func(f *fixture) {
				known := f.work()
				first := known.next(f.publish(), 1)
				f.dropRequests(wire.OpWorkers.Subject, c.offline+longestFault)
				router := f.instance(c.disconnected).current.Load().host
				router.cut(c.offline)
				second := f.work().next(f.publish(), 1)
				first <- nil
				f.awaitRequest(router, wire.OpWorkers.Subject)
				f.instance(c.stopped).stop()
				time.Sleep(2 * longestFault)
				known.wantNone()
				second <- nil
				f.wantTotals(totals{acknowledged: 2})
			})
		})
	}
}

// A restarted router can read the workers long before the definitions of the named queues.
func TestJob_KeepsItsOptionsWhileDefinitionsAreUnread(t *testing.T) {
	const unread, backoff = 20 * time.Second, 2 * time.Minute
	for name, runsOn := range map[string]time.Duration{"fails before": 0, "fails after": 2 * unread} {
		t.Run(name, func(t *testing.T) {
			withQueue(t, func(f *fixture) {
				_, err := f.producer.Define(f.Context(), jobQueue, client.Serial(true), client.Backoff(backoff))
				f.must(err)
				started, results := make(chan string, 3), make(chan error)
				_, err = f.producer.Handle(f.Context(), protocol.DefaultNamespace, "f", func(_ context.Context, input []byte) ([]byte, error) {
					started <- string(input)
					return nil, <-results
				})
				f.must(err)
				for _, input := range []string{"1", "2"} {
					harness.Publish(f, f.producer, client.Job(jobQueue, protocol.DefaultNamespace, "f"), input)
				}
				harness.Receive(f, "the first job", started)
				f.each("router", (*instance).stop)
				f.dropRequests(wire.OpDefinitions.Subject, unread)
				f.each("router", (*instance).start)
				time.Sleep(runsOn)
				results <- errScripted
				failed := time.Now()
				for _, want := range []string{"1", "2"} {
					if got := harness.Receive(f, "a job", started); got != want || time.Since(failed) < backoff {
						f.Errorf("got job %s after %v, want %s after %v", got, time.Since(failed), want, backoff)
					}
					results <- nil
				}
			})
		})
	}
}

func TestJob_SurvivesMeshRestartWhileWorkerDrains(t *testing.T) {
	for name, drain := range map[string]func(*client.Client, *client.Function, context.Context) error{
		"close": func(c *client.Client, _ *client.Function, ctx context.Context) error { return c.Close(ctx) },
		"stop":  func(_ *client.Client, f *client.Function, ctx context.Context) error { return f.Stop(ctx) },
	} {
		t.Run(name, func(t *testing.T) {
			withQueue(t, func(f *fixture) {
				started, finish := make(chan struct{}, 2), make(chan struct{})
				serve := func(c *client.Client) *client.Function {
					function, err := c.Handle(f.Context(), protocol.DefaultNamespace, "render", func(context.Context, []byte) ([]byte, error) {
						started <- struct{}{}
						<-finish
						return nil, nil
					})
					f.must(err)
					return function
				}
				_, err := f.producer.Define(f.Context(), "render", client.Timeout(time.Hour))
				f.must(err)
				_, err = f.producer.Enqueue(f.Context(), "render", "render", []byte("{}"))
				f.must(err)
				draining := f.connect(f.newHost("draining"), client.DrainTimeout(time.Hour))
				function := serve(draining)
				<-started
				serve(f.connect(f.newHost("idle")))
				drained := make(chan error)
				go func() { drained <- drain(draining, function, f.Context()) }()
				time.Sleep(time.Second)
				f.crashAndRestart()
				time.Sleep(longestFault)
				close(finish)
				f.must(<-drained)
				if len(started) > 0 {
					f.Error("the job ran twice")
				}
			})
		})
	}
}

func TestRegistry_ListsWorkersSoonAfterNATSRestart(t *testing.T) {
	withQueue(t, func(f *fixture) {
		f.nats.stop()
		f.nats.start()
		time.Sleep(2 * time.Second)
		f.work()
		ctx, cancel := context.WithTimeout(f.Context(), time.Second)
		defer cancel()
		for range 4 { // either registry may reply
			_, err := mesh.Call(ctx, f.admin, wire.OpWorkers, wire.WorkersRequest{})
			f.must(err)
		}
	})
}

// replyLate makes a router send a request on subject, lose its shard, and open the shard again. It then answers the
// first request with reply, as a stalled service would. cause must make the router send the request and repeat it.
func (f *fixture) replyLate(subject string, reply any, cause func()) {
	f.Helper()
	data, err := json.Marshal(reply)
	f.must(err)
	first, second := f.instance("router-a"), f.instance("router-b")
	second.stop()
	requests, err := f.admin.SubscribeSync(subject)
	f.must(err)
	f.must(f.admin.Flush())
	// A reply subject ends with the request id, which restarts at 1 when a shard opens.
	awaitFirstRequest := func() (replySubject string) {
		ctx, cancel := context.WithTimeout(f.Context(), 2*longestFault)
		defer cancel()
		for !strings.HasSuffix(replySubject, "-1") {
			m, err := requests.NextMsgWithContext(ctx)
			f.must(err)
			replySubject = m.Reply
		}
		return replySubject
	}
	cause()
	staleSubject := awaitFirstRequest()
	first.current.Load().host.cut(longestFault)
	second.start()
	awaitFirstRequest()
	second.stop()
	awaitFirstRequest()
	f.must(f.admin.Publish(staleSubject, data))
	f.must(requests.Unsubscribe())
	second.start()
}

func TestRouter_IgnoresDecisionRequestedBeforeShardReopened(t *testing.T) {
	withQueue(t, func(f *fixture) {
		k, id := f.work(), f.publish()
		stale := wire.DecideReply{Items: []wire.Decision{{Action: wire.ActionDeadLetter, Attempt: 1, Reason: protocol.ReasonRejected}}}
		f.replyLate(wire.OpDecide.Subject, stale, func() {
			f.each("retry", (*instance).stop)
			k.next(id, 1) <- errScripted
		})
		f.each("retry", (*instance).start)
		k.next(id, 2) <- nil
	})
}

func TestRouter_IgnoresDeadLetterLookupRequestedBeforeShardReopened(t *testing.T) {
	withQueue(t, func(f *fixture) {
		k := f.work(client.FIFO(), client.OnDeadLetter(protocol.DeadLetterBlock))
		first, second := f.publish(), f.publish()
		f.replyLate(wire.DLQExistsSubject("*"), wire.DLQExistsReply{Exists: []bool{false}}, func() {
			k.next(first, 1) <- client.Reject(errScripted)
			f.awaitQueue("the dead letter", func(q wire.QueueInfo) bool { return q.Dead == 1 && q.InHandover == 0 })
			f.each("dlq", (*instance).stop)
		})
		f.each("dlq", (*instance).start)
		f.awaitReady()
		k.wantNone()
		_, err := admin.Discard(f.Context(), f.admin, admin.Selection{MessageID: first})
		f.must(err)
		k.next(second, 1) <- nil
	})
}
