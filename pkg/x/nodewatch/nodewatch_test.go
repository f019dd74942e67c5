package nodewatch_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/nodewatch"
	"github.com/waybill-mq/waybill/pkg/x/subjectguard"
)

const (
	nodeA = "10.0.0.1:4222"
	nodeB = "10.0.0.2:4222"
	nodeC = "10.0.0.3:4222"

	balancer = "balancer:4222"
)

// fakeCluster is a dialer whose in-memory NATS nodes send INFO messages and reply to pings.
type fakeCluster struct {
	name          string // empty for a single server
	pingsOnDemand bool

	mu        sync.Mutex
	announced map[string][]string // by node; a node without an entry refuses connections
	hung      map[string]bool
	open      map[string]chan<- string // the output of each node's latest connection
	login     string                   // the latest CONNECT line
	causes    []error
	backends  []string // if not nil, the nodes for the balancer's next connections; all other addresses are then silent
	dials     int
	pings     int
}

func newFakeCluster(name string) *fakeCluster {
	all := []string{nodeA, nodeB, nodeC}
	return &fakeCluster{
		name: name, announced: map[string][]string{nodeA: all, nodeB: all, nodeC: all},
		hung: map[string]bool{}, open: map[string]chan<- string{},
	}
}

type addressedConn struct {
	net.Conn

	remote net.Addr
}

func (c addressedConn) RemoteAddr() net.Addr { return c.remote }

func (f *fakeCluster) Dial(_, address string) (net.Conn, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	address = strings.Replace(address, "alias-of-a", "10.0.0.1", 1)
	f.dials++
	if address == balancer {
		address, f.backends = f.backends[0], f.backends[1:]
	} else if f.backends != nil {
		silent, _ := net.Pipe()
		return silent, nil
	}
	if f.announced[address] == nil {
		return nil, errors.New("connection refused")
	}
	client, server := net.Pipe()
	output := make(chan string, 1024)
	f.open[address] = output
	go f.serve(address, server, output, f.info(address))
	return addressedConn{client, &net.UnixAddr{Name: address}}, nil
}

func (f *fakeCluster) info(node string) string {
	return fmt.Sprintf(`INFO {"proto":1,"max_payload":1048576,"cluster":%q,"connect_urls":["%s"]}`+"\r\n", f.name, strings.Join(f.announced[node], `","`))
}

// serve writes through output, which stands in for a socket's buffer. A pipe has none, so a direct write
// would deadlock with a client that is writing while it holds the lock that its reader needs.
func (f *fakeCluster) serve(node string, conn net.Conn, output chan string, reply string) {
	closed := make(chan struct{})
	defer close(closed)
	go func() {
		for {
			select {
			case text := <-output:
				_, _ = io.WriteString(conn, text)
			case <-closed:
				return
			}
		}
	}()
	for lines := bufio.NewScanner(conn); ; {
		f.mu.Lock()
		hung := f.hung[node]
		f.mu.Unlock()
		if hung {
			_, _ = io.Copy(io.Discard, conn) // as a socket's buffer would
			return
		}
		if reply != "" {
			output <- reply
		}
		if !lines.Scan() {
			return
		}
		reply = map[string]string{"PING": "PONG\r\n"}[lines.Text()]
		if reply != "" {
			f.locked(func() { f.pings++ })
		}
		if strings.HasPrefix(lines.Text(), "CONNECT") {
			f.locked(func() { f.login = lines.Text() })
		}
	}
}

func (f *fakeCluster) locked(do func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	do()
}

// announce changes the addresses that a node announces and notifies its client.
func (f *fakeCluster) announce(node string, addresses ...string) {
	f.locked(func() {
		f.announced[node] = addresses
		f.open[node] <- f.info(node)
	})
}

func (f *fakeCluster) connect(t *testing.T, url string) (*nats.Conn, *nodewatch.Watcher) {
	t.Helper()
	w := &nodewatch.Watcher{PingsOnDemand: f.pingsOnDemand}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel() // the connection must outlive it
	nc, err := w.Connect(ctx, url, nats.SetCustomDialer(f), nats.DontRandomize(), nats.MaxReconnects(-1), nats.Timeout(time.Minute),
		nats.PingInterval(protocol.ClientPingInterval), nats.MaxPingsOutstanding(protocol.ClientMaxPingsOutstanding),
		nats.DisconnectErrHandler(func(_ *nats.Conn, err error) { f.locked(func() { f.causes = append(f.causes, err) }) }),
		nats.CustomReconnectDelay(nodewatch.Backoff(2*time.Second)), w.Option, subjectguard.Connection)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	return nc, w
}

// expect lets d pass and checks the causes of the disconnects so far.
func (f *fakeCluster) expect(t *testing.T, d time.Duration, want ...error) {
	t.Helper()
	<-time.After(d)
	synctest.Wait()
	f.locked(func() {
		if fmt.Sprint(f.causes) != fmt.Sprint(want) {
			t.Fatalf("got disconnects %v, want %v", f.causes, want)
		}
	})
}

