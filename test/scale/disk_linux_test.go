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

// filling publishes numbered messages and knows which were answered.
type filling struct {
	t         *testing.T
	publisher *client.Publisher

	mu        sync.Mutex
	published int
	answered  map[int]bool
	refusals  []error
	book      *book
}

const (
	fillSize = 32 << 10
	fillMost = 8192 // messages: far more than the disk takes
)

func startFilling(t *testing.T, m *harness.Mesh) *filling {
	t.Helper()
	publisher, err := m.Connect().NewPublisher(client.Window(64), client.AnswerTimeout(5*time.Second))
	if err != nil {
		t.Fatal(err)
	}
	return &filling{t: t, publisher: publisher, answered: make(map[int]bool), book: newBook(t, fillMost)}
}

// publish publishes the next message.
func (f *filling) publish() {
	f.t.Helper()
	f.mu.Lock()
	number := f.published
	f.published++
	f.mu.Unlock()
	if number >= fillMost {
		f.t.Fatalf("there is no end to %d messages of %d B", number, fillSize)
	}
	done := func(_ *client.Receipt, err error) {
		f.mu.Lock()
		defer f.mu.Unlock()
		if err != nil {
			f.refusals = append(f.refusals, err)
			return
		}
		f.answered[number] = true
	}
	message := client.Message{To: client.Queue("e", "r"), Data: numbered(number, fillSize)}
	if err := f.publisher.PublishFunc(f.t.Context(), message, done); err != nil {
		done(nil, err)
	}
}

// flush waits for the answers and returns the refusals since the last.
func (f *filling) flush() []error {
	f.t.Helper()
	_ = f.publisher.Flush(f.t.Context()) // it returns one of the refusals
	f.mu.Lock()
	defer f.mu.Unlock()
	refusals := f.refusals
	f.refusals = nil
	return refusals
}

// fill publishes until it is refused.
func (f *filling) fill() []error {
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

// taken publishes until a message is taken.
func (f *filling) taken() {
	f.t.Helper()
	harness.Await(f.t, "a publish is taken", func() bool {
		f.publish()
		return len(f.flush()) == 0
	})
}

// handled works the queue until all that was answered is handled. What was not
// answered is handled once or never.
func (f *filling) handled(m *harness.Mesh) {
	f.t.Helper()
	b := f.book
	c := m.Connect()
	if _, err := c.Work(f.t.Context(), "e", "r", b.handle, client.Concurrency(16)); err != nil {
		f.t.Fatal(err)
	}
	m.AwaitRest("e", harness.Guard)
	b.once(func(number int) bool { return f.answered[number] || b.times[number].Load() == 1 })
	if err := c.Close(f.t.Context()); err != nil {
		f.t.Error(err)
	}
}

// A disk that its mesh fills up: publishes are refused with a code, before there
// is too little left to work off what is stored. They are taken again when that
// is done, and when the disk grows; all that was answered is handled.
func TestDiskIsFilled(t *testing.T) {
	alone(t)
	d := newDisk(t, "64m")
	m := harness.StartOn(t, filepath.Join(d.dir, "data"))
	f := startFilling(t, m)
	for round := range 3 {
		for _, err := range f.fill() {
			if protocol.CodeOf(err) != protocol.CodeQuotaExceeded {
				t.Fatalf("round %d: a full disk is answered with %v", round, err)
			}
		}
		if round < 2 {
			f.handled(m)
		} else {
			d.resize("256m")
		}
		f.taken()
	}
	f.handled(m)
	figuref(t, "a disk of 64 MiB: %d of %d messages of %d KiB taken", len(f.answered), f.published, fillSize>>10)
}

// So it is with NATS and each service in a process of its own, and two routers that
// fill the disk together.
func TestDiskOfANATSOfItsOwnIsFilled(t *testing.T) {
	alone(t)
	d := newDisk(t, "64m")
	m := harness.StartSeparateOn(t, filepath.Join(d.dir, "data"), map[string]int{"router": 2})
	f := startFilling(t, m.Mesh)
	for _, err := range f.fill() {
		if protocol.CodeOf(err) != protocol.CodeQuotaExceeded {
			t.Fatalf("a full disk is answered with %v", err)
		}
	}
	f.handled(m.Mesh)
	f.taken()
	f.handled(m.Mesh)
}

// A disk that somebody else fills to the last byte: the mesh refuses with a code
// and goes on, or it ends and says why; with room it has all that was answered.
func TestDiskIsFilledByOthers(t *testing.T) {
	alone(t)
	d := newDisk(t, "64m")
	m := harness.StartOn(t, filepath.Join(d.dir, "data"))
	f := startFilling(t, m)
	for range 256 {
		f.publish()
	}
	if refusals := f.flush(); len(refusals) > 0 {
		t.Fatal(refusals)
	}
	hog(t, filepath.Join(d.dir, "hog"))
	for _, err := range f.fill() {
		switch protocol.CodeOf(err) {
		case protocol.CodeQuotaExceeded, protocol.CodeUnavailable, protocol.CodeTimeout:
		default:
			t.Errorf("a full disk is answered with %v", err)
		}
	}
	// A lease is renewed every second, which is written.
	harness.AwaitWithin(t, harness.Guard, "the mesh ends", m.Process().Ended)
	if code := m.Exit(harness.Guard); code != 1 || !strings.Contains(m.Process().Output(), "NATS could not write to its store") {
		t.Errorf("the mesh ends with %d", code)
	}
	d.resize("256m")
	m.Restart()
	f.taken()
	f.handled(m)
}

// hog writes a file until the disk is full.
func hog(t *testing.T, name string) {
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
