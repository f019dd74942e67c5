//go:build integration

package scale_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// disk is a small tmpfs. A shell in its own user and mount namespaces holds the
// mount, which needs no privileges. Other processes reach it through /proc.
type disk struct {
	t      *testing.T
	dir    string
	input  io.Writer
	output *bufio.Reader
}

func newDisk(t *testing.T, size string) *disk {
	t.Helper()
	const script = `exec 2>&1; while read -r options; do mount --options-source disable -t tmpfs -o "$options" tmpfs "$1" && echo ok; done`
	mountpoint := t.TempDir()
	cmd := exec.Command("sh", "-c", script, "sh", mountpoint)
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNS,
		UidMappings: []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}},
	}
	input, errIn := cmd.StdinPipe()
	output, errOut := cmd.StdoutPipe()
	if err := errors.Join(errIn, errOut, cmd.Start()); err != nil {
		t.Fatalf("creating a user namespace: %v (enable unprivileged user namespaces)", err)
	}
	t.Cleanup(func() {
		if err := errors.Join(input.Close(), cmd.Wait()); err != nil {
			t.Errorf("unmounting the disk: %v", err)
		}
	})
	d := &disk{t: t, dir: fmt.Sprintf("/proc/%d/root%s", cmd.Process.Pid, mountpoint), input: input, output: bufio.NewReader(output)}
	d.mount("size=" + size)
	return d
}

func (d *disk) resize(size string) { d.mount("remount,size=" + size) }

func (d *disk) mount(options string) {
	d.t.Helper()
	if _, err := fmt.Fprintln(d.input, options); err != nil {
		d.t.Fatal(err)
	}
	if reply, err := d.output.ReadString('\n'); reply != "ok\n" {
		d.t.Fatalf("mounting tmpfs with %s: %q, %v (enable unprivileged user namespaces)", options, reply, err)
	}
}

// diskFiller publishes numbered messages and tracks which were confirmed.
type diskFiller struct {
	t         *testing.T
	publisher *client.Publisher

	mu        sync.Mutex
	published int
	confirmed map[int]bool
	refusals  []error
	counter   *deliveryCounter
}

const (
	fillSize = 32 << 10
	fillMax  = 8192 // far more messages than fit on the disk
)

func newDiskFiller(t *testing.T, m *harness.Mesh) *diskFiller {
	t.Helper()
	publisher, err := m.Connect().NewPublisher(client.MaxPending(64), client.AckTimeout(5*time.Second))
	if err != nil {
		t.Fatal(err)
	}
	return &diskFiller{t: t, publisher: publisher, confirmed: make(map[int]bool), counter: newDeliveryCounter(t, fillMax)}
}

func (f *diskFiller) publish() {
	f.t.Helper()
	f.mu.Lock()
	number := f.published
	f.published++
	f.mu.Unlock()
	if number >= fillMax {
		f.t.Fatalf("disk is not full after %d messages of %d B", number, fillSize)
	}
	done := func(_ *client.Receipt, err error) {
		f.mu.Lock()
		defer f.mu.Unlock()
		if err != nil {
			f.refusals = append(f.refusals, err)
			return
		}
		f.confirmed[number] = true
	}
	message := client.Message{To: client.Queue("e", "r"), Data: numbered(number, fillSize)}
	if err := f.publisher.PublishFunc(f.t.Context(), message, done); err != nil {
		done(nil, err)
	}
}

// flush waits for all pending publishes and returns the errors since the previous flush.
func (f *diskFiller) flush() []error {
	f.t.Helper()
	_ = f.publisher.Flush(f.t.Context()) // the callbacks have recorded every error
	f.mu.Lock()
	defer f.mu.Unlock()
	refusals := f.refusals
	f.refusals = nil
	return refusals
}

// fill publishes until a publish fails and returns the errors.
func (f *diskFiller) fill() []error {
	f.t.Helper()
	for {
		for range 64 {
			f.publish()
		}
		if refusals := f.flush(); len(refusals) > 0 {
			return refusals
		}
	}
}

// awaitAccepted publishes until a publish succeeds.
func (f *diskFiller) awaitAccepted() {
	f.t.Helper()
	harness.Await(f.t, "a publish to be accepted", func() bool {
		f.publish()
		return len(f.flush()) == 0
	})
}