// inBubble runs f with a fake clock. It first empties the pool of timers in nats.go, which must not be
// shared between bubbles. A sync.Pool survives one garbage collection.
func inBubble(t *testing.T, f func(*testing.T)) {
	t.Helper()
	runtime.GC()
	runtime.GC()
	synctest.Test(t, f)
}

func expectMoved(t *testing.T, nc *nats.Conn) {
	t.Helper()
	<-time.After(time.Second)
	if got := nc.ConnectedAddr(); got != nodeB && got != nodeC {
		t.Errorf("got a connection to %q, want %s or %s", got, nodeB, nodeC)
	}
}

func TestWatcher_LeavesHungNodeAndAvoidsItsAlias(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFakeCluster("c")
		nc, _ := f.connect(t, nodeA+",alias-of-a:4222")
		f.expect(t, time.Hour+time.Millisecond)
		f.locked(func() { f.hung[nodeA] = true })
		f.expect(t, 3*time.Second)
		f.expect(t, 2*time.Second, nodewatch.ErrHung)
		expectMoved(t, nc)
	})
}

func TestWatcher_LeavesIsolatedNodeWithCredentialsOfURL(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFakeCluster("c")
		nc, w := f.connect(t, "nats://alice:secret@"+nodeA)
		f.announce(nodeA, nodeA, nodeB)
		f.expect(t, 30*time.Second)
		f.announce(nodeA, nodeA)
		f.expect(t, 2*time.Second, nodewatch.ErrIsolated)
		expectMoved(t, nc)
		f.locked(func() {
			if w.Isolated() || !strings.Contains(f.login, `"pass":"secret"`) {
				t.Errorf("got isolated %t and login %s, want false and the password", w.Isolated(), f.login)
			}
		})
		f.expect(t, time.Hour, nodewatch.ErrIsolated)
	})
}

func TestWatcher_LeavesNodeWhoseRoutesFailAndReopen(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFakeCluster("c")
		nc, _ := f.connect(t, nodeA)
		f.announce(nodeA, nodeA, nodeB)
		f.announce(nodeA, nodeA, nodeB, nodeC)
		f.expect(t, time.Second)
		f.announce(nodeA, nodeA, nodeC)
		f.announce(nodeA, nodeA, nodeB, nodeC)
		f.expect(t, 2*time.Second, nodewatch.ErrIsolated)
		expectMoved(t, nc)
	})
}

// A node that cannot send opens a route to each peer, closes it after 4 s without a reply to its pings,
// and reopens it within a second. The client must leave however these cycles align with its checks.
func TestWatcher_LeavesNodeThatCannotSendAtAnyPhase(t *testing.T) {
	const step, cycle, closed = 250 * time.Millisecond, 20, 2 // cycle and closed are numbers of steps
	inBubble(t, func(t *testing.T) {
		for phase := range 4 * cycle {
			start, lag := phase%4, phase/4 // in steps: of the first route after a check, and of the second after the first
			f := newFakeCluster("c")
			nc, _ := f.connect(t, nodeA)
			<-time.After(time.Duration(start)*step + time.Millisecond)
			for i := 0; i < 2*cycle && nc.ConnectedAddr() == nodeA; i++ {
				announced := []string{nodeA}
				if i%cycle >= closed {
					announced = append(announced, nodeB)
				}
				if (i+cycle-lag)%cycle >= closed {
					announced = append(announced, nodeC)
				}
				f.announce(nodeA, announced...)
				<-time.After(step)
			}
			f.expect(t, 0, nodewatch.ErrIsolated)
			nc.Close()
		}
	})
}

func TestWatcher_LeavesNodeThatWasIsolatedAtConnect(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFakeCluster("c")
		f.announced[nodeA] = []string{nodeA}
		nc, _ := f.connect(t, nodeA+","+nodeB+","+nodeC)
		f.expect(t, 2*time.Second, nodewatch.ErrIsolated)
		expectMoved(t, nc)
	})
}

func TestWatcher_ReturnsToLastNodeUntilAnotherReturns(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFakeCluster("c")
		nc, w := f.connect(t, nodeA)
		f.locked(func() { clear(f.announced) })
		f.announce(nodeA, nodeA)
		f.expect(t, 40*time.Second, slices.Repeat([]error{nodewatch.ErrIsolated}, 4)...) // after 2, 4, 8 and 16 s
		if !w.Isolated() || nc.ConnectedAddr() != nodeA {
			t.Errorf("got isolated %t on %q, want true on %s", w.Isolated(), nc.ConnectedAddr(), nodeA)
		}
		f.locked(func() { f.announced[nodeB] = []string{nodeB, nodeC} })
		<-time.After(16 * time.Second)
		expectMoved(t, nc)
	})
}

func TestWatcher_RetriesBalancerWhileAnnouncedAddressesAreSilent(t *testing.T) {
	for _, cause := range []error{nodewatch.ErrIsolated, nodewatch.ErrHung} {
		inBubble(t, func(t *testing.T) {
			f := newFakeCluster("c")
			f.backends = []string{nodeA, "stopped", "stopped", nodeB}
			nc, _ := f.connect(t, balancer)
			disconnected := nc.StatusChanged(nats.RECONNECTING)
			if errors.Is(cause, nodewatch.ErrHung) {
				f.locked(func() { f.hung[nodeA] = true })
			} else {
				f.announce(nodeA, nodeA)
			}
			<-disconnected
			expectMoved(t, nc)
			f.expect(t, time.Minute, cause)
		})
	}
}

