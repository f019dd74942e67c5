//go:build sim

package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/testseed"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/sim/model"
)

// keepResults outlasts any run.
var keepResults = client.ResultTTL(30 * 24 * time.Hour)

// keepsResults reports whether the workload gives a queue the option keepResults.
func keepsResults(queue string) bool {
	return slices.Contains(slices.Concat(standardQueue.queues, namedQueue.queues), queue) || queue == scope.ScopedName(scope.ExecutionOf(queue), stages[0])
}

// observeMessage requests the status of a message, and records the reply. It returns a transient error.
func (l *workload) observeMessage(m *model.Message, id string, isLast bool) error {
	start := time.Now()
	s, err := l.producer.MessageStatus(l.Context(), scope.Handle(m.Queue, id))
	if isTransient(err) {
		return err
	}
	if err != nil && protocol.CodeOf(err) != protocol.CodeNotFound {
		l.Errorf("status of %s: %v", id, err)
	}
	o := model.Observation{Start: start, End: time.Now(), State: s.State, Result: string(s.Result), IsLast: isLast}
	l.locked(func() { m.Observations = append(m.Observations, o) })
	return nil
}

// follow observes a message at times that coincide with its deliveries and retries.
func (l *workload) follow(m *model.Message, id string) {
	for _, pause := range []time.Duration{0, 10 * time.Millisecond, backoff, 2 * backoff} {
		time.Sleep(pause)
		l.observeMessage(m, id, false) // a failed request has no effect
	}
}

// collectResults observes each confirmed message after the queues have drained.
func (l *workload) collectResults() {
	for _, m := range l.history.Messages {
		if m.ID != "" && keepsResults(m.Queue) {
			l.must(poll(func() error { return l.observeMessage(m, m.ID, true) }))
		}
	}
}

// A restarted router can receive the acknowledgment before the queue's definition.
func TestResult_WaitsForQueueDefinition(t *testing.T) {
	simulate(t, testseed.Seed(t), builtinBroker, func(w *world) {
		c, started, release := w.connect(w.newHost("client")), make(chan struct{}, 2), make(chan struct{})
		_, err := c.Define(w.Context(), jobQueue, keepResults)
		w.must(err)
		_, err = c.Handle(w.Context(), protocol.DefaultNamespace, "f", func(context.Context, []byte) ([]byte, error) {
			started <- struct{}{}
			<-release
			return []byte("output"), nil
		})
		w.must(err)
		handle := harness.Publish(w, c, client.Job(jobQueue, protocol.DefaultNamespace, "f"), "1").Handle
		harness.Receive(w, "the job", started)
		w.crash()
		close(release)
		w.start()
		if got, err := c.WaitResult(w.Context(), handle); string(got) != "output" || err != nil || len(started) > 0 {
			w.Errorf("got %q, %v and %d more runs, want the output of one run", got, err, len(started))
		}
	})
}

func TestResult_EndsWaitImmediatelyAndExpires(t *testing.T) {
	withQueue(t, func(f *fixture) {
		k := f.work(client.ResultTTL(time.Minute))
		id := f.publish()
		end, handle := k.next(id, 1), scope.Handle(fixtureQueue, id)
		ctx, cancel := context.WithTimeout(f.Context(), time.Second)
		defer cancel()
		if s, err := f.producer.WaitMessage(ctx, handle); protocol.CodeOf(err) != protocol.CodeTimeout || s.State != protocol.MessageRunning {
			f.Errorf("got %+v, %v, want a running message and TIMEOUT", s, err)
		}
		const handlerTime = 42 * time.Second
		began := time.Now()
		time.AfterFunc(handlerTime, func() { end <- nil })
		if _, err := f.producer.WaitResult(f.Context(), handle); err != nil || time.Since(began) > handlerTime+30*time.Millisecond {
			f.Errorf("got %v after %v, want success after %v", err, time.Since(began), handlerTime)
		}
		time.Sleep(time.Minute)
		if s, err := f.producer.MessageStatus(f.Context(), handle); protocol.CodeOf(err) != protocol.CodeNotFound {
			f.Errorf("got %+v, %v after the expiry, want NOT_FOUND", s, err)
		}
	})
}

