package harness

import (
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/testkit/proctest"
)

// Process is a child process. Its output is logged if the test fails. A panic or data race in the
// process fails the test.
type Process struct {
	t    testing.TB
	name string
	cmd  *exec.Cmd
	out  output
	done chan struct{}
}

// spawn starts a process in its own process group and kills it when the test ends. If stdout is not
// nil, it receives the standard output.
func spawn(t testing.TB, name string, cmd *exec.Cmd, stdout io.Writer) *Process {
	t.Helper()
	p := &Process{t: t, name: name, cmd: cmd, done: make(chan struct{})}
	cmd.Stdout, cmd.Stderr = &p.out, &p.out
	if stdout != nil {
		cmd.Stdout = stdout
	}
	attributes := ownGroup()
	if cmd.SysProcAttr != nil {
		attributes.Credential = cmd.SysProcAttr.Credential
	}
	cmd.SysProcAttr = attributes
	if err := cmd.Start(); err != nil {
		t.Fatalf("failed to start %s: %v", name, err)
	}
	go func() {
		_ = cmd.Wait() // ProcessState holds the exit status
		close(p.done)
	}()
	t.Cleanup(p.cleanUp)
	return p
}

func (p *Process) cleanUp() {
	p.Kill()
	text := p.out.String()
	if fault := faults.FindString(text); fault != "" {
		p.t.Errorf("%s: %s", p.name, fault)
	}
	for _, report := range damageReport.FindAllString(text, -1) {
		if !InjectsDamage && !writeFailure.MatchString(report) {
			p.t.Errorf("%s: %s", p.name, report)
		}
	}
	if p.t.Failed() {
		p.t.Logf("output of %s (%v):\n%s", p.name, p.cmd.ProcessState, text)
	}
}

var faults = regexp.MustCompile(`(?m)^(panic: .*|fatal error: .*|WARNING: DATA RACE)$`)

// InjectsDamage must be set in TestMain by a package that damages the files of a cluster or of a running node. In other
// packages, a report of such damage is a false alarm and fails the test.
var InjectsDamage bool

var damageReport = regexp.MustCompile(`store check failed.*|its data is damaged.*`)

// writeFailure matches the report of a check that could not save its result on a full or failing disk.
var writeFailure = regexp.MustCompile(`^store check failed.*(no space left on device|sync .*input/output error)`)

// PID returns the process ID.
func (p *Process) PID() int { return p.cmd.Process.Pid }

// Kill sends SIGKILL to the process and its children and waits for it to exit.
func (p *Process) Kill() {
	p.signal(syscall.SIGKILL)
	<-p.done
}

// Terminate sends SIGTERM and does not wait.
func (p *Process) Terminate() { p.signal(syscall.SIGTERM) }

// Interrupt sends SIGINT, as Ctrl-C does.
func (p *Process) Interrupt() { p.signal(syscall.SIGINT) }

// Pause suspends the process with SIGSTOP until Resume. It returns when the process has stopped.
func (p *Process) Pause() {
	p.signal(syscall.SIGSTOP)
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
	defer cancel()
	if err := proctest.AwaitStopped(ctx, p.PID()); err != nil {
		p.t.Errorf("%s: %v", p.name, err)
	}
}

// Resume continues a paused process.
func (p *Process) Resume() { p.signal(syscall.SIGCONT) }

func (p *Process) signal(s syscall.Signal) {
	if err := syscall.Kill(-p.cmd.Process.Pid, s); err != nil && !errors.Is(err, syscall.ESRCH) && !p.Ended() {
		p.t.Errorf("%s: failed to send %v: %v", p.name, s, err)
	}
}

// Ended reports whether the process has exited.
func (p *Process) Ended() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// Exit waits up to within for the process to exit. It returns the exit code, or -1 if a signal
// killed the process.
func (p *Process) Exit(within time.Duration) int {
	p.t.Helper()
	ReceiveWithin(p.t, within, "the exit of "+p.name, p.done)
	return p.cmd.ProcessState.ExitCode()
}

// Output returns the output of the process so far.
func (p *Process) Output() string { return p.out.String() }

// AwaitOutput waits until the output matches expression and returns the match and its groups. It
// fails the test if the process exits first.
func (p *Process) AwaitOutput(expression *regexp.Regexp) []string {
	p.t.Helper()
	var match []string
	Await(p.t, p.name+" prints "+expression.String(), func() bool {
		ended := p.Ended()
		match = expression.FindStringSubmatch(p.Output())
		if match == nil && ended {
			p.t.Fatalf("%s exited (%v) without printing %s:\n%s", p.name, p.cmd.ProcessState, expression, p.Output())
		}
		return match != nil
	})
	return match
}

// output retains the beginning and the end of a process's output.
type output struct {
	mu   sync.Mutex
	head strings.Builder
	tail []byte
}

const keepOutput = 64 << 10

func (o *output) Write(b []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	n := len(b)
	if free := keepOutput - o.head.Len(); free > 0 {
		o.head.Write(b[:min(free, n)])
		b = b[min(free, n):]
	}
	o.tail = append(o.tail, b...)
	if len(o.tail) > 2*keepOutput {
		o.tail = append(o.tail[:0], o.tail[len(o.tail)-keepOutput:]...)
	}
	return n, nil
}

func (o *output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.tail) == 0 {
		return o.head.String()
	}
	return o.head.String() + "\n…\n" + string(o.tail)
}

// environment returns the current environment with extra variables. It clears GOGC, which make test sets,
// so that the programs tune their garbage collection as they do in production.
func environment(add ...string) []string { return append(append(os.Environ(), "GOGC="), add...) }