// The alias could be a load balancer until it leads to the isolated node again.
func TestWatcher_DialsAliasOfIsolatedNodeFirstOnlyOnce(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFakeCluster("c")
		nc, _ := f.connect(t, "alias-of-a")
		f.announce(nodeA, nodeA)
		f.expect(t, 7*time.Second, nodewatch.ErrIsolated, nodewatch.ErrIsolated)
		expectMoved(t, nc)
	})
}

// The bubble also fails if Close does not end the search.
func TestWatcher_BacksOffWhileAllNodesAreDown(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFakeCluster("c")
		f.connect(t, nodeA)
		f.locked(func() { f.hung[nodeA], f.announced = true, nil })
		f.expect(t, time.Minute, nodewatch.ErrHung)
		f.locked(func() {
			if perNode := f.dials / 3; perNode < 30 || perNode > 60 {
				t.Errorf("got %d attempts per node in a minute, want 30 to 60", perNode)
			}
		})
	})
}

func TestWatcher_AddsNoPingsToHeartbeat(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFakeCluster("c")
		f.pingsOnDemand = true
		nc, _ := f.connect(t, nodeA)
		f.expect(t, time.Millisecond)
		for range 10 {
			f.expect(t, clientwire.KeepaliveInterval)
			nc.Flush()
		}
		f.locked(func() {
			if f.pings != 11 {
				t.Errorf("got %d pings, want 11: the login's and 10 heartbeats", f.pings)
			}
		})
		f.expect(t, time.Hour)
	})
}

func TestWatcher_DetectsHangWithPingsOnDemand(t *testing.T) {
	for name, c := range map[string]struct {
		cluster    string
		roundTrips int // one per second before the hang
		publishes  int // a second after it
		after      time.Duration
		want       error
	}{
		"idle":          {"c", 0, 0, 10 * time.Second, nodewatch.ErrHung},
		"busy":          {"c", 2, 0, 5 * time.Second, nodewatch.ErrHung},
		"publishing":    {"c", 0, 1, 5 * time.Second, nodewatch.ErrHung},
		"single server": {"", 2, 1, 16 * time.Second, nats.ErrStaleConnection},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				f := newFakeCluster(c.cluster)
				f.pingsOnDemand = true
				nc, _ := f.connect(t, nodeA+","+nodeB)
				for range c.roundTrips {
					f.expect(t, time.Second)
					nc.Flush()
				}
				f.locked(func() { f.hung[nodeA] = true })
				f.expect(t, time.Second)
				for range c.publishes {
					nc.Publish("s", nil)
				}
				f.expect(t, c.after-2*time.Second)
				f.expect(t, time.Second, c.want)
			})
		})
	}
}

func TestWatcher_LeavesDroppedConnectionOfSingleServer(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFakeCluster("")
		f.pingsOnDemand = true
		nc, _ := f.connect(t, nodeA)
		f.expect(t, 2*time.Second+time.Millisecond)
		f.locked(func() { f.hung[nodeA] = true })
		nc.Publish("s", nil)
		f.expect(t, time.Millisecond)
		f.locked(func() { f.hung[nodeA] = false }) // the first connection stays silent
		f.expect(t, 3*time.Second)
		f.expect(t, time.Second, nodewatch.ErrDropped)
	})
}

func TestBackoff_DoublesWithJitter(t *testing.T) {
	for attempt, limit := range map[int]time.Duration{1: time.Second, 2: 2 * time.Second, 5: 16 * time.Second, 1000: 16 * time.Second} {
		delays := make([]time.Duration, 100)
		for i := range delays {
			delays[i] = nodewatch.Backoff(16 * time.Second)(attempt)
		}
		if low, high := slices.Min(delays), slices.Max(delays); low < limit/2 || high > limit || high-low < limit/4 {
			t.Errorf("attempt %d: got delays from %v to %v, want them spread from %v to %v", attempt, low, high, limit/2, limit)
		}
	}
}

func TestWatcher_WaitsForSingleServer(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFakeCluster("")
		f.connect(t, nodeA)
		f.locked(func() { f.hung[nodeA] = true })
		f.expect(t, clientwire.KeepaliveTimeout-time.Second)
	})
}

func TestWatcher_ConnectEndsWithContext(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f, w, began := newFakeCluster("mesh"), new(nodewatch.Watcher), time.Now()
		f.hung = map[string]bool{nodeA: true, nodeB: true}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := w.Connect(ctx, nodeA+","+nodeB, nats.SetCustomDialer(f), nats.Timeout(time.Minute),
			nats.CustomReconnectDelay(nodewatch.Backoff(time.Second)), w.Option, subjectguard.Connection)
		if took := time.Since(began); !errors.Is(err, context.DeadlineExceeded) || took != time.Second {
			t.Errorf("got %v after %v, want the error of the context after 1s", err, took)
		}
	})
}
