package single_test

import (
	"bytes"
	"context"
	"maps"
	"math"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// The subtests share one mesh and use separate executions.
func TestMessage_Lifecycle(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	for name, test := range map[string]func(t *testing.T, m *harness.Mesh){
		"content":             keepsContent,
		"dedup":               dedupAllowsRedrive,
		"hugeBackoff":         hugeBackoff,
		"failuresDoNotBlock":  failuresDoNotBlock,
		"execMaxRetries":      execMaxRetries,
		"execRejects":         execRejects,
		"immediateRedriveAll": redriveAndFailAgain,
		"concurrentDLQOps":    concurrentDLQOps,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, m.For(t))
		})
	}
}

// content is the part of a message that must never change.
type content struct {
	headers map[string]string
	data    []byte
}

func all256() []byte {
	b := make([]byte, 256)
	for i := range b {
		b[i] = byte(i)
	}
	return b
}

// Payload and headers are the same bytes in every attempt, in the dead letter
// and after a redrive.
func keepsContent(t *testing.T, m *harness.Mesh) {
	c := m.Connect()
	received := make(chan content, 1)
	work(t, c, "content", "r", func(_ context.Context, d *client.Delivery) error {
		received <- content{d.Headers(), bytes.Clone(d.Data)}
		switch {
		case d.Generation > 0:
			return nil
		case d.Attempt == 1:
			return errOnPurpose
		default:
			return client.Reject(errOnPurpose)
		}
	}, client.Concurrency(1), client.Backoff(time.Millisecond))
	headers := map[string]string{
		"X-Text": "ä b", "x-empty": "", "x-correlation-id": "own", "traceparent": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
		"x-binary": "\x01\x7f\xc3\x28\xff", "X-Tab": "a\tb", "X-CASE": "1", "x-case": "2",
	}
	var opts []client.PublishOption
	for name, value := range headers {
		opts = append(opts, client.Header(name, value))
	}
	for name, data := range map[string][]byte{
		"empty": {}, "null": []byte("null"), "binary": all256(), "large": bytes.Repeat([]byte("0123456789abcdef"), protocol.DefaultMaxPayload/16),
	} {
		id := publish(t, c, "content", "r", data, opts...)
		want := content{headers, data}
		for _, when := range []string{"first", "again"} {
			wantContent(t, name+" "+when, harness.Receive(t, "a delivery", received), want)
		}
		harness.Await(t, "the message to be dead-lettered", func() bool { return m.Queue("content", "r").Dead == 1 })
		if letter := m.DeadLetter(id); !bytes.Equal(letter.Payload, data) || letter.Headers["X-Text"][0] != "ä b" || letter.SizeBytes != len(data) {
			t.Errorf("%s: dead letter with headers %v and %d bytes (%d)", name, letter.Headers, len(letter.Payload), letter.SizeBytes)
		}
		if n, err := m.Redrive(wire.DLQOpRequest{MessageID: id}); n != 1 || err != nil {
			t.Fatalf("%s: redriven %d, %v", name, n, err)
		}
		wantContent(t, name+" redriven", harness.Receive(t, "a delivery", received), want)
	}
}

func wantContent(t *testing.T, when string, got, want content) {
	t.Helper()
	if !bytes.Equal(got.data, want.data) {
		t.Errorf("%s: payload of %d bytes, want %d", when, len(got.data), len(want.data))
	}
	if !maps.Equal(got.headers, want.headers) {
		t.Errorf("%s: headers %q, want %q", when, got.headers, want.headers)
	}
}

