//go:build integration

package chaos_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// finishOnRabbitMQ stops the load and waits for the mesh to settle. It checks that every message is
// accounted for and that RabbitMQ's queue depths match the mesh's.
func finishOnRabbitMQ(l *load, amqpURL string) {
	l.t.Helper()
	l.stop()
	l.running.Wait()
	harness.Await(l.t, "the mesh is ready", func() bool { return readinessError(l.t, l.mesh) == "" })
	l.audit.CheckAtLeastOnce(l.t, l.mesh, l.executions())
	l.mesh.NothingMissing()
	conn, err := amqp.Dial(amqpURL)
	if err != nil {
		l.t.Fatal(err)
	}
	defer conn.Close()
	ch, err := conn.Channel()
	if err != nil {
		l.t.Fatal(err)
	}
	for _, q := range l.mesh.Queues(l.executions()) {
		name := "queue:" + q.Execution + ":" + q.Route
		letters := map[string]bool{}
		for _, letter := range l.mesh.DeadLetters(q.Queue) {
			letters[fmt.Sprint(letter.MessageID, letter.Generation)] = true
		}
		for place, want := range map[string]int{name: 0, name + ".dlq": len(letters)} {
			harness.Await(l.t, "the router to close its scan of "+place, func() bool {
				got, err := harness.RabbitMQDepth(l.t, ch, place)
				return err != nil || got >= want
			})
			if got, err := harness.RabbitMQDepth(l.t, ch, place); err != nil || got != want {
				l.t.Errorf("%s holds %d messages, want %d (%v)", place, got, want, err)
			}
		}
	}
}

func TestRabbitMQ_NetworkFaultsLoseNothing(t *testing.T) { //nolint:tparallel // the faults share one link and must run sequentially
	t.Parallel()
	r := live.SharedRabbitMQ(t)
	at := r.VirtualHost(t)
	link := harness.NewLink(t, r.Address())
	mesh := harness.Start(t, harness.OnRabbitMQ(t, strings.Replace(at, r.Address(), link.Address(), 1))...)
	shows := func(l *load) {
		harness.Await(l.t, "the failing link shows in /readyz", func() bool { return strings.Contains(readinessError(l.t, mesh), "rabbitmq") })
	}
	for _, c := range []struct {
		name  string
		fail  func()
		until func(*load)
	}{
		{"cut", link.Cut, shows},
		{"half-open", link.HalfOpen, shows},
		{"slow", func() { link.Slow(50, 200) }, func(l *load) { l.progress(100) }},
	} {
		t.Run(c.name, func(t *testing.T) {
			l := &load{t: t, mesh: mesh.For(t), execution: c.name, decide: scriptedOutcome, duration: handlerDuration}
			l.start()
			l.progress(300)
			l.fault(func() {
				c.fail()
				c.until(l)
				link.Restore()
			})
			finishOnRabbitMQ(l, at)
		})
	}
}

// The broker is killed while a publish, an acknowledgment and a retry are all in progress. Every
// confirmed publish must end up acknowledged or dead-lettered, and no retry delay may be shortened.
func TestRabbitMQ_BrokerKillLosesNothing(t *testing.T) {
	t.Parallel()
	r := live.StartRabbitMQ(t)
	at := r.VirtualHost(t)
	through := newAMQPTap(t, r.Address())
	args := harness.OnRabbitMQ(t, strings.Replace(at, r.Address(), through.Address(), 1))
	m := harness.Start(t, args...)
	l := &load{t: t, mesh: m, execution: "killed", decide: scriptedOutcome, duration: handlerDuration}
	l.start()
	d := startDelayProbe(l)
	l.progress(300)
	for kill := range harness.Rounds(t, 3, harness.Kills(t)) {
		l.progress(1 + harness.Random(t).Int64N(1000))
		d.publish()
		harness.Receive(t, "a publish, a settlement and a retry at once", through.whenBusy())
		l.fault(func() {
			r.Kill(t)
			through.reset()
			r.Start(t)
		})
		t.Logf("recovered from kill %d", kill+1)
	}
	finishOnRabbitMQ(l, at)
	d.finish()
	checkStopAndStartWithoutBroker(t, r, m, args, through.Address())
}

