package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"github.com/waybill-mq/waybill/internal/testkit/porttest"
)

// server is a system's server: one process, or one per node of a cluster. A nil server has no process.
type server struct {
	url       string // comma-separated for a cluster
	dir       string
	processes []*process
	releases  []func() // release the cluster addresses
}

// process is a child that re-executes this program. It prints its URL, reads commands from standard
// input and exits when that is closed.
type process struct {
	cmd    *exec.Cmd
	stdin  io.WriteCloser
	stdout *bufio.Reader
}

// Server commands. Each command and each reply is one line.
const (
	commandUsage        = "usage"   // replies with the resource usage as JSON
	commandCollect      = "gc"      // runs the garbage collector
	commandStartProfile = "profile" // takes a path prefix and starts profiling
	commandStopProfile  = "end"     // takes a path prefix and writes the profiles
	commandGateway      = "gateway" // replies with the HTTP URL of a mesh
	commandStop         = "stop"    // stops a mesh as SIGTERM stops waybill up; the process stays to report its usage
)

// startServer starts the system's server on a fresh directory below data.
func startServer(ctx context.Context, sys system, data string) (*server, error) {
	dir, err := os.MkdirTemp(data, "waybill-bench-")
	if err != nil {
		return nil, err
	}
	s := &server{dir: dir}
	if err := s.start(ctx, sys); err != nil {
		s.stop()
		return nil, fmt.Errorf("failed to start the %s server: %w", sys.name, err)
	}
	return s, nil
}

// start starts all processes before it waits for any, because a node needs its peers to become ready.
func (s *server) start(ctx context.Context, sys system) error {
	arguments, err := s.arguments(ctx, sys)
	if err != nil {
		return err
	}
	for _, args := range arguments {
		p, err := startProcess(ctx, sys.program, slices.Concat(sys.serve, args), sys.env)
		if err != nil {
			return err
		}
		s.processes = append(s.processes, p)
	}
	urls := make([]string, len(s.processes))
	for i, p := range s.processes {
		if urls[i], err = p.readLine(); err != nil {
			return err
		}
	}
	s.url = strings.Join(urls, ",")
	return nil
}

// arguments returns the arguments that follow sys.serve for each process.
func (s *server) arguments(ctx context.Context, sys system) ([][]string, error) {
	if sys.at != "" {
		return [][]string{{"--data=" + s.dir, "--adapter=" + sys.adapter, "--at=" + sys.at}}, nil
	}
	if !sys.clustered {
		return [][]string{{"--data=" + s.dir}}, nil
	}
	peers := make([]string, cmp.Or(sys.nodes, clusterNodes))
	for i := range peers {
		port, release, err := porttest.Reserve(ctx)
		if err != nil {
			return nil, err
		}
		peers[i], s.releases = porttest.Loopback(port), append(s.releases, release)
	}
	all := make([][]string, len(peers))
	for i, address := range peers {
		name := fmt.Sprint("n", i+1)
		all[i] = []string{"--data=" + filepath.Join(s.dir, name), "--name=" + name, "--cluster-listen=" + address, "--peers=" + strings.Join(peers, ",")}
	}
	return all, nil
}

// startProcess starts a build of this program. An empty program selects the running one.
func startProcess(ctx context.Context, program string, args, env []string) (*process, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	p := &process{cmd: exec.CommandContext(ctx, cmp.Or(program, self), args...)}
	p.cmd.Stderr, p.cmd.Env = os.Stderr, append(os.Environ(), env...)
	if p.stdin, err = p.cmd.StdinPipe(); err != nil {
		return nil, err
	}
	out, err := p.cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	p.stdout = bufio.NewReader(out)
	return p, p.cmd.Start()
}

func (p *process) readLine() (string, error) {
	line, err := p.stdout.ReadString('\n')
	if err != nil {
		return "", fmt.Errorf("failed to read the server's output: %w", err)
	}
	return strings.TrimSpace(line), nil
}

// command sends a command and returns the reply.
func (p *process) command(words ...string) (string, error) {
	if _, err := fmt.Fprintln(p.stdin, strings.Join(words, " ")); err != nil {
		return "", err
	}
	return p.readLine()
}

// profile sends a profiling command to every process. Each node of a cluster appends its number to
// the path prefix.
func (s *server) profile(command, prefix string) error {
	if s == nil {
		return nil
	}
	for i, p := range s.processes {
		own := prefix
		if len(s.processes) > 1 {
			own += strconv.Itoa(i + 1)
		}
		if _, err := p.command(command, own); err != nil {
			return err
		}
	}
	return nil
}

// usage returns the combined usage of all processes.
func (s *server) usage() (total usage, err error) {
	if s == nil {
		return total, nil
	}
	for _, p := range s.processes {
		reply, err := p.command(commandUsage)
		if err != nil {
			return total, err
		}
		var u usage
		if err := json.Unmarshal([]byte(reply), &u); err != nil {
			return total, err
		}
		total = total.plus(u)
	}
	return total, nil
}

// usageAfterGC returns the combined usage after a garbage collection, so that its Heap is the live heap.
func (s *server) usageAfterGC() (usage, error) {
	for _, p := range s.processes {
		if _, err := p.command(commandCollect); err != nil {
			return usage{}, err
		}
	}
	return s.usage()
}

// kill kills the processes and keeps their data.
func (s *server) kill() {
	for _, p := range s.processes {
		_ = p.cmd.Process.Kill()
	}
	for _, p := range s.processes {
		_ = p.cmd.Wait()
	}
	s.processes = nil
}

// stop kills the processes and deletes their data.
func (s *server) stop() {
	s.kill()
	for _, release := range s.releases {
		release()
	}
	_ = os.RemoveAll(s.dir)
}

// serveCommands runs in the child. It prints url and then handles commands until its input ends.
// own holds the commands that only this kind of server has.
func serveCommands(url string, own map[string]func() string, in io.Reader, out io.Writer) error {
	if _, err := fmt.Fprintln(out, url); err != nil {
		return err
	}
	var p profiler
	lines := bufio.NewScanner(in)
	for lines.Scan() {
		reply, err := p.handleCommand(lines.Text(), own)
		if err != nil {
			return err
		}
		if _, err := fmt.Fprintln(out, reply); err != nil {
			return err
		}
	}
	return lines.Err()
}

func (p *profiler) handleCommand(command string, own map[string]func() string) (reply string, err error) {
	if handle := own[command]; handle != nil {
		return handle(), nil
	}
	switch word, prefix, _ := strings.Cut(command, " "); word {
	case commandUsage:
		b, err := json.Marshal(processUsage())
		return string(b), err
	case commandCollect:
		runtime.GC()
		return "collected", nil
	case commandStartProfile:
		return "begun", p.start(prefix)
	case commandStopProfile:
		return "written", p.stop(prefix)
	default:
		return "", fmt.Errorf("unknown command %q", command)
	}
}
