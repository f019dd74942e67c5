package harness

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const workerEnv = "WAYBILL_TEST_WORKER"

// WorkerSpec configures a worker process.
type WorkerSpec struct {
	URL         string        `json:"url"`
	Execution   string        `json:"execution"` // default: all executions
	Route       string        `json:"route"`
	Topic       string        `json:"topic,omitempty"` // subscribe to this topic instead of a route
	ID          string        `json:"id,omitempty"`    // the ID of the durable topic subscriber
	Group       string        `json:"group,omitempty"` // the consumer group, instead of ID
	Listen      bool          `json:"listen"`          // subscribe to the topic non-durably: only while connected
	Name        string        `json:"name,omitempty"`  // the program name; default: the client's default
	Concurrency int           `json:"concurrency"`     // default: 1
	MaxRetries  int           `json:"max_retries"`     // default: the mesh's
	MaxFailed   int           `json:"max_failed"`      // default: 0
	Backoff     time.Duration `json:"backoff"`         // default: the mesh's
	Window      time.Duration `json:"window"`          // the drain timeout after SIGTERM; default: 0
	FIFO        bool          `json:"fifo"`
	Handler     string        `json:"handler"` // a name from RegisterHandler; default: runPayloadCommand
}

// Payloads that control the default handler, which acknowledges any other payload.
const (
	Hold     = "hold"      // run until canceled, then requeue the message
	FailHold = "fail-hold" // fail the first attempt, then behave like Hold
	Slow     = "slow"      // run for a second, then acknowledge
)

var handlers = map[string]client.Handler{"": runPayloadCommand}

// RegisterHandler registers a handler for worker processes and returns its name. Call it from a
// package-level variable initializer, so that it runs before Main.
func RegisterHandler(name string, h client.Handler) string {
	handlers[name] = h
	return name
}

// Event is a report from a worker process.
type Event struct {
	Ready      bool             `json:"ready,omitempty"` // the worker has registered; the other fields describe a delivery
	ID         string           `json:"id,omitempty"`
	Attempt    int              `json:"attempt,omitempty"`
	MaxRetries int              `json:"max_retries,omitempty"`
	Generation int              `json:"generation,omitempty"`
	Data       string           `json:"data,omitempty"`
	Outcome    protocol.Outcome `json:"outcome,omitempty"` // empty when the handler starts
	EndedAt    time.Time        `json:"ended_at,omitzero"` // set with Outcome
}

// Worker is a worker that runs as a child process, so that tests can kill it.
type Worker struct {
	*Process
	Events chan Event // delivery events; closed when the process exits

	ready chan struct{} // closed when the worker has registered or exited
}

// StartWorker starts a worker process and waits until it has registered.
func StartWorker(t testing.TB, spec WorkerSpec) *Worker {
	t.Helper()
	text, err := json.Marshal(spec)
	if err != nil {
		t.Fatal(err)
	}
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(exe)
	cmd.Env = environment(workerEnv + "=" + string(text))
	read, write, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	w := &Worker{Events: make(chan Event, 65536), ready: make(chan struct{})}
	w.Process = spawn(t, "worker", cmd, write)
	write.Close()
	var reading sync.WaitGroup
	reading.Go(func() { w.read(read) })
	t.Cleanup(func() { w.Kill(); reading.Wait() })
	Receive(t, "a worker's registration", w.ready)
	if w.Ended() {
		t.Fatalf("worker failed to start:\n%s", w.Output())
	}
	return w
}

func (w *Worker) read(from *os.File) {
	defer from.Close()
	defer close(w.Events)
	ready := sync.OnceFunc(func() { close(w.ready) })
	defer ready()
	lines := bufio.NewScanner(from)
	lines.Buffer(nil, 8<<20)
	for lines.Scan() {
		var e Event
		switch err := json.Unmarshal(lines.Bytes(), &e); {
		case err != nil: // truncated by a kill
		case e.Ready:
			ready()
		default:
			w.Events <- e
		}
	}
}

// Delivery waits for the start of the next delivery.
func (w *Worker) Delivery() Event {
	w.t.Helper()
	for {
		e := Receive(w.t, "a delivery to a worker process", w.Events)
		if e.ID == "" {
			w.t.Fatal("the worker process exited")
		}
		if e.Outcome == "" {
			return e
		}
	}
}

