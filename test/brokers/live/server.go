// Package live runs real brokers for tests, using the scripts in deploy/brokers. A test fails if
// its broker cannot be installed or started.
package live

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/testkit/proctest"
)

// server is a broker run by a script. The script stops the broker when its standard input closes,
// so the broker never outlives this process.
type server struct {
	kind         *kind
	script       string
	dir          string
	environment  []string
	cmd          *exec.Cmd
	stdin        io.Closer
	addresses    []string
	releasePorts []func()
}

// Start starts the broker, or restarts it after Kill, and waits until it is ready.
func (s *server) Start(t testing.TB) {
	t.Helper()
	if err := s.start(); err != nil {
		t.Fatalf("this test needs %s: %v", s.kind.name, err)
	}
}

// Kill kills the broker with SIGKILL.
func (s *server) Kill(t testing.TB) {
	t.Helper()
	if err := s.kill(); err != nil {
		t.Fatalf("killing %s: %v", s.kind.name, err)
	}
}

// Pause suspends the broker with SIGSTOP until Resume. Connections are still accepted but get no
// response.
func (s *server) Pause(t testing.TB) {
	t.Helper()
	if err := proctest.AwaitStopped(t.Context(), s.signal(t, syscall.SIGSTOP)); err != nil {
		t.Fatalf("pausing %s: %v", s.kind.name, err)
	}
}

// Resume continues a paused broker.
func (s *server) Resume(t testing.TB) {
	t.Helper()
	s.signal(t, syscall.SIGCONT)
}

// signal sends a signal to the broker and returns its process ID.
func (s *server) signal(t testing.TB, what syscall.Signal) int {
	t.Helper()
	pid, err := s.pid()
	if err == nil {
		err = syscall.Kill(pid, what)
	}
	if err != nil {
		t.Fatalf("sending %s %v: %v", s.kind.name, what, err)
	}
	return pid
}

// Address returns the HOST:PORT of the broker's messaging protocol.
func (s *server) Address() string {
	at, err := url.Parse(s.addresses[0])
	if err != nil {
		return err.Error() // not expected: the script prints a valid URL
	}
	return at.Host
}

// start starts the broker and waits until it is ready.
func (s *server) start() error {
	s.cmd = exec.Command(s.script, "hold")
	s.cmd.Env = s.environ()
	output, err := os.Create(filepath.Join(s.dir, "output"))
	if err != nil {
		return err
	}
	defer output.Close()
	s.cmd.Stderr = output
	stdin, err := s.cmd.StdinPipe()
	if err != nil {
		return err
	}
	stdout, err := s.cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := s.cmd.Start(); err != nil {
		return err
	}
	s.stdin = stdin
	return s.readAddresses(stdout)
}

// environ returns the script's environment.
func (s *server) environ() []string {
	return append(os.Environ(), append(s.environment, "BROKER_DIR="+s.dir)...)
}

// run runs the script with args and returns its output.
func (s *server) run(t testing.TB, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), s.script, args...)
	cmd.Env = s.environ()
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s %s: %v\n%s", filepath.Base(s.script), strings.Join(args, " "), err, out)
	}
	return string(out)
}

// readAddresses reads the listen addresses that the script prints when the broker is ready.
func (s *server) readAddresses(stdout io.Reader) error {
	lines := bufio.NewScanner(stdout)
	s.addresses = nil
	for lines.Scan() {
		if s.addresses = append(s.addresses, lines.Text()); len(s.addresses) == s.kind.addresses {
			return nil
		}
	}
	err := errors.Join(lines.Err(), s.end())
	return fmt.Errorf("%s did not become ready: %w\n%s\n%s", s.script, err, s.excerpt("output"), s.excerpt("log"))
}

// end stops the broker and removes its data.
func (s *server) end() error {
	defer func() {
		for _, release := range s.releasePorts {
			release()
		}
	}()
	if s.cmd == nil {
		return nil
	}
	closed := s.stdin.Close()
	ended := s.cmd.Wait()
	s.cmd = nil
	return errors.Join(closed, ended)
}

// kill kills the broker with SIGKILL and keeps its data.
func (s *server) kill() error {
	pid, err := s.pid()
	if err != nil {
		return err
	}
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		return err
	}
	err = s.cmd.Wait()
	s.cmd = nil
	return errors.Join(err, ignoreClosed(s.stdin.Close()))
}

// pid returns the process ID of the broker, not of the script.
func (s *server) pid() (int, error) {
	text, err := os.ReadFile(filepath.Join(s.dir, "server.pid"))
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(strings.TrimSpace(string(text)))
}

func ignoreClosed(err error) error {
	if errors.Is(err, os.ErrClosed) {
		return nil
	}
	return err
}

// CPU returns the CPU time that the broker process has used.
func (s *server) CPU() (time.Duration, error) {
	pid, err := s.pid()
	if err != nil {
		return 0, err
	}
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, err
	}
	_, numbers, _ := strings.Cut(string(text), ") ") // skip the process name, which may contain spaces
	const user, system, hundredth = 11, 12, 10 * time.Millisecond
	fields := strings.Fields(numbers)
	if len(fields) <= system {
		return 0, fmt.Errorf("process %d reports no CPU time", pid)
	}
	inUser, err := strconv.Atoi(fields[user])
	if err != nil {
		return 0, err
	}
	inSystem, err := strconv.Atoi(fields[system])
	return time.Duration(inUser+inSystem) * hundredth, err
}

// Log returns the broker's log since its last start.
func (s *server) Log(t testing.TB) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(s.dir, "log"))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// errorLevel matches the level of an error in the logs of RabbitMQ and of the Java brokers.
var errorLevel = regexp.MustCompile(`\[error\]| ERROR `)

// excerpt returns the end of a file in the server's directory. It also returns the text that follows
// the file's first error, because a queue that fails to recover is reported only at startup.
func (s *server) excerpt(name string) string {
	const maxBytes = 8 << 10
	text, err := os.ReadFile(filepath.Join(s.dir, name))
	if err != nil {
		return err.Error()
	}
	tail := max(0, len(text)-maxBytes)
	if at := errorLevel.FindIndex(text[:tail]); at != nil {
		return fmt.Sprintf("%s\n…\n%s", text[at[0]:min(at[0]+maxBytes, tail)], text[tail:])
	}
	return string(text[tail:])
}
