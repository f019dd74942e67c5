//go:build integration

package polyglot_test

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/test/harness"
)

var workerIsReady = regexp.MustCompile("worker is ready")

// Version 2 of the application adds a parameter and a nested field, changes max_retries and removes the timeout.
const (
	optionsV1 = "max_retries 1 (declaration), timeout_ms 600000 (declaration)"
	optionsV2 = "max_retries 5 (declaration), timeout_ms 1800000 (default)"
)

// orderKeys are the FIFO groups. The part before the slash is the execution of a stage's message, or "job".
var orderKeys = []string{"job/a", "job/b", "job/c", "run-1/a", "run-1/b", "run-2/a", "run-3/a"}

// The test is not parallel, because a cluster under load needs both cores.
func TestApp_DeploysAndRollsBack(t *testing.T) {
	for _, language := range []string{"go", "python", "typescript"} {
		t.Run(language, func(t *testing.T) {
			d := newDeployment(t, language)
			oldProducer, newProducer := d.startProducer(1), d.startProducer(2)
			d.producers = []*orderProducer{oldProducer}
			first, second := d.startWorker(1), d.startWorker(1)

			// The new producer precedes the new workers, which is the worse order.
			d.producers = []*orderProducer{oldProducer, newProducer}
			d.loadUntil("a status that reports the new messages", func() bool {
				return d.mesh.QueueNamed("/jobs/shop.charge").Incompatible != nil && d.mesh.Queue("run-1", "shop.pack").Incompatible != nil
			})
			d.checkOptions(optionsV1)
			first = d.replaceWorker(first, 2)
			d.checkOptions(optionsV2)
			second = d.replaceWorker(second, 2)
			d.producers[0] = d.startProducer(1)
			d.drainUnderLoad()
			d.checkOptions(optionsV2)

			// A rollback applies once the last worker of version 2 has stopped.
			first = d.replaceWorker(first, 1)
			d.checkOptions(optionsV2)
			d.producers = []*orderProducer{oldProducer}
			second = d.replaceWorker(second, 1)
			d.loadUntil("the rollback of the options", func() bool { return d.options("shop.charge") == optionsV1 })

			// A canary's options end with the canary.
			canary := d.startWorker(2)
			d.checkOptions(optionsV2)
			stopProgram(t, canary)
			d.loadUntil("the options of version 1", func() bool { return d.options("shop.charge") == optionsV1 })

			harness.Await(t, "the last message", func() bool { return d.hasHandled(d.rounds) })
			stopProgram(t, first)
			stopProgram(t, second)
			d.checkOptions(optionsV1)
			d.checkMessages()
		})
	}
}

// deployment runs versions of the application shop on a secured cluster. A producer enqueues each line of its input,
// "KEY NUMBER LOCALE COLOR", where "-" omits a value. A handler appends that line and its attempt to the journal.
type deployment struct {
	t         *testing.T
	language  string
	dir       string // the credentials and the journal
	mesh      *harness.Mesh
	producers []*orderProducer // take turns, so that each group mixes the versions
	rounds    int
	want      map[string][]string // the journal's lines, by key
}

type orderProducer struct {
	version  int
	input    io.Writer
	receipts *bufio.Scanner
}

func newDeployment(t *testing.T, language string) *deployment {
	t.Helper()
	d := &deployment{t: t, language: language, dir: t.TempDir(), want: map[string][]string{}}
	appProducer(t, language, "shop") // installs the tools before the cluster starts
	runToEnd(t, exec.Command(harness.Binary(t), "init", "--dir", d.dir))
	harness.WriteFiles(t, d.dir, map[string][]byte{"journal": nil})
	nodes := harness.StartNodes(t, harness.NodeOptions{Secured: true, Args: []string{"--config", filepath.Join(d.dir, "waybill.yaml")}})
	nodes.LogIn(harness.Logins{Service: d.login("service"), Admin: d.login("admin")})
	nodes.AwaitReplicated()
	d.mesh = nodes.Mesh
	for _, role := range []string{"worker", "producer"} {
		d.administer("user", "add", role, "--role", role, "--application", "shop", "--dir", d.dir)
	}
	return d
}

func (d *deployment) login(user string) natsauth.Options {
	return natsauth.Options{NKey: filepath.Join(d.dir, user+".nk"), CA: filepath.Join(d.dir, "ca.pem")}
}

func (d *deployment) administer(args ...string) string {
	d.t.Helper()
	r := d.mesh.Run(args...)
	if r.Code != 0 {
		d.t.Fatalf("waybill %v: got %+v, want success", args, r)
	}
	return r.Stdout
}

func (d *deployment) start(cmd *exec.Cmd, role string, version int, stdout io.Writer) *harness.Process {
	login := d.login(role)
	cmd.Env = append(cmd.Environ(), "WAYBILL_NATS="+d.mesh.URL, "NATS_NKEY="+login.NKey, "NATS_CA="+login.CA,
		fmt.Sprint("VERSION=", version), "JOURNAL="+filepath.Join(d.dir, "journal"), goShopEnv+"="+role)
	return harness.ProgramWithStdout(d.t, fmt.Sprint(role, " v", version), cmd, stdout)
}

func (d *deployment) startProducer(version int) *orderProducer {
	cmd := appProducer(d.t, d.language, "shop")
	input, err := cmd.StdinPipe()
	if err != nil {
		d.t.Fatal(err)
	}
	receipts, stdout, err := os.Pipe()
	if err != nil {
		d.t.Fatal(err)
	}
	defer stdout.Close()
	d.t.Cleanup(func() { receipts.Close() })
	d.start(cmd, "producer", version, stdout)
	return &orderProducer{version: version, input: input, receipts: bufio.NewScanner(receipts)}
}