// workerMain is the main function of a worker process.
func workerMain(text string) int {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	var spec WorkerSpec
	if err := json.Unmarshal([]byte(text), &spec); err != nil {
		return exitWithError(err)
	}
	opts := []client.Option{client.DrainTimeout(spec.Window)}
	if spec.Name != "" {
		opts = append(opts, client.Name(spec.Name))
	}
	c, err := client.Connect(ctx, spec.URL, opts...)
	if err != nil {
		return exitWithError(err)
	}
	emit := newEventWriter(os.Stdout)
	if err := spec.subscribe(ctx, c, withEvents(emit, handlers[spec.Handler])); err != nil {
		return exitWithError(err)
	}
	emit(Event{Ready: true})
	<-ctx.Done()
	closing, cancel := context.WithTimeout(context.Background(), spec.Window+10*time.Second)
	defer cancel()
	if err := c.Close(closing); err != nil {
		return exitWithError(err)
	}
	return 0
}

func (s WorkerSpec) subscribe(ctx context.Context, c *client.Client, h client.Handler) (err error) {
	opts := s.options()
	switch {
	case s.Topic == "" && s.Execution == "":
		_, err = c.WorkAll(ctx, s.Route, h, opts...)
	case s.Topic == "":
		_, err = c.Work(ctx, s.Execution, s.Route, h, opts...)
	case s.Listen:
		_, err = c.Listen(ctx, s.Topic, h, opts...)
	case s.Group != "":
		_, err = c.Observe(ctx, s.Topic, h, append(opts, client.ConsumerGroup(s.Group))...)
	default:
		_, err = c.Observe(ctx, s.Topic, h, append(opts, client.ObserverID(s.ID))...)
	}
	return err
}

func exitWithError(err error) int {
	fmt.Fprintln(os.Stderr, err)
	return 1
}

// newEventWriter returns a function that writes one event per line. Writes are unbuffered, so they
// survive a kill.
func newEventWriter(to io.Writer) func(Event) {
	var mu sync.Mutex
	return func(e Event) {
		mu.Lock()
		defer mu.Unlock()
		_ = json.NewEncoder(to).Encode(e) //nolint:errchkjson // the test that reads the events may have ended
	}
}

// withEvents wraps h to emit an event when it starts and another when it returns, before the
// outcome is sent to the mesh.
func withEvents(emit func(Event), h client.Handler) client.Handler {
	return func(ctx context.Context, d *client.Delivery) error {
		e := Event{ID: d.ID, Attempt: d.Attempt, MaxRetries: d.MaxRetries, Generation: d.Generation, Data: string(d.Data)}
		emit(e)
		err := h(ctx, d)
		e.EndedAt = time.Now()
		switch {
		case err == nil:
			e.Outcome = protocol.Acknowledged
		case errors.Is(err, ErrReject):
			e.Outcome = protocol.Rejected
		case ctx.Err() != nil:
			e.Outcome = protocol.Cancelled
		default:
			e.Outcome = protocol.Failed
		}
		emit(e)
		return err
	}
}

// ErrReject marks a handler's error as a rejection in the worker's events.
var ErrReject = errors.New("requested rejection")

// runPayloadCommand is the default handler. The payload selects its behavior.
func runPayloadCommand(ctx context.Context, d *client.Delivery) error {
	payload := string(d.Data)
	switch {
	case payload == FailHold && d.Attempt == 1:
		return errors.New("requested failure")
	case payload == Hold, payload == FailHold:
		<-ctx.Done()
		return ctx.Err()
	case payload == Slow:
		return pause(ctx, time.Second)
	default:
		return nil
	}
}

func pause(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s WorkerSpec) options() []client.WorkOption {
	opts := []client.WorkOption{client.Concurrency(max(s.Concurrency, 1))}
	if s.MaxRetries > 0 {
		opts = append(opts, client.MaxRetries(s.MaxRetries))
	}
	if s.Backoff > 0 {
		opts = append(opts, client.Backoff(s.Backoff))
	}
	if s.MaxFailed > 0 {
		opts = append(opts, client.MaxFailed(s.MaxFailed))
	}
	if s.FIFO {
		opts = append(opts, client.FIFO())
	}
	return opts
}
