//go:build integration

// Package artemis_test tests a mesh against a real Artemis broker, using its management API, a
// plain STOMP client and a frame-decoding proxy. It covers where messages are stored, messages sent
// by other programs, the STOMP frames that the mesh sends, and broker outages.
package artemis_test

import (
	"errors"
	"net/url"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/go-stomp/stomp/v3"
	"github.com/go-stomp/stomp/v3/frame"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// sharedServer starts the Artemis instance that tests share. It runs until the test binary exits
// and is never cleared, so each test must use its own queue names.
var sharedServer = sync.OnceValues(func() (*live.Artemis, error) { return live.RunArtemis("") })

// shared returns the shared Artemis instance. Other tests use it concurrently, so the caller must
// not stop it.
func shared(t *testing.T) *live.Artemis {
	t.Helper()
	server, err := sharedServer()
	if err != nil {
		t.Fatalf("this test needs Artemis: %v", err)
	}
	return server
}

// fixture is a mesh whose queues are on an Artemis broker.
type fixture struct {
	*testing.T
	mesh      *harness.Mesh
	server    *live.Artemis
	client    *client.Client
	logOffset int // length of the server log when the fixture started
}

// newFixture starts a mesh that connects to server at the given URL.
func newFixture(t *testing.T, server *live.Artemis, at string) *fixture {
	t.Helper()
	mark := len(server.Log(t))
	m := harness.Start(t, harness.OnArtemis(t, at)...)
	return &fixture{T: t, mesh: m, server: server, client: m.Connect(), logOffset: mark}
}

// externalConn returns a plain STOMP connection that bypasses the mesh.
func (p *fixture) externalConn() *stomp.Conn {
	p.Helper()
	at, err := url.Parse(p.server.URL())
	if err != nil {
		p.Fatal(err)
	}
	password, _ := at.User.Password()
	conn, err := stomp.Dial("tcp", at.Host, stomp.ConnOpt.Login(at.User.Username(), password), stomp.ConnOpt.HeartBeat(0, 0), stomp.ConnOpt.AcceptVersion(stomp.V12))
	if err != nil {
		p.Fatal(err)
	}
	p.Cleanup(func() {
		if err := conn.Disconnect(); err != nil && !errors.Is(err, stomp.ErrAlreadyClosed) {
			p.Errorf("disconnecting: %v", err)
		}
	})
	return conn
}

// put sends a message directly to the broker, bypassing the mesh. The headers are name and value
// pairs.
func (p *fixture) put(conn *stomp.Conn, destination, body string, headers ...string) {
	p.Helper()
	opts := []func(*frame.Frame) error{stomp.SendOpt.Receipt, stomp.SendOpt.Header("persistent", "true")}
	for i := 0; i < len(headers); i += 2 {
		opts = append(opts, stomp.SendOpt.Header(headers[i], headers[i+1]))
	}
	if err := conn.Send(destination, "", []byte(body), opts...); err != nil {
		p.Fatalf("sending to %s: %v", destination, err)
	}
}

func (p *fixture) publish(to client.Destination, data string, opts ...client.PublishOption) *client.Receipt {
	p.Helper()
	return harness.Publish(p, p.client, to, data, opts...)
}

// work starts a worker whose deliveries the test settles manually.
func (p *fixture) work(execution, route string, opts ...client.WorkOption) (<-chan harness.ManualDelivery, *client.Worker) {
	p.Helper()
	return harness.WorkManually(p, p.client, execution, route, opts...)
}

// handle starts a worker that runs h.
func (p *fixture) handle(execution, route string, h client.Handler, opts ...client.WorkOption) {
	p.Helper()
	harness.Work(p, p.client, execution, route, h, opts...)
}

// awaitSettled waits until every message of a route is acknowledged or dead-lettered, with the
// given number of dead letters.
func (p *fixture) awaitSettled(execution, route string, dead int64) {
	p.Helper()
	p.mesh.AwaitDead(execution, route, dead)
}

// awaitDrained waits until the broker's queue is empty. A stranded message would remain.
func (p *fixture) awaitDrained(queue string) {
	p.Helper()
	harness.Await(p, queue+" to be empty", func() bool { return p.server.Depth(p, queue) == 0 })
}

// errorFrame matches the broker's log line for an ERROR frame that has a message. It skips ERROR
// frames without a message, which Artemis logs when a connection is lost.
var errorFrame = regexp.MustCompile(`Sent ERROR frame to STOMP client \S+ \S`)

// connectionLost matches the errors that injected faults cause: a heartbeat timeout
// (AMQ229014) and a closed socket.
var connectionLost = regexp.MustCompile(`AMQ229014|Connection reset|Broken pipe`)

// checkNoErrorFrames fails the test if the broker rejected a frame.
func (p *fixture) checkNoErrorFrames() {
	p.Helper()
	log := p.server.Log(p)
	for line := range strings.Lines(log[min(p.logOffset, len(log)):]) {
		if errorFrame.MatchString(line) && !connectionLost.MatchString(line) {
			p.Errorf("broker sent an ERROR frame: %s", line)
		}
	}
}

var errFails = errors.New("no luck")