func TestResult_ReportsEachCause(t *testing.T) {
	withQueue(t, func(f *fixture) {
		_, err := f.producer.Define(f.Context(), "e/r", keepResults, client.Backoff(time.Hour))
		f.must(err)
		publish := func(data string, opts ...client.PublishOption) string {
			return harness.Publish(f, f.producer, client.Queue("e", "r"), data, opts...).Handle
		}
		want := map[string]string{
			publish("", client.TTL(time.Second)):                 "cancelled expired  ",
			publish("", client.UniqueKey("k")):                   "cancelled   ",
			publish("fail"):                                      "delayed  failure ",
			publish("large"):                                     "dead rejected the handler's result was refused: PAYLOAD_TOO_LARGE: its 5242880 bytes exceed the limit of 1048576: configure a blob store, or store the data elsewhere and pass a reference ",
			publish("", client.Delay(24*time.Hour)):              "delayed   ",
			publish("", client.UniqueKey("k"), client.Replace()): "succeeded   ",
		}
		time.Sleep(2 * time.Second)
		harness.Work(f, f.producer, "e", "r", func(_ context.Context, d *client.Delivery) error {
			if string(d.Data) == "fail" {
				return errors.New("failure")
			}
			d.SetResult(make([]byte, len(d.Data)<<20))
			return nil
		})
		time.Sleep(time.Second)
		f.crashAndRestart()
		for handle, want := range want {
			s, err := f.producer.MessageStatus(f.Context(), handle)
			if got := fmt.Sprint(s.State, " ", s.Reason, " ", s.Error, " ", s.ResultError); got != want || err != nil {
				f.Errorf("got %q, %v, want %q", got, err, want)
			}
		}
	})
}

// The jobs keep moving between the router and the retry service.
func TestResult_CancelsSnoozingJobs(t *testing.T) {
	simulate(t, testseed.Seed(t), builtinBroker, func(w *world) {
		c := w.connect(w.newHost("client"))
		_, err := c.Define(w.Context(), jobQueue, keepResults)
		w.must(err)
		_, err = c.Handle(w.Context(), protocol.DefaultNamespace, "f", func(context.Context, []byte) ([]byte, error) { return nil, client.Snooze(0) })
		w.must(err)
		operator := w.connectAdmin(w.newHost("operator"))
		for age := time.Duration(0); age < 250*time.Millisecond; age += 2 * time.Millisecond {
			handle := harness.Publish(w, c, client.Job(jobQueue, protocol.DefaultNamespace, "f"), "1").Handle
			time.Sleep(age)
			if s, err := c.CancelMessage(w.Context(), handle); s.State != protocol.MessageCancelled {
				w.Errorf("after %v: got %q and %v, want a cancelled job", age, s.State, err)
			}
			id := harness.Publish(w, c, client.Job(jobQueue, protocol.DefaultNamespace, "f"), "1").MessageID
			time.Sleep(age)
			if r, err := mesh.Call(w.Context(), operator, wire.OpCancel, wire.CancelRequest{MessageID: id}); r.Ready+r.Delayed+r.Running != 1 {
				w.Errorf("after %v: got %+v and %v, want one job cancelled by its ID", age, r, err)
			}
		}
	})
}

// The owner's queries reach the retry service only after the message has moved on to the shard's next owner.
func TestStatus_FormerOwnerDoesNotMissMessage(t *testing.T) {
	withQueue(t, func(f *fixture) {
		k := f.work(keepResults)
		receipt := harness.Publish(f, f.producer, client.Queue("e", "r"), "x", client.Delay(time.Minute))
		time.Sleep(time.Minute - time.Second)
		f.awaitOwner(fixtureQueue, nil).current.Load().host.stall(outbound, 7*time.Second)
		var requests sync.WaitGroup
		for range 20 { // either router can receive a request
			requests.Go(func() {
				if _, err := f.producer.MessageStatus(f.Context(), receipt.Handle); err != nil && !isTransient(err) {
					f.Errorf("got %v, want the status of the message", err)
				}
			})
			requests.Go(func() {
				if s, err := f.producer.ExecutionStatus(f.Context(), "e"); s.Finished || err != nil && !isTransient(err) {
					f.Errorf("got %+v and %v, want an unfinished execution", s, err)
				}
			})
		}
		end := k.next(receipt.MessageID, 1)
		requests.Wait()
		end <- nil
		f.wantTotals(totals{acknowledged: 1})
	})
}
