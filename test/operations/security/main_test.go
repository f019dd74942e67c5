// Package security_test attacks a mesh that has authentication and TLS, through its real NATS server.
package security_test

import (
	"context"
	"encoding/json"
	"errors"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

func TestMain(m *testing.M) {
	harness.WithoutRace() // the race detector multiplies the memory that the tests of cost measure
	harness.Main(m)
}

// conn is a user's plain NATS connection. Its methods must not be called concurrently.
type conn struct {
	*nats.Conn

	user string
}

func connect(t *testing.T, m *secured.Mesh, u secured.User) conn {
	t.Helper()
	return conn{m.Connect(t, u, nats.NoReconnect(), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})), u.Name}
}

// own returns the user's form of a plain subject.
func (c conn) own(subject string) string { return mesh.Subject(c.Conn, subject) }

// permits reports whether the server accepted an operation. The server sends a permissions error
// before it answers the flush that follows, and the client records errors as it reads them.
func (c conn) permits(t *testing.T, operation func() error) bool {
	t.Helper()
	before := c.LastError()
	check(t, operation())
	c.flush(t)
	after := c.LastError()
	if after == before { //nolint:err113,errorlint // each error from the server is a new value
		return true
	}
	if !errors.Is(after, nats.ErrPermissionViolation) {
		t.Fatalf("%s: got error %v, want a permissions violation or none", c.user, after)
	}
	return false
}

func (c conn) mayPublish(t *testing.T, m *nats.Msg) bool {
	t.Helper()
	return c.permits(t, func() error { return c.PublishMsg(m) })
}

// maySubscribe reports whether the user may subscribe to subject, in a queue group unless it is empty.
func (c conn) maySubscribe(t *testing.T, subject, group string) bool {
	t.Helper()
	return c.permits(t, func() error {
		sub, err := c.QueueSubscribe(subject, group, func(*nats.Msg) {})
		if err != nil {
			return err
		}
		return sub.Unsubscribe()
	})
}

func (c conn) flush(t *testing.T) {
	t.Helper()
	check(t, c.FlushTimeout(meshtest.Timeout))
}

// tap returns the messages on the subjects, in the order in which the server sent them.
func (c conn) tap(t *testing.T, subjects ...string) <-chan *nats.Msg {
	t.Helper()
	messages := make(chan *nats.Msg, 4096)
	for _, subject := range subjects {
		if !c.permits(t, func() error { _, err := c.ChanSubscribe(subject, messages); return err }) {
			t.Fatalf("%s may not subscribe to %s", c.user, subject)
		}
	}
	return messages
}

// errorCode sends a request to the user's form of a subject. It returns the code of an error reply,
// or "" for any other reply.
func (c conn) errorCode(t *testing.T, subject string, header nats.Header, body string) protocol.Code {
	t.Helper()
	reply, err := c.RequestMsgWithContext(meshtest.Context(t), &nats.Msg{Subject: c.own(subject), Header: header, Data: []byte(body)})
	check(t, err)
	var failure protocol.Error
	check(t, json.Unmarshal(reply.Data, &failure))
	return failure.Code
}

// request sends q to the user's form of a subject, and fails the test on an error reply.
func request[R any](t *testing.T, c conn, subject string, q any) R {
	t.Helper()
	reply, err := mesh.Request[R](meshtest.Context(t), c.Conn, subject, q)
	check(t, err)
	return reply
}

func connectSDK(t *testing.T, m *secured.Mesh, u secured.User) *client.Client {
	t.Helper()
	c, err := client.Connect(meshtest.Context(t), m.NATS(), client.Auth(u.Auth))
	check(t, err)
	t.Cleanup(func() { check(t, c.Close(context.Background())) })
	return c
}

// only returns restrictions that permit the given executions, topics, named queues and namespaces.
func only(names ...string) wire.Restrictions {
	return wire.Restrictions{Executions: names, Topics: names, Queues: names, Namespaces: names}
}

func receive[T any](t *testing.T, values <-chan T) T {
	t.Helper()
	select {
	case value := <-values:
		return value
	case <-meshtest.Context(t).Done():
		t.Fatal("timed out waiting for a message")
		panic("unreachable")
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
