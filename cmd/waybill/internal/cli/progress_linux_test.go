package cli

import (
	"bytes"
	"context"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// openTerminal opens both ends of a pseudo-terminal, which the caller must close.
func openTerminal(t *testing.T) (master, tty *os.File) {
	t.Helper()
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	if err := unix.IoctlSetPointerInt(int(master.Fd()), unix.TIOCSPTLCK, 0); err != nil {
		t.Fatal(err)
	}
	number, err := unix.IoctlGetInt(int(master.Fd()), unix.TIOCGPTN)
	if err != nil {
		t.Fatal(err)
	}
	if tty, err = os.OpenFile("/dev/pts/"+strconv.Itoa(number), os.O_RDWR|unix.O_NOCTTY, 0); err != nil {
		t.Fatal(err)
	}
	return master, tty
}

// terminal opens a pseudo-terminal. written returns the output it has received so far.
func terminal(t *testing.T) (tty *os.File, written func() string) {
	t.Helper()
	master, tty := openTerminal(t)
	var mu sync.Mutex
	var all bytes.Buffer
	var reading sync.WaitGroup
	reading.Go(func() {
		b := make([]byte, 4096)
		for {
			n, err := master.Read(b)
			mu.Lock()
			all.Write(b[:n])
			mu.Unlock()
			if err != nil {
				return // the other end is closed
			}
		}
	})
	t.Cleanup(func() {
		tty.Close()
		reading.Wait()
		master.Close()
	})
	return tty, func() string {
		mu.Lock()
		defer mu.Unlock()
		return all.String()
	}
}

func TestProgress_ShownOnTerminalWithoutJSON(t *testing.T) {
	var remaining atomic.Int64
	left := func(context.Context) (int64, error) { return remaining.Load(), nil }
	for name, c := range map[string]struct {
		flags globals
		shows bool
	}{"text": {globals{}, true}, "JSON": {globals{JSON: true}, false}} {
		t.Run(name, func(t *testing.T) {
			tty, written := terminal(t)
			a := &app{ctx: t.Context(), stderr: tty, flags: &c.flags}
			remaining.Store(200)
			err := a.withProgress("redriven", left, func() error {
				remaining.Store(50)
				guard, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
				defer cancel()
				for c.shows && !strings.Contains(written(), "150/200") {
					if !mesh.Sleep(guard, 10*time.Millisecond) {
						t.Fatalf("timed out; terminal output: %q", written())
					}
				}
				return nil
			})
			if err != nil || c.shows != strings.Contains(written(), "redriven") {
				t.Errorf("got error %v and terminal output %q", err, written())
			}
		})
	}
}

func TestProgress_HiddenWithoutTerminal(t *testing.T) {
	var out bytes.Buffer
	a := &app{ctx: t.Context(), stderr: &out, flags: &globals{}}
	path := func(context.Context) (int64, error) { t.Error("progress was polled without a terminal"); return 0, nil }
	if err := a.withProgress("redriven", path, func() error { return nil }); err != nil || out.Len() > 0 {
		t.Errorf("%v, %q", err, out.String())
	}
}

func TestLiveView_DrawsRoutesAndErasesThem(t *testing.T) {
	tty, written := terminal(t)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	await := func(want string) {
		for !strings.Contains(written(), want) {
			if !mesh.Sleep(ctx, 10*time.Millisecond) {
				t.Fatalf("got the terminal output %q, want %q in it", written(), want)
			}
		}
	}
	route := protocol.RouteStatus{Route: "parse", Published: 7, Acknowledged: 3}
	stop := newLiveView(&app{stderr: tty, flags: &globals{}}).follow(ctx, func(_ context.Context, id string) (protocol.ExecutionStatus, error) {
		return protocol.ExecutionStatus{Execution: id, State: protocol.ExecutionRunning, Routes: []protocol.RouteStatus{route}}, nil
	}, "run")
	await("3/7")
	stop()
	await("\x1b[3A\x1b[J")
}
