//go:build integration

package artemis_test

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/go-stomp/stomp/v3/frame"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// Every retry waits for its own delay, a short delay overtakes a long one, and scheduled messages
// survive a broker crash without a duplicate.
func TestRetryDelays_AreIndependentAndSurviveBrokerKill(t *testing.T) {
	t.Parallel()
	server := live.StartArtemis(t)
	p := newFixture(t, server, server.URL())
	deliveries, _ := p.work("delays", "tasks", client.MaxRetries(9), client.Backoff(time.Second), client.Concurrency(1))
	due := map[string]time.Time{}
	check := func(d harness.ManualDelivery, data string, attempt int, result error, delay time.Duration) {
		t.Helper()
		if string(d.Data) != data || d.Attempt != attempt {
			t.Fatalf("got attempt %d of %s, want attempt %d of %s", d.Attempt, d.Data, attempt, data)
		}
		if early := time.Until(due[data]); early > 0 {
			t.Errorf("attempt %d of %s was delivered %v early", attempt, data, early)
		}
		due[data] = time.Now().Add(delay)
		d.End <- result
	}
	expect := func(data string, attempt int, result error, delay time.Duration) {
		t.Helper()
		check(harness.Receive(t, data, deliveries), data, attempt, result, delay)
	}
	const long = 40 * time.Second
	p.publish(client.Queue("delays", "tasks"), "long")
	expect("long", 1, client.RetryAfter(errFails, long), long)
	p.publish(client.Queue("delays", "tasks"), "short")
	expect("short", 1, errFails, time.Second)
	expect("short", 2, errFails, 2*time.Second)
	expect("short", 3, client.RetryAfter(errFails, long), long)
	harness.Await(t, "the broker to hold only the two scheduled copies", func() bool {
		q := server.Queues(t)["delays/tasks"]
		return q.Scheduled == 2 && q.Messages == 2
	})
	p.publish(client.Queue("delays", "barrier"), "x") // its confirmation flushes the broker's journal
	server.Kill(t)
	server.Start(t)
	harness.Await(t, "the router to consume again", func() bool {
		return server.Queues(t)["delays/tasks"].Consumers > 0 || len(deliveries) > 0
	})
	// Artemis puts each due message at the front of its queue, so the order of the two retries is
	// defined only if the consumer was back before both were due.
	ordered := time.Now().Before(due["short"])
	if first := harness.Receive(t, "a retry", deliveries); !ordered && string(first.Data) == "short" {
		check(first, "short", 4, nil, 0)
		expect("long", 2, nil, 0)
	} else {
		check(first, "long", 2, nil, 0)
		expect("short", 4, nil, 0)
	}
	harness.Await(t, "the broker's queue to be empty", func() bool { return server.Depth(t, "delays/tasks") == 0 })
	p.awaitSettled("delays", "tasks", 0)
	if n := len(deliveries); n > 0 {
		t.Errorf("got %d duplicate deliveries, want 0", n)
	}
}

const backoff = 100 * time.Millisecond // retry backoff of the load tests

// killPoints lists the frames after which the broker is killed.
var killPoints = []struct {
	name string
	is   func(*frame.Frame) bool
}{
	{"a publish", func(f *frame.Frame) bool { return attemptSent(f) == "1" }},
	{"a settlement", func(f *frame.Frame) bool { return f.Command == frame.ACK }},
	{"a retry", func(f *frame.Frame) bool { return attemptSent(f) == "2" }},
}

// attemptSent returns the attempt header of a SEND to the test queue, or "" for any other frame.
func attemptSent(f *frame.Frame) string {
	if f.Command != frame.SEND || f.Header.Get(frame.Destination) != "/queue/kill/tasks" {
		return ""
	}
	return f.Header.Get(protocol.HeaderAttempt)
}

// The broker is killed under load during a publish, an acknowledgment and a retry. Every confirmed
// message must be handled or dead-lettered, and the number of connections must not grow.
func TestBrokerKill_LosesNoConfirmedMessage(t *testing.T) {
	t.Parallel()
	server := live.StartArtemis(t)
	tap := newTap(t, server)
	tap.stopRecording()
	p := newFixture(t, server, tap.url())
	l := harness.StartLoad(t, p.mesh, "kill", backoff, client.Backoff(backoff))
	harness.Await(t, "all kinds of messages", func() bool {
		q := p.mesh.Queue("kill", "tasks")
		return q.Dead > 0 && q.Counters[wire.CountRetried] > 0 && q.Counters[wire.CountAcknowledged] > 10
	})
	now, _ := server.Connections(t)
	for kill := range harness.Rounds(t, 3*len(killPoints), max(60, harness.Kills(t))) {
		moment := killPoints[kill%len(killPoints)]
		harness.Receive(t, moment.name, tap.notifyOn(moment.is))
		l.Fault(func() {
			server.Kill(t)
			server.Start(t)
		})
		if again, ever := server.Connections(t); ever > 2*now {
			t.Errorf("got %d open and %d total connections after the restart, had %d before", again, ever, now)
		}
		t.Logf("recovered from kill %d", kill+1)
	}
	p.finish(l)
	if ids := tap.Violations(); len(ids) > 0 {
		t.Errorf("stale frames were sent to the broker: %v", ids)
	}
	p.checkNoErrorFrames()
}

