package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
)

// server is a system's server, run by re-executing this program. The child prints its URL, reads
// commands from standard input and exits when that is closed.
type server struct {
	url    string
	cmd    *exec.Cmd
	stdin  io.WriteCloser
	stdout *bufio.Reader
	dir    string
}

// Server commands. Each command and each reply is one line.
const (
	commandUsage        = "usage"   // replies with the resource usage as JSON
	commandStartProfile = "profile" // takes a path prefix and starts profiling
	commandStopProfile  = "end"     // takes a path prefix and writes the profiles
)

// startServer starts the system's server on a fresh directory below data.
func startServer(ctx context.Context, s system, data string) (*server, error) {
	dir, err := os.MkdirTemp(data, "waybill-bench-")
	if err != nil {
		return nil, err
	}
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	args := append(slices.Clone(s.serve), "--data="+dir)
	if s.at != "" {
		args = append(args, "--adapter="+s.adapter, "--at="+s.at)
	}
	srv := &server{dir: dir, cmd: exec.CommandContext(ctx, program, args...)}
	srv.cmd.Stderr = os.Stderr
	if srv.stdin, err = srv.cmd.StdinPipe(); err != nil {
		return nil, err
	}
	out, err := srv.cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	srv.stdout = bufio.NewReader(out)
	if err := srv.cmd.Start(); err != nil {
		return nil, err
	}
	if srv.url, err = srv.stdout.ReadString('\n'); err != nil {
		srv.stop()
		return nil, fmt.Errorf("failed to start the %s server: %w", s.name, err)
	}
	srv.url = strings.TrimSpace(srv.url)
	return srv, nil
}

// command sends a command and returns the reply. A nil server replies with an empty JSON object.
func (s *server) command(words ...string) (string, error) {
	if s == nil {
		return "{}", nil
	}
	if _, err := fmt.Fprintln(s.stdin, strings.Join(words, " ")); err != nil {
		return "", err
	}
	reply, err := s.stdout.ReadString('\n')
	if err != nil {
		return "", fmt.Errorf("failed to read the server's reply: %w", err)
	}
	return strings.TrimSpace(reply), nil
}

func (s *server) usage() (usage, error) {
	var u usage
	reply, err := s.command(commandUsage)
	if err != nil {
		return u, err
	}
	err = json.Unmarshal([]byte(reply), &u)
	return u, err
}

// stop kills the process and deletes its data.
func (s *server) stop() {
	_ = s.cmd.Process.Kill()
	_ = s.cmd.Wait()
	_ = os.RemoveAll(s.dir)
}

// serveCommands runs in the child. It prints url and then handles commands until its input ends.
func serveCommands(url string, in io.Reader, out io.Writer) error {
	if _, err := fmt.Fprintln(out, url); err != nil {
		return err
	}
	var p profiler
	lines := bufio.NewScanner(in)
	for lines.Scan() {
		reply, err := p.handleCommand(lines.Text())
		if err != nil {
			return err
		}
		if _, err := fmt.Fprintln(out, reply); err != nil {
			return err
		}
	}
	return lines.Err()
}

func (p *profiler) handleCommand(command string) (reply string, err error) {
	switch word, prefix, _ := strings.Cut(command, " "); word {
	case commandUsage:
		b, err := json.Marshal(processUsage())
		return string(b), err
	case commandStartProfile:
		return "begun", p.start(prefix)
	case commandStopProfile:
		return "written", p.stop(prefix)
	default:
		return "", fmt.Errorf("unknown command %q", command)
	}
}