func (d *deployment) startWorker(version int) *harness.Process {
	p := d.start(appWorker(d.t, d.language, "shop"), "worker", version, nil)
	d.loadUntil("the start of a worker", func() bool { return p.Ended() || workerIsReady.MatchString(p.Output()) })
	p.AwaitOutput(workerIsReady)
	return p
}

// replaceWorker starts a worker, and stops the old one once the messages that precede the new one have been handled.
func (d *deployment) replaceWorker(old *harness.Process, version int) *harness.Process {
	p := d.startWorker(version)
	d.drainUnderLoad()
	old.Terminate()
	d.loadUntil("the exit of a worker", old.Ended)
	if code := old.Exit(harness.Timeout); code != 0 {
		d.t.Errorf("got exit code %d from a worker, want 0", code)
	}
	return p
}

// drainUnderLoad enqueues until the messages that were stored before the call have been handled.
func (d *deployment) drainUnderLoad() {
	d.t.Helper()
	rounds := d.rounds
	d.loadUntil("the end of the backlog", func() bool { return d.hasHandled(rounds) })
}

// loadUntil enqueues without a pause until isDone returns true.
func (d *deployment) loadUntil(event string, isDone func() bool) {
	d.t.Helper()
	for deadline := time.Now().Add(harness.Timeout); time.Now().Before(deadline); {
		for range 12 {
			d.enqueueRound()
		}
		if isDone() {
			return
		}
	}
	d.t.Fatalf("timed out waiting for %s", event)
}

// enqueueRound stores one message in each group.
func (d *deployment) enqueueRound() {
	p, additions := d.producers[d.rounds%len(d.producers)], "- -"
	if p.version == 2 {
		additions = []string{"de -", "- red", "de red"}[d.rounds%3]
	}
	for _, key := range orderKeys {
		line := fmt.Sprintf("%s %d %s", key, d.rounds, additions)
		if _, err := fmt.Fprintln(p.input, line); err != nil || !p.receipts.Scan() {
			d.t.Fatalf("failed to enqueue %q: the producer has exited", line)
		}
		d.want[key] = append(d.want[key], line+" 1\n")
	}
	d.rounds++
}

// journal returns the lines that the handlers have written, by key.
func (d *deployment) journal() map[string][]string {
	text, err := os.ReadFile(filepath.Join(d.dir, "journal"))
	if err != nil {
		d.t.Fatal(err)
	}
	lines := map[string][]string{}
	for line := range strings.Lines(string(text)) {
		key, _, _ := strings.Cut(line, " ")
		lines[key] = append(lines[key], line)
	}
	return lines
}

func (d *deployment) hasHandled(rounds int) bool {
	journal := d.journal()
	return !slices.ContainsFunc(orderKeys, func(key string) bool { return len(journal[key]) < rounds })
}

// options describes the options of a queue that differ between the versions.
func (d *deployment) options(queue string) string {
	var reply struct {
		Options map[string]struct {
			Value  any    `json:"value"`
			Source string `json:"source"`
		} `json:"options"`
	}
	decode(d.t, []byte(d.administer("queue", "options", queue, "--json")), &reply)
	retries, timeout := reply.Options["max_retries"], reply.Options["timeout_ms"]
	return fmt.Sprintf("max_retries %.0f (%s), timeout_ms %.0f (%s)", retries.Value, retries.Source, timeout.Value, timeout.Source)
}

func (d *deployment) checkOptions(want string) {
	d.t.Helper()
	for _, queue := range []string{"shop.charge", "run-1/shop.pack"} {
		if got := d.options(queue); got != want {
			d.t.Errorf("%s: got %s, want %s", queue, got, want)
		}
	}
}

// checkMessages checks that each message ran once, in order, with all its values and in its first attempt.
func (d *deployment) checkMessages() {
	d.t.Helper()
	for key, got := range d.journal() {
		if diff := cmp.Diff(d.want[key], got); diff != "" {
			d.t.Errorf("group %s (-want +got):\n%s", key, diff)
		}
	}
	for name, q := range d.mesh.Queues("") {
		if q.Dead != 0 || q.Counters["failed"] != 0 || q.Incompatible != nil {
			d.t.Errorf("%s: got %+v, want no dead letter, failure or incompatible message", name, q)
		}
	}
	d.t.Logf("handled %d messages", d.rounds*len(orderKeys))
}

// appPackages are the optional dependencies of the Python SDK that the applications of testdata/apps use.
var appPackages = []string{"boto3==1.45.14"}

// appProducer returns the command that runs an application of testdata/apps as a program. For Go, see TestMain.
func appProducer(t *testing.T, language, name string) *exec.Cmd {
	t.Helper()
	switch language {
	case "python":
		return harness.PythonSDKWith(t, appPackages, "testdata/apps/"+name+".py")
	case "typescript":
		return exec.Command("node", harness.TypeScript(t, "testdata/apps/"+name+".ts"))
	default:
		return exec.Command(os.Args[0])
	}
}

// appWorker is like appProducer, but runs the SDK's worker command.
func appWorker(t *testing.T, language, name string) *exec.Cmd {
	t.Helper()
	switch language {
	case "python":
		return harness.PythonSDKWith(t, appPackages, "-m", "waybill", "worker", "testdata.apps."+name+":app", "--concurrency", "2")
	case "typescript":
		module := harness.TypeScript(t, "testdata/apps/"+name+".ts")
		return exec.Command("node", filepath.Join(module, "..", "..", "src", "worker-command.js"), module, "--concurrency", "2")
	default:
		return exec.Command(os.Args[0])
	}
}
