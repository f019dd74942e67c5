//go:build integration

// Package polyglot_test runs the same scenarios against the Go, Python and TypeScript SDKs on real
// meshes. Each SDK is controlled through a driver program; see testdata/README.md.
package polyglot_test

import (
	"bytes"
	"encoding/json"
	"io"
	"maps"
	"os"
	"os/exec"
	"sync"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestMain(m *testing.M) {
	if os.Getenv(goDriverEnv) != "" {
		os.Exit(goDriverMain())
	}
	if os.Getenv(goShopEnv) != "" {
		os.Exit(goShopMain())
	}
	if os.Getenv(goRunsEnv) != "" {
		os.Exit(goRunsMain())
	}
	harness.Main(m)
}

// language is an SDK under test.
type language struct {
	name string
	// command returns the command that starts the SDK's driver.
	command func(t *testing.T) *exec.Cmd
}

var languages = []language{
	{"go", goDriver},
	{"python", pythonDriver},
	{"python-sync", pythonSyncDriver},
	{"typescript", typescriptDriver},
}

func forEachLanguage(t *testing.T, test func(t *testing.T, l *language)) {
	for i := range languages {
		l := &languages[i]
		t.Run(l.name, func(t *testing.T) {
			t.Parallel()
			test(t, l)
		})
	}
}

// object is a JSON object in a command.
type object = map[string]any

// with returns a copy of o that also has the fields of more.
func with(o, more object) object {
	merged := object{}
	maps.Copy(merged, o)
	maps.Copy(merged, more)
	return merged
}

// instruction is a message payload that selects the behavior of a driver's handler.
type instruction struct {
	Do      string          `json:"do"`
	Name    string          `json:"name"`
	Times   int             `json:"times,omitempty"`
	DelayMs int             `json:"delay_ms,omitempty"`
	Command json.RawMessage `json:"command,omitempty"`
	Emit    json.RawMessage `json:"emit,omitempty"`
}

func (i instruction) String() string { return string(encode(i)) }

// ok returns the payload of a message whose handler succeeds.
func ok(name string) string { return instruction{Do: "ok", Name: name}.String() }

func encode(v any) json.RawMessage {
	text, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return text
}

// routeCounts holds the published, acknowledged and dead messages of each route of an execution.
type routeCounts map[string][3]int64

// event is a line that a driver prints: a reply, a handler event or a span.
type event struct {
	Event string `json:"event"`

	Seq       int           `json:"seq,omitempty"`
	Code      protocol.Code `json:"code,omitempty"`
	Error     string        `json:"error,omitempty"`
	MessageID string        `json:"message_id,omitempty"`
	Duplicate bool          `json:"duplicate,omitempty"`
	KeyHeld   bool          `json:"key_held,omitempty"`
	Replaced  string        `json:"replaced,omitempty"`
	Listeners int           `json:"listeners,omitempty"`
	Results   []event       `json:"results,omitempty"`
	Changed   bool          `json:"changed,omitempty"`
	Output    string        `json:"output,omitempty"`

	State  protocol.ExecutionState `json:"state,omitempty"`
	Routes routeCounts             `json:"routes,omitempty"`

	Ref        string `json:"ref,omitempty"`
	Name       string `json:"name,omitempty"`
	Execution  string `json:"execution,omitempty"`
	TraceID    string `json:"trace_id,omitempty"`
	ID         string `json:"id,omitempty"`
	Attempt    int    `json:"attempt,omitempty"`
	MaxRetries int    `json:"max_retries,omitempty"`
	Group      string `json:"group,omitempty"`
	Priority   int    `json:"priority,omitempty"`
	Receipt    string `json:"receipt,omitempty"`
	Header     string `json:"header,omitempty"`
	Result     *event `json:"result,omitempty"`

	Kind       string   `json:"kind,omitempty"`
	SpanID     string   `json:"span_id,omitempty"`
	ParentID   string   `json:"parent_id,omitempty"`
	Links      []string `json:"links,omitempty"`
	Failed     bool     `json:"failed,omitempty"`
	Attributes object   `json:"attributes,omitempty"`
}

func (e event) String() string { return string(encode(e)) }

const maxLoggedEvents = 100

// driver is a running driver process. It is not safe for concurrent use.
type driver struct {
	*harness.Process

	t      *testing.T
	stdin  io.Writer
	stdout *lineBuffer
	seq    int
	seen   []event
}

// lineBuffer collects a driver's output. It is safe for concurrent use.
type lineBuffer struct {
	mu   sync.Mutex
	text []byte
}

func (b *lineBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.text = append(b.text, p...)
	return len(p), nil
}

// take removes and returns the complete lines.
func (b *lineBuffer) take() []byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	end := bytes.LastIndexByte(b.text, '\n') + 1
	lines := b.text[:end]
	b.text = b.text[end:]
	return lines
}

// launch starts a driver without connecting it.
func (l *language) launch(t *testing.T) *driver {
	t.Helper()
	cmd := l.command(t)
	stdin, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	d := &driver{t: t, stdin: stdin, stdout: &lineBuffer{}}
	d.Process = harness.ProgramWithStdout(t, l.name, cmd, d.stdout)
	t.Cleanup(func() {
		if all := d.events(); t.Failed() {
			t.Logf("last events of %s: %v", l.name, all[max(0, len(all)-maxLoggedEvents):])
		}
	})
	return d
}