// checkStopAndStartWithoutBroker checks that a mesh shuts down cleanly during a broker outage and
// then fails to start with an error that names the broker's address.
func checkStopAndStartWithoutBroker(t *testing.T, r *live.RabbitMQ, m *harness.Mesh, args []string, address string) {
	t.Helper()
	r.Kill(t)
	m.Terminate()
	if code := m.Exit(harness.Timeout); code != 0 {
		t.Errorf("shutdown without the broker: got exit code %d, want 0", code)
	}
	again := harness.Up(t, m.Data, args...)
	if code := again.Exit(harness.Timeout); code == 0 || !strings.Contains(again.Output(), address) {
		t.Errorf("startup without the broker: got exit code %d, want a failure with its address:\n%s", code, again.Output())
	}
}

// delayProbe checks that retry delays of 1, 2 and 4 seconds are never shortened.
type delayProbe struct {
	l         *load
	execution string

	mu     sync.Mutex
	tried  map[string]map[int]time.Time // end time by message id and attempt
	ended  map[string]bool
	wanted []string
}

const probeAttempts = 4

func startDelayProbe(l *load) *delayProbe {
	l.t.Helper()
	d := &delayProbe{l: l, execution: l.execution + "-delays", tried: make(map[string]map[int]time.Time), ended: make(map[string]bool)}
	_, err := l.client.Work(l.t.Context(), d.execution, route(0), d.handle, client.Backoff(time.Second), client.MaxRetries(probeAttempts))
	if err != nil {
		l.t.Fatal(err)
	}
	d.publish()
	return d
}

// publish adds three messages that fail on every attempt but the last.
func (d *delayProbe) publish() {
	d.l.t.Helper()
	for range 3 {
		r, err := d.l.client.Publish(d.l.t.Context(), client.Queue(d.execution, route(0)), nil)
		if err != nil {
			d.l.t.Fatal(err)
		}
		d.wanted = append(d.wanted, r.MessageID)
	}
}

func (d *delayProbe) handle(_ context.Context, m *client.Delivery) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if before, known := d.tried[m.ID][m.Attempt-1]; known {
		if waited, delay := time.Since(before), time.Second<<m.Attempt>>2; waited < delay {
			d.l.t.Errorf("attempt %d came after %v, want at least %v", m.Attempt, waited, delay)
		}
	}
	if m.Attempt == probeAttempts {
		d.ended[m.ID] = true
		return nil
	}
	if d.tried[m.ID] == nil {
		d.tried[m.ID] = make(map[int]time.Time)
	}
	if _, repeated := d.tried[m.ID][m.Attempt]; !repeated { // keep the first failure time: its retry may already be scheduled
		d.tried[m.ID][m.Attempt] = time.Now()
	}
	return errScripted
}

// finish waits for the probe's messages to settle and checks that each reached its last attempt.
func (d *delayProbe) finish() {
	d.l.t.Helper()
	d.l.mesh.AwaitIdle(d.execution, harness.Timeout)
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, id := range d.wanted {
		if !d.ended[id] {
			d.l.t.Errorf("message %s did not reach its last attempt: %v", id, d.tried[id])
		}
	}
}

// readinessError returns the status and body of /readyz, or "" if the mesh and its brokers are ready.
func readinessError(t *testing.T, m *harness.Mesh) string {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, m.HTTP+"/readyz", http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	request.Close = true
	answer, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	if err != nil {
		t.Fatal(err)
	}
	if answer.StatusCode == http.StatusOK && !strings.Contains(string(text), harness.BrokerOutage) {
		return ""
	}
	return strconv.Itoa(answer.StatusCode) + " " + string(text)
}
