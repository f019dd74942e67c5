package meshtest

import (
	"encoding/json"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
)

// Respond is a fake service endpoint: until the test ends, it replies to the requests on subject
// with the result of handle. Call it several times to simulate several instances.
func Respond[Q, R any](t testing.TB, nc *nats.Conn, subject string, handle func(Q) (R, error)) {
	t.Helper()
	sub, err := nc.Subscribe(subject, func(m *nats.Msg) {
		var q Q
		var r R
		reply := &nats.Msg{}
		err := json.Unmarshal(m.Data, &q)
		if err == nil {
			r, err = handle(q)
		}
		if err == nil {
			reply.Data, err = json.Marshal(r)
		}
		if err != nil {
			reply = mesh.ErrorReply(err)
		}
		_ = m.RespondMsg(reply) // fails only if the test has closed the connection
	})
	if err == nil {
		err = nc.Flush()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = sub.Unsubscribe() }) // fails only if the test has closed the connection
}

// Reply is like Respond with a constant reply.
func Reply[R any](t testing.TB, nc *nats.Conn, subject string, reply R) {
	t.Helper()
	Respond(t, nc, subject, func(json.RawMessage) (R, error) { return reply, nil })
}

// Record is like Reply and also sends each request to the returned channel, which buffers 100.
func Record[Q, R any](t testing.TB, nc *nats.Conn, subject string, reply R) <-chan Q {
	t.Helper()
	requests := make(chan Q, 100)
	Respond(t, nc, subject, func(q Q) (R, error) {
		requests <- q
		return reply, nil
	})
	return requests
}
