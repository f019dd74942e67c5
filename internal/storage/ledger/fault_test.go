package ledger_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/url"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/storage/jslog/jslogtest"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/testkit/porttest"
)

// process is a NATS server running in a child process.
type process struct {
	t    *testing.T
	port int
	dir  string
	cmd  *exec.Cmd
	in   io.Closer
}

func startProcess(t *testing.T) *process {
	t.Helper()
	p := &process{t: t, port: porttest.Port(t), dir: t.TempDir()}
	p.start()
	t.Cleanup(p.kill)
	return p
}

func (p *process) start() {
	p.t.Helper()
	p.cmd = exec.Command(os.Args[0], "-test.run=^$")
	p.cmd.Env = append(os.Environ(), fmt.Sprintf("%s=%d %s", ledger.EnvServer, p.port, p.dir))
	in, err := p.cmd.StdinPipe()
	if err != nil {
		p.t.Fatal(err)
	}
	p.in = in
	if err := p.cmd.Start(); err != nil {
		p.t.Fatal(err)
	}
}

// kill sends SIGKILL and waits for the process to exit.
func (p *process) kill() {
	_ = p.cmd.Process.Kill()
	_ = p.cmd.Wait() // always reports the kill signal
	_ = p.in.Close()
}

func (p *process) url() string { return fmt.Sprintf("nats://127.0.0.1:%d", p.port) }

// publisher publishes a message every millisecond in the background until end is called.
type publisher struct {
	l    *testLedger
	stop chan struct{}
	done chan struct{}
}

func startPublishing(l *testLedger) *publisher {
	p := &publisher{l: l, stop: make(chan struct{}), done: make(chan struct{})}
	go func() {
		defer close(p.done)
		tick := time.NewTicker(time.Millisecond)
		defer tick.Stop()
		for i := 0; ; i++ {
			select {
			case <-p.stop:
				return
			case <-tick.C:
			}
			l.Send(func(led *ledger.Ledger) {
				m := newMessage(strconv.Itoa(i))
				_ = led.Accept(m, []message.Meta{{Queue: "q", Attempt: 1}}, nil, m.ID)
			})
		}
	}()
	return p
}

func (p *publisher) end() {
	close(p.stop)
	<-p.done
}

// check verifies that the ledger holds every ID in want and has no duplicates.
func (l *testLedger) check(want map[uuid.UUID]bool) {
	l.t.Helper()
	l.do(func(led *ledger.Ledger) {
		have := map[uuid.UUID]bool{}
		for e := range led.Entries() {
			if have[e.ID] {
				l.t.Errorf("message %s is stored twice", e.ID)
			}
			have[e.ID] = true
		}
		for id := range want {
			if !have[id] {
				l.t.Errorf("message %s was acknowledged but is not stored", id)
			}
		}
		l.t.Logf("%d acknowledged, %d stored", len(want), len(have))
	})
}

func (o *owner) acceptedIDs() map[uuid.UUID]bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	ids := map[uuid.UUID]bool{}
	for _, c := range o.committed {
		if c.Kind == ledger.KindAccept {
			ids[c.ID] = true
		}
	}
	return ids
}

// TestCommit_SurvivesServerKill repeatedly kills the server under load. The ledger must stay open
// and store every acknowledged publish exactly once.
func TestCommit_SurvivesServerKill(t *testing.T) {
	p := startProcess(t)
	nc := jslogtest.ConnectWithRetry(t, p.url())
	jslogtest.MakeStream(t, nc)
	l := openLedger(t, nc, "test-00")
	load := startPublishing(l)
	for range 5 {
		n := len(l.acceptedIDs())
		l.until(t, "publishes", func() bool { return l.commits(ledger.KindAccept) >= n+50 })
		p.kill()
		p.start()
	}
	n := len(l.acceptedIDs())
	l.until(t, "publishes", func() bool { return l.commits(ledger.KindAccept) >= n+50 })
	load.end()
	l.stop()
	want := l.acceptedIDs()
	l.reopenAndCheck(nc, want)
}

// reopenAndCheck reopens the ledger and calls check.
func (l *testLedger) reopenAndCheck(nc *nats.Conn, want map[uuid.UUID]bool) {
	l.t.Helper()
	again := openLedger(l.t, nc, "test-00")
	again.check(want)
	again.stop()
}