// A message with a dedup id is not treated as its own duplicate when it is retried or redriven.
func dedupAllowsRedrive(t *testing.T, m *harness.Mesh) {
	c := m.Connect()
	h := newManualHandler()
	work(t, c, "dedup", "r", h.run, client.Backoff(time.Millisecond))
	id := publish(t, c, "dedup", "r", []byte("x"), client.DedupID("one"))
	wantDelivery(t, h.next(t), id, 1, 0)
	h.results <- errOnPurpose
	wantDelivery(t, h.next(t), id, 2, 0)
	h.results <- client.Reject(errOnPurpose)
	harness.Await(t, "the message to be dead-lettered", func() bool { return m.Queue("dedup", "r").Dead == 1 })
	if n, err := m.Redrive(wire.DLQOpRequest{MessageID: id}); n != 1 || err != nil {
		t.Fatalf("redriven: %d, %v", n, err)
	}
	wantDelivery(t, h.next(t), id, 1, 1)
	h.results <- nil
	if again := publish(t, c, "dedup", "r", []byte("x"), client.DedupID("one")); again != id {
		t.Errorf("a duplicate has the id %s, want %s", again, id)
	}
	m.AwaitIdle("dedup", harness.Timeout)
	h.wantNone(t)
}

// The maximum backoff does not overflow into the past, and a larger one is rejected.
func hugeBackoff(t *testing.T, m *harness.Mesh) {
	const largest = 365 * 24 * time.Hour
	c := m.Connect()
	h := newManualHandler()
	_, err := c.Work(t.Context(), "huge", "r", h.run, client.Backoff(math.MaxInt64))
	wantCode(t, "backoff above the maximum", err, protocol.CodeInvalidArgs)
	work(t, c, "huge", "r", h.run, client.Backoff(largest), client.MaxRetries(protocol.MaxMaxRetries))
	publish(t, c, "huge", "r", nil)
	h.next(t)
	h.results <- errOnPurpose
	harness.Await(t, "the message to be delayed", func() bool { return m.Queue("huge", "r").Delayed == 1 })
	h.wantNone(t)
}

// Messages in backoff do not use concurrency slots.
func failuresDoNotBlock(t *testing.T, m *harness.Mesh) {
	const concurrency, fresh = 2, 100
	c := m.Connect()
	handled := make(chan struct{}, fresh)
	work(t, c, "fresh", "r", func(_ context.Context, d *client.Delivery) error {
		if string(d.Data) == "fails" {
			return errOnPurpose
		}
		handled <- struct{}{}
		return nil
	}, client.Concurrency(concurrency), client.Backoff(time.Hour))
	for range 2 * concurrency {
		publish(t, c, "fresh", "r", []byte("fails"))
	}
	for range fresh {
		publish(t, c, "fresh", "r", []byte("fresh"))
	}
	for range fresh {
		harness.Receive(t, "a new message", handled)
	}
}

// `waybill work --exec` makes exactly --max-retries attempts.
func execMaxRetries(t *testing.T, m *harness.Mesh) {
	for _, maxAttempts := range []string{"1", "2", "5"} {
		execution := "budget-" + maxAttempts
		log := filepath.Join(t.TempDir(), "log")
		m.Spawn("work", execution, "r", "--max-retries", maxAttempts, "--backoff", "1ms",
			"--exec", "echo $WAYBILL_ATTEMPT >> "+log+"; echo why >&2; exit 3")
		if result := m.Run("pub", "queue", execution, "r", "x"); result.Code != 0 {
			t.Fatalf("%+v", result)
		}
		harness.Await(t, "the message to be dead-lettered", func() bool { return m.Queue(execution, "r").Dead == 1 })
		written, err := os.ReadFile(log)
		if want := attempts[maxAttempts]; err != nil || string(written) != want {
			t.Errorf("--max-retries %s: got attempts %q, want %q (%v)", maxAttempts, written, want, err)
		}
		if letter := m.DeadLetters("/queue/" + execution + "/r")[0]; !strings.Contains(letter.Error, "why") || letter.Reason != protocol.ReasonFailed {
			t.Errorf("--max-retries %s: unexpected dead letter %+v", maxAttempts, letter)
		}
	}
}

var attempts = map[string]string{"1": "1\n", "2": "1\n2\n", "5": "1\n2\n3\n4\n5\n"}

