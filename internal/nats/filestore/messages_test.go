package filestore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/testkit/porttest"
)

// serverLog records the warnings and errors of real servers.
type serverLog struct {
	t      *testing.T
	mu     sync.Mutex
	byKind map[LogKind][]string
}

func newServerLog(t *testing.T) *serverLog {
	t.Parallel()
	return &serverLog{t: t, byKind: map[LogKind][]string{}}
}

func (l *serverLog) Noticef(string, ...any)         {}
func (l *serverLog) Debugf(string, ...any)          {}
func (l *serverLog) Tracef(string, ...any)          {}
func (l *serverLog) Fatalf(format string, v ...any) { l.Warnf(format, v...) }
func (l *serverLog) Errorf(format string, v ...any) { l.Warnf(format, v...) }

func (l *serverLog) Warnf(format string, v ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	kind := KindOfLog(format, v...)
	l.byKind[kind] = append(l.byKind[kind], fmt.Sprintf(format, v...))
}

// await returns the first message of a kind that contains part.
func (l *serverLog) await(kind LogKind, part string) (text string) {
	l.t.Helper()
	eventually(l.t, func() error {
		l.mu.Lock()
		defer l.mu.Unlock()
		i := slices.IndexFunc(l.byKind[kind], func(text string) bool { return strings.Contains(text, part) })
		if i < 0 {
			return fmt.Errorf("got the messages %#v, want one of kind %d with %q", l.byKind, kind, part)
		}
		text = l.byKind[kind][i]
		return nil
	})
	return text
}

func (l *serverLog) start(o *server.Options) *server.Server {
	l.t.Helper()
	o.Host, o.Port, o.NoSigs = "127.0.0.1", server.RANDOM_PORT, true
	s, err := server.NewServer(o)
	must(l.t, err)
	s.SetLogger(l, false, false)
	s.Start()
	l.t.Cleanup(s.Shutdown)
	if !s.ReadyForConnections(time.Minute) {
		l.t.Fatal("the server has not started")
	}
	return s
}

// node returns the options of a cluster node.
func node(name string, port, peerPort int) *server.Options {
	return &server.Options{
		ServerName: name, Cluster: server.ClusterOpts{Name: "c", Host: "127.0.0.1", Port: port},
		Routes: server.RoutesFromStr("nats://127.0.0.1:" + strconv.Itoa(peerPort)),
	}
}

// startPair starts a cluster of two nodes with JetStream.
func (l *serverLog) startPair() (servers []*server.Server) {
	ports := []int{porttest.Port(l.t), porttest.Port(l.t)}
	for i, port := range ports {
		o := node(strconv.Itoa(i), port, ports[1-i])
		o.JetStream, o.StoreDir = true, l.t.TempDir()
		servers = append(servers, l.start(o))
		l.await(LogRoutine, "Waiting for routing")
	}
	return servers
}

// putStream creates or updates a stream whose blocks hold three messages of 8,000 bytes, and waits for its leader.
func putStream(t *testing.T, s *server.Server, replicas int) (js jetstream.JetStream, stream jetstream.Stream) {
	t.Helper()
	nc, err := nats.Connect(s.ClientURL(), nats.Timeout(time.Minute))
	must(t, err)
	t.Cleanup(nc.Close)
	js, err = jetstream.New(nc, jetstream.WithDefaultTimeout(time.Minute))
	must(t, err)
	eventually(t, func() error {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second) // requests are dropped until a leader is elected
		defer cancel()
		stream, err = js.CreateOrUpdateStream(ctx, jetstream.StreamConfig{Name: testStream, Replicas: replicas, MaxBytes: 127_000})
		if err == nil && s.JetStreamIsClustered() && stream.CachedInfo().Cluster.Leader == "" {
			return errors.New("the stream has no leader")
		}
		return err
	})
	return js, stream
}

func blockFile(s *server.Server, number int) string {
	return (&blockLog{dir: filepath.Join(s.StoreDir(), streamsDir, testStream)}).blockFile(number)
}

// fillBlock sends more than a block of messages, and does not wait, because the server ignores a write that fails.
func fillBlock(t *testing.T, js jetstream.JetStream) {
	t.Helper()
	for range 6 {
		must(t, js.Conn().Publish(testStream, make([]byte, 8000)))
	}
}

func TestServerLog_ReportsWriteError(t *testing.T) {
	log := newServerLog(t)
	s := log.start(&server.Options{JetStream: true, StoreDir: t.TempDir()})
	js, _ := putStream(t, s, 1)
	must(t, os.Mkdir(blockFile(s, 2), 0o700))
	fillBlock(t, js)
	log.await(LogWriteError, testStream)
	eventually(t, func() error {
		problems := s.Healthz(&server.HealthzOptions{Details: true}).Errors
		if !slices.ContainsFunc(problems, func(p server.HealthzError) bool { return p.Stream == testStream && IsWriteError(p.Error) }) {
			return fmt.Errorf("got the problems %v from the health check, want a write error", problems)
		}
		return nil
	})
}