// drain consumes the queue. Confirmed messages must be handled once, and unconfirmed messages at
// most once.
func (f *diskFiller) drain(m *harness.Mesh) {
	f.t.Helper()
	b := f.counter
	c := m.Connect()
	if _, err := c.Work(f.t.Context(), "e", "r", b.handle, client.Concurrency(16)); err != nil {
		f.t.Fatal(err)
	}
	m.AwaitIdle("e", harness.Timeout)
	b.wantOnce(func(number int) bool { return f.confirmed[number] || b.times[number].Load() == 1 })
	if err := c.Close(f.t.Context()); err != nil {
		f.t.Error(err)
	}
}

// Publishes must fail with QUOTA_EXCEEDED while enough space remains to drain the backlog. They
// must succeed again after the backlog is drained or the disk grows.
func TestDiskFull_RejectsPublishesAndRecovers(t *testing.T) {
	parallelUnlessSoak(t)
	d := newDisk(t, "64m")
	m := harness.StartOn(t, filepath.Join(d.dir, "data"))
	f := newDiskFiller(t, m)
	for round := range 3 {
		for _, err := range f.fill() {
			if protocol.CodeOf(err) != protocol.CodeQuotaExceeded {
				t.Fatalf("round %d: got %v on a full disk, want QUOTA_EXCEEDED", round, err)
			}
		}
		if round < 2 {
			f.drain(m)
		} else {
			d.resize("256m")
		}
		f.awaitAccepted()
	}
	f.drain(m)
	logResultf(t, "64 MiB disk: accepted %d of %d messages of %d KiB", len(f.confirmed), f.published, fillSize>>10)
}

// NATS and each service run in separate processes, and two routers fill the disk together.
func TestDiskFull_SeparateServices(t *testing.T) {
	parallelUnlessSoak(t)
	d := newDisk(t, "64m")
	m := harness.StartSeparateOn(t, filepath.Join(d.dir, "data"), map[string]int{"router": 2})
	f := newDiskFiller(t, m.Mesh)
	for _, err := range f.fill() {
		if protocol.CodeOf(err) != protocol.CodeQuotaExceeded {
			t.Fatalf("got %v on a full disk, want QUOTA_EXCEEDED", err)
		}
	}
	f.drain(m.Mesh)
	f.awaitAccepted()
	f.drain(m.Mesh)
}

// When another process fills the disk completely, the mesh rejects publishes and exits with an
// explanation. After space is freed, all confirmed messages must be present.
func TestDiskFull_ByAnotherProcess(t *testing.T) {
	parallelUnlessSoak(t)
	d := newDisk(t, "64m")
	m := harness.StartOn(t, filepath.Join(d.dir, "data"))
	f := newDiskFiller(t, m)
	for range 256 {
		f.publish()
	}
	if refusals := f.flush(); len(refusals) > 0 {
		t.Fatal(refusals)
	}
	fillDisk(t, filepath.Join(d.dir, "hog"))
	for _, err := range f.fill() {
		switch protocol.CodeOf(err) {
		case protocol.CodeQuotaExceeded, protocol.CodeUnavailable, protocol.CodeTimeout:
		default:
			t.Errorf("unexpected error on a full disk: %v", err)
		}
	}
	// On a full disk, lease renewals write every second, so the mesh soon hits the error.
	harness.AwaitWithin(t, harness.Timeout, "the mesh to exit", m.Process().Ended)
	if code := m.Exit(harness.Timeout); code != 1 || !strings.Contains(m.Process().Output(), "NATS disabled its store after a write error") {
		t.Errorf("unexpected exit code %d", code)
	}
	d.resize("256m")
	m.Restart()
	f.awaitAccepted()
	f.drain(m)
}

// fillDisk writes a file until the disk is full.
func fillDisk(t *testing.T, name string) {
	t.Helper()
	file, err := os.Create(name)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	for block := make([]byte, 4<<10); err == nil; {
		_, err = file.Write(block)
	}
	if !errors.Is(err, syscall.ENOSPC) {
		t.Fatal(err)
	}
}