// Exit code 65 rejects the message.
func execRejects(t *testing.T, m *harness.Mesh) {
	m.Spawn("work", "rejects", "r", "--exec", "exit 65")
	m.Run("pub", "queue", "rejects", "r", "x")
	harness.Await(t, "the message to be dead-lettered", func() bool { return m.Queue("rejects", "r").Dead == 1 })
	if letter := m.DeadLetters("/queue/rejects/r")[0]; letter.Attempts != 1 || letter.Reason != protocol.ReasonRejected {
		t.Errorf("dead letter %+v", letter)
	}
	if result := m.Run("dlq", "ls", "rejects/r", "--json"); !strings.Contains(result.Stdout, "/queue/rejects/r") {
		t.Errorf("dlq ls: %+v", result)
	}
}

// A bulk redrive covers only the dead letters that existed when it started, so it terminates even
// if every message fails again immediately.
func redriveAndFailAgain(t *testing.T, m *harness.Mesh) {
	const messages = 500
	c := m.Connect()
	work(t, c, "again", "r", func(context.Context, *client.Delivery) error { return client.Reject(errOnPurpose) }, client.Concurrency(50))
	for range messages {
		publish(t, c, "again", "r", nil)
	}
	dead := func() bool { return m.Queue("again", "r").Dead == messages }
	harness.Await(t, "all messages to be dead-lettered", dead)
	if n, err := m.Redrive(wire.DLQOpRequest{Queue: "/queue/again/r"}); n != messages || err != nil {
		t.Errorf("redriven %d, %v", n, err)
	}
	m.AwaitIdle("again", harness.Timeout)
	for _, letter := range m.DeadLetters("/queue/again/r") {
		if letter.Generation != 1 {
			t.Errorf("%s has generation %d, want 1", letter.MessageID, letter.Generation)
		}
	}
	if !dead() {
		t.Errorf("not all are dead again: %+v", m.Queue("again", "r"))
	}
	counters := m.Queue("again", "r").Counters
	if counters[wire.CountRedriven] != messages || counters[wire.CountDeadLettered] != 2*messages {
		t.Errorf("unexpected counters %v", counters)
	}
}

// When two redrives and a discard run concurrently, each dead letter is affected by exactly one of
// them.
func concurrentDLQOps(t *testing.T, m *harness.Mesh) {
	const messages = 2000
	c := m.Connect()
	var handled atomic.Int64
	work(t, c, "operators", "r", func(_ context.Context, d *client.Delivery) error {
		if d.Generation == 0 {
			return client.Reject(errOnPurpose)
		}
		handled.Add(1)
		return nil
	}, client.Concurrency(100))
	all := make([]client.Message, messages)
	for i := range all {
		all[i].To = client.Queue("operators", "r")
	}
	if _, err := c.PublishMany(t.Context(), all); err != nil {
		t.Fatal(err)
	}
	harness.Await(t, "all messages to be dead-lettered", func() bool { return m.Queue("operators", "r").Dead == messages })
	var redriven, discarded atomic.Int64
	var acting sync.WaitGroup
	for i, act := range []func(wire.DLQOpRequest) (int64, error){m.Redrive, m.Discard, m.Redrive} {
		acting.Go(func() {
			n, err := act(wire.DLQOpRequest{Queue: "/queue/operators/r"})
			if err != nil {
				t.Error(err)
			}
			[]*atomic.Int64{&redriven, &discarded, &redriven}[i].Add(n)
		})
	}
	acting.Wait()
	q := m.AwaitIdle("operators", harness.Timeout)["/queue/operators/r"]
	t.Logf("%d redriven, %d discarded", redriven.Load(), discarded.Load())
	if redriven.Load()+discarded.Load() != messages || handled.Load() != redriven.Load() || q.Dead != 0 {
		t.Errorf("%d redriven, %d of them handled, %d discarded, of %d; %d are dead", redriven.Load(), handled.Load(), discarded.Load(), messages, q.Dead)
	}
}