// testNetworkFaults cuts, stalls and slows the link to the broker. It checks that no message is
// lost and that there is no reconnect storm.
func testNetworkFaults(t *testing.T, server *live.Artemis) {
	link := harness.NewLink(t, server.Address())
	p := newFixture(t, server, strings.Replace(server.URL(), server.Address(), link.Address(), 1))
	l := harness.StartLoad(t, p.mesh, "link", backoff, client.Backoff(backoff))
	l.Progress(100)
	_, before := server.Connections(t)
	now, _ := server.Connections(t)
	slow := func() { link.Slow(100, 50) }
	for name, fails := range map[string]func(){"cut": link.Cut, "half open": link.HalfOpen, "slow": slow} {
		l.Fault(func() {
			fails()
			if name == "slow" {
				l.Progress(20)
			} else {
				harness.Await(t, "the broker to be unavailable while the link is "+name, func() bool { return !p.mesh.Ready() })
			}
			link.Restore()
		})
	}
	p.finish(l)
	p.purgeDuringOutage(link)
	if _, after := server.Connections(t); after-before > 10*now {
		t.Errorf("reconnect storm: opened %d connections, normally uses %d", after-before, now)
	}
	p.checkNoErrorFrames()
}

// purgeDuringOutage checks that the queue of an execution purged during a broker outage is deleted
// after the broker returns.
func (p *fixture) purgeDuringOutage(link *harness.Link) {
	p.Helper()
	p.publish(client.Queue("purged", "tasks"), "x")
	link.Cut()
	harness.Await(p, "the broker to be unavailable", func() bool { return !p.mesh.Ready() })
	if _, err := p.mesh.Close("purged", true); err != nil {
		p.Fatal(err)
	}
	link.Restore()
	harness.Await(p, "its queue to be gone", func() bool { return p.server.Depth(p, "purged/tasks") == -1 })
}

// finish ends the load and checks that no message was lost or moved to the broker's own DLQ.
func (p *fixture) finish(l *harness.Load) {
	p.Helper()
	l.Finish()
	if n := p.server.Depth(p, "DLQ"); n != 0 {
		p.Errorf("got %d messages in the broker's own DLQ, want 0", n)
	}
}

// The error must contain the broker's address but not its password.
func TestStartup_FailsOnUnreachableBroker(t *testing.T) {
	t.Parallel()
	up := harness.Up(t, filepath.Join(t.TempDir(), "data"), harness.OnArtemis(t, "stomp://waybill:s3cret@127.0.0.1:1")...)
	if code := up.Exit(harness.Timeout); code == 0 {
		t.Error("got exit code 0, want a failure")
	}
	if out := up.Output(); !strings.Contains(out, "127.0.0.1:1") || strings.Contains(out, "s3cret") {
		t.Errorf("unexpected output %q", out)
	}
}

func TestBrokerPolicy_IsBypassedOrRejected(t *testing.T) { //nolint:tparallel // the second subtest changes settings that the first relies on
	t.Parallel()
	server := live.StartArtemis(t)
	t.Run("RedeliveryLimit", func(t *testing.T) { testRedeliveryLimit(t, server) })
	t.Run("Settings", func(t *testing.T) { testUnsafeSettings(t, server) })
}

// testRedeliveryLimit has the broker fail the mesh's connections more often than Artemis's default
// max-delivery-attempts, which broker.xml must raise. The redeliveries must not consume an attempt or
// drop the message.
func testRedeliveryLimit(t *testing.T, server *live.Artemis) {
	const defaultMaxDeliveries = 10
	const rounds = defaultMaxDeliveries + 2
	tap := newTap(t, server)
	p := newFixture(t, server, tap.url())
	deliveries, _ := p.work("bound", "tasks", client.Concurrency(2))
	p.publish(client.Queue("bound", "tasks"), "x")
	for round := range rounds {
		tap.awaitDeliveries(t, "bound/tasks", round+1)
		tap.forceClose(t)
	}
	if n := tap.interruptedConns(); n <= defaultMaxDeliveries {
		t.Errorf("the broker interrupted %d deliveries, want more than %d", n, defaultMaxDeliveries)
	}
	server.Manage(t, nil, "", "addAddressSettings(java.lang.String,java.lang.String)", "narrow/tasks", `{"maxDeliveryAttempts":1}`)
	harness.Await(t, "a warning about the queue's delivery limit", func() bool {
		p.publish(client.Queue("narrow", "tasks"), "x")
		result := p.mesh.Process().Output()
		return strings.Contains(result, "for queue narrow/tasks overrides Waybill") && strings.Contains(result, "max-delivery-attempts is 1")
	})
	d := harness.Receive(t, "the message", deliveries)
	if d.Attempt != 1 {
		t.Errorf("got attempt %d after lost connections, want 1", d.Attempt)
	}
	d.End <- nil
	p.awaitSettled("bound", "tasks", 0)
	if n := server.Depth(t, "DLQ"); n != 0 {
		t.Errorf("got %d messages in the broker's own DLQ, want 0", n)
	}
}

// testUnsafeSettings checks that startup fails on broker settings that override the mesh's retry
// policy, and that the error names the setting.
func testUnsafeSettings(t *testing.T, server *live.Artemis) {
	for setting, json := range map[string]string{
		"max-delivery-attempts": `{"maxDeliveryAttempts":1}`,
		"address-full-policy":   `{"maxDeliveryAttempts":-1,"addressFullMessagePolicy":"DROP"}`,
		"redelivery-delay":      `{"maxDeliveryAttempts":-1,"redeliveryDelay":5000}`,
	} {
		server.Manage(t, nil, "", "addAddressSettings(java.lang.String,java.lang.String)", "#", json)
		up := harness.Up(t, filepath.Join(t.TempDir(), "data"), harness.OnArtemis(t, server.URL())...)
		if code := up.Exit(harness.Timeout); code == 0 || !strings.Contains(up.Output(), setting) {
			t.Errorf("with %s: got exit code %d and output %q", json, code, up.Output())
		}
	}
}