func TestServerLog_ReportsWriteErrorAndApplyErrorOfReplica(t *testing.T) {
	log := newServerLog(t)
	servers := log.startPair()
	js, stream := putStream(t, servers[0], 2)
	(&replica{t: t, js: js}).publish(testStream, 1)
	leader := servers[slices.IndexFunc(servers, func(s *server.Server) bool { return s.Name() == stream.CachedInfo().Cluster.Leader })]
	must(t, os.Mkdir(blockFile(leader, 2), 0o700))
	fillBlock(t, js)
	log.await(LogWriteError, testStream)
	log.await(LogApplyError, testStream)
}

func TestServerLog_ReportsUnreadableBlock(t *testing.T) {
	log, dir := newServerLog(t), t.TempDir()
	s := log.start(&server.Options{JetStream: true, StoreDir: dir})
	js, _ := putStream(t, s, 1)
	(&replica{t: t, js: js}).publish(testStream, 5)
	file := blockFile(s, 1)
	s.Shutdown()
	mutate(t, filepath.Dir(file), filepath.Base(file), flipAt(2)) // the length of the first record
	_, stream := putStream(t, log.start(&server.Options{JetStream: true, StoreDir: dir}), 1)
	_, _ = stream.GetMsg(t.Context(), 1) // only the log matters
	text := log.await(LogOther, filepath.Base(file))
	if !readErrorPattern.MatchString(text) || !strings.Contains(text, testStream) {
		t.Errorf("got the message %q, want a read error that names the stream", text)
	}
}

func TestServerLog_NewReplicaIsRoutine(t *testing.T) {
	log := newServerLog(t)
	s := log.startPair()[0]
	js, stream := putStream(t, s, 1)
	(&replica{t: t, js: js}).publish(testStream, 2)
	must(t, stream.Purge(t.Context(), jetstream.WithPurgeKeep(1)))
	putStream(t, s, 2)
	log.await(LogRoutine, "resetting first sequence")
}

func TestServerLog_ReportsPeers(t *testing.T) {
	log, port := newServerLog(t), porttest.Port(t)
	first := node("a", port, porttest.Port(t))
	log.start(first)
	log.await(LogUnreachablePeer, "(attempt 1)")
	log.start(node("a", porttest.Port(t), port))
	log.await(LogDuplicateName, `"a"`)

	guarded := node("b", porttest.Port(t), porttest.Port(t))
	guarded.Cluster.Username, guarded.Cluster.Password = "user", "password"
	log.start(guarded)
	log.start(node("c", porttest.Port(t), guarded.Cluster.Port))
	log.await(LogRoutine, routeMarker)
}

func TestServerLog_ClientCannotForgeOtherKinds(t *testing.T) {
	log := newServerLog(t)
	permissions := &server.Permissions{Publish: &server.SubjectPermission{Deny: []string{">"}}}
	s := log.start(&server.Options{Users: []*server.User{{Username: "user", Password: "password", Permissions: permissions}}})
	log.await(LogRoutine, "Plaintext passwords")
	if _, err := nats.Connect(s.ClientURL(), nats.Timeout(time.Minute)); !errors.Is(err, nats.ErrAuthorization) {
		t.Fatalf("got %v, want a refused login", err)
	}
	log.await(LogRoutine, clientMarker)
	const name = "Critical write error"
	nc, err := nats.Connect(s.ClientURL(), nats.Timeout(time.Minute), nats.UserInfo("user", "password"), nats.Name(name),
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
	must(t, err)
	defer nc.Close()
	must(t, nc.Publish("denied", nil))
	log.await(LogClient, name)
}

// Some routine warnings need an overloaded server, so this test looks for all of them in its source.
func TestServerLog_RoutineTextsExist(t *testing.T) {
	constructor := reflect.ValueOf(server.NewServer).Pointer()
	file, _ := runtime.FuncForPC(constructor).FileLine(constructor)
	var source []byte
	for _, name := range []string{"auth.go", "raft.go", "jetstream_cluster.go", "monitor.go"} {
		data, err := os.ReadFile(filepath.Join(filepath.Dir(file), name))
		must(t, err)
		source = append(source, data...)
	}
	for _, text := range routineTexts {
		if !bytes.Contains(source, []byte(text)) {
			t.Errorf("the server no longer logs %q", text)
		}
	}
}
