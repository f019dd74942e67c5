// Package proctest suspends processes for tests that simulate a frozen worker, service or broker.
package proctest

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"time"
)

// AwaitStopped waits until every thread of a process that was sent SIGSTOP has stopped or exited. It
// returns an error if ctx ends first. On systems without Linux's /proc it returns immediately.
//
// Linux delivers the signal to one thread, which stops the others when it is next scheduled. On a busy
// machine, they can handle whole requests after kill(2) has returned.
func AwaitStopped(ctx context.Context, pid int) error {
	poll := time.NewTicker(time.Millisecond)
	defer poll.Stop()
	for !isStopped(pid) {
		select {
		case <-poll.C:
		case <-ctx.Done():
			return fmt.Errorf("process %d did not stop: %w", pid, ctx.Err())
		}
	}
	return nil
}

func isStopped(pid int) bool {
	threads, _ := filepath.Glob("/proc/" + strconv.Itoa(pid) + "/task/*/stat") // the pattern is valid
	for _, thread := range threads {
		stat, err := os.ReadFile(thread)
		if err != nil {
			continue // the thread has exited
		}
		// The state follows the command name, which is in parentheses and may contain any character.
		state := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])
		if len(state) > 0 && !bytes.ContainsAny(state[0], "TtZX") {
			return false
		}
	}
	return true
}