// start starts a driver and connects it to url, with the additional fields of the connect command.
func (l *language) start(t *testing.T, url string, options object) *driver {
	t.Helper()
	d := l.launch(t)
	d.must("connect", with(object{"url": url}, options))
	return d
}

// send sends a command and returns its sequence number.
func (d *driver) send(op string, fields object) int {
	d.t.Helper()
	d.seq++
	if _, err := d.stdin.Write(append(encode(with(fields, object{"op": op, "seq": d.seq})), '\n')); err != nil {
		d.t.Fatalf("failed to send %s to the driver: %v", op, err)
	}
	return d.seq
}

// reply waits for the reply to a command.
func (d *driver) reply(seq int) event {
	d.t.Helper()
	return d.await("a reply", func(e event) bool { return e.Event == "reply" && e.Seq == seq })
}

// do runs a command and returns its reply, which may be an error.
func (d *driver) do(op string, fields object) event {
	d.t.Helper()
	return d.reply(d.send(op, fields))
}

// must runs a command and fails the test if the reply is an error.
func (d *driver) must(op string, fields object) event {
	d.t.Helper()
	e := d.do(op, fields)
	if e.Code != "" || e.Error != "" {
		d.t.Fatalf("%s %s: got %s: %s, want no error", op, encode(fields), e.Code, e.Error)
	}
	return e
}

// mustFail runs a command and reports an error unless it fails with the given code.
func (d *driver) mustFail(want protocol.Code, op string, fields object) event {
	d.t.Helper()
	e := d.do(op, fields)
	if e.Code != want {
		d.t.Errorf("%s %.300s: got %s, want %s", op, encode(fields), e, want)
	}
	return e
}

// work subscribes to a route. The route is also the subscription's ref.
func (d *driver) work(execution, route string, options object) {
	d.t.Helper()
	d.must("subscribe", object{"ref": route, "kind": "work", "execution": execution, "route": route, "options": with(options, nil)})
}

// observe subscribes to a topic with an observer id. It retries while the mesh has not yet noticed that
// the id's previous holder is gone.
func (d *driver) observe(topic, id string, options object) {
	d.t.Helper()
	command := object{"ref": id, "kind": "observe", "topic": topic, "options": with(object{"observer_id": id}, options)}
	var e event
	harness.Await(d.t, "the observer id to be free", func() bool {
		e = d.do("subscribe", command)
		return e.Code != protocol.CodeObserverIDConflict
	})
	if e.Code != "" {
		d.t.Fatalf("observe %s: got %s, want no error", topic, e)
	}
}

func (d *driver) release(name string) {
	d.t.Helper()
	d.must("release", object{"name": name})
}

// shutDown sends SIGTERM and requires a successful exit.
func (d *driver) shutDown() {
	d.t.Helper()
	d.Terminate()
	d.awaitExit()
}

func (d *driver) awaitExit() {
	d.t.Helper()
	if code := d.Exit(harness.Timeout); code != 0 {
		d.t.Errorf("got exit code %d, want 0", code)
	}
}

// events returns the events printed so far.
func (d *driver) events() []event {
	for line := range bytes.Lines(d.stdout.take()) {
		var e event
		if err := json.Unmarshal(line, &e); err != nil {
			d.t.Errorf("got the line %q from the driver, want an event: %v", line, err)
		}
		d.seen = append(d.seen, e)
	}
	return d.seen
}

// await waits for and returns the first event that matches wanted.
func (d *driver) await(what string, wanted func(event) bool) event {
	d.t.Helper()
	next := 0
	harness.Await(d.t, what, func() bool {
		ended := d.Ended()
		for all := d.events(); next < len(all); next++ {
			if wanted(all[next]) {
				return true
			}
		}
		if ended {
			d.t.Fatalf("the driver exited while the test waited for %s", what)
		}
		return false
	})
	return d.seen[next]
}

// awaitHandler waits for a start, end or cancelled event of an attempt of the named message.
func (d *driver) awaitHandler(kind, name string, attempt int) event {
	d.t.Helper()
	return d.await("the "+kind+" event of "+name, func(e event) bool { return e.Event == kind && e.Name == name && e.Attempt == attempt })
}

func (d *driver) awaitStart(name string, attempt int) event {
	d.t.Helper()
	return d.awaitHandler("start", name, attempt)
}

func (d *driver) awaitEnd(name string, attempt int) event {
	d.t.Helper()
	return d.awaitHandler("end", name, attempt)
}

// checkStarts reports an error unless the handler has started exactly want times for the named message.
func (d *driver) checkStarts(name string, want int) {
	d.t.Helper()
	got := 0
	for _, e := range d.events() {
		if e.Event == "start" && e.Name == name {
			got++
		}
	}
	if got != want {
		d.t.Errorf("the handler of %s started %d times, want %d", name, got, want)
	}
}

// queue returns the destination of a route in a command.
func queue(execution, route string) object { return object{"execution": execution, "route": route} }

// publish publishes an instruction with the test's own client.
func publish(t *testing.T, c *client.Client, to client.Destination, i instruction) *client.Receipt {
	t.Helper()
	return harness.Publish(t, c, to, i.String(), client.Header("x-test", "of "+i.Name))
}

func awaitCounters(t *testing.T, m *harness.Mesh, execution, route string, want map[string]uint64) {
	t.Helper()
	harness.Await(t, "the counters "+string(encode(want)), func() bool {
		got := m.Queue(execution, route).Counters
		for name, n := range want {
			if got[name] != n {
				return false
			}
		}
		return true
	})
}