// proxy is a TCP proxy that can drop server replies and cut connections.
type proxy struct {
	t           *testing.T
	to          string
	l           net.Listener
	wg          sync.WaitGroup
	mu          sync.Mutex
	conns       []net.Conn
	dropReplies bool
	closed      bool
}

func startProxy(t *testing.T, to string) *proxy {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	u, err := url.Parse(to)
	if err != nil {
		t.Fatal(err)
	}
	p := &proxy{t: t, to: u.Host, l: l}
	p.wg.Go(p.accept)
	t.Cleanup(p.close)
	return p
}

func (p *proxy) accept() {
	for {
		c, err := p.l.Accept()
		if err != nil {
			return
		}
		s, err := net.Dial("tcp", p.to)
		if err != nil {
			_ = c.Close()
			continue
		}
		p.mu.Lock()
		p.conns = append(p.conns, c, s)
		p.dropReplies = false
		if p.closed {
			_, _ = c.Close(), s.Close()
		}
		p.mu.Unlock()
		p.wg.Go(func() { _, _ = io.Copy(s, c); _ = s.Close() })
		p.wg.Go(func() { p.copyReplies(c, s) })
	}
}

// copyReplies copies data from server s to client c unless dropReplies is set.
func (p *proxy) copyReplies(c, s net.Conn) {
	buf := make([]byte, 64<<10)
	for {
		n, err := s.Read(buf)
		p.mu.Lock()
		deaf := p.dropReplies
		p.mu.Unlock()
		if n > 0 && !deaf {
			_, err = c.Write(buf[:n])
		}
		if err != nil {
			_ = c.Close()
			return
		}
	}
}

// startDroppingReplies drops all data from the server until the next connection.
func (p *proxy) startDroppingReplies() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.dropReplies = true
}

func (p *proxy) cut() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.conns {
		_ = c.Close()
	}
	p.conns = nil
}

func (p *proxy) close() {
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()
	_ = p.l.Close()
	p.cut()
	p.wg.Wait()
}

// TestCommit_LostAcksDoNotDuplicate drops commit acknowledgments and then cuts the connection.
// Every commit must be resolved without storing a message twice.
func TestCommit_LostAcksDoNotDuplicate(t *testing.T) {
	s := jslogtest.RunServer(t, t.TempDir())
	direct := jslogtest.Connect(t, s.ClientURL())
	stream := jslogtest.MakeStream(t, direct)
	p := startProxy(t, s.ClientURL())
	nc := jslogtest.ConnectWithRetry(t, "nats://"+p.l.Addr().String())
	l := openLedger(t, nc, "test-00")
	load := startPublishing(l)
	rng := rand.New(rand.NewPCG(1, 2))
	for range 20 {
		n := len(l.acceptedIDs())
		l.until(t, "publishes", func() bool { return l.commits(ledger.KindAccept) >= n+1+rng.IntN(30) })
		p.startDroppingReplies()
		stored := streamLast(t, stream)
		for attempts := 0; attempts < 20 && streamLast(t, stream) == stored; attempts++ {
			continue // wait for a commit whose acknowledgment is dropped
		}
		p.cut()
	}
	n := len(l.acceptedIDs())
	l.until(t, "publishes", func() bool { return l.commits(ledger.KindAccept) >= n+20 })
	load.end()
	l.stop()
	l.reopenAndCheck(direct, l.acceptedIDs())
}

func streamLast(t *testing.T, s jetstream.Stream) uint64 {
	t.Helper()
	info, err := s.Info(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return info.State.LastSeq
}

func TestStop_TimesOutWithoutServer(t *testing.T) {
	s := jslogtest.RunServer(t, t.TempDir())
	nc := jslogtest.Connect(t, s.ClientURL())
	jslogtest.MakeStream(t, nc)
	l := openLedger(t, nc, "test-00")
	jslogtest.StopServer(s)
	l.Send(func(led *ledger.Ledger) {
		_ = led.Accept(newMessage("x"), []message.Meta{{Queue: "q"}}, nil, "x")
	})
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if err := l.Stop(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("Stop returned %v, want context.DeadlineExceeded", err)
	}
	if l.Send(func(*ledger.Ledger) {}) {
		t.Error("Send returned true after Stop, want false")
	}
}
