// Package registrytest provides an embedded NATS server, fake responders and assertions for the unit
// tests of the registry's packages.
package registrytest

import (
	"encoding/json"
	"log/slog"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/registry/internal/kv"
)

// Env is an embedded NATS server with the registry's bucket.
type Env struct {
	Conn      *nats.Conn
	JetStream jetstream.JetStream
	Bucket    *kv.Bucket
	Logger    *slog.Logger // discards its output
}

// New starts an environment that stops when the test ends.
func New(t *testing.T) *Env {
	t.Helper()
	nc := meshtest.Connect(t, meshtest.Server(t))
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	bucket, err := kv.Open(meshtest.Context(t), js, nil)
	if err != nil {
		t.Fatal(err)
	}
	return &Env{Conn: nc, JetStream: js, Bucket: bucket, Logger: slog.New(slog.DiscardHandler)}
}

// AddShards creates a service's streams, as its first start does. The shards have no owner until the
// test responds to their subjects.
func (e *Env) AddShards(t *testing.T, service string, n int) {
	t.Helper()
	_, err := layout.Open(meshtest.Context(t), e.JetStream, layout.Options{Service: service, Shards: n})
	if err != nil {
		t.Fatal(err)
	}
}

// Respond serves a subject with handle, which receives one request at a time.
func Respond[Q, R any](t *testing.T, e *Env, subject string, handle func(subject string, q Q) (R, error)) {
	t.Helper()
	_, err := e.Conn.Subscribe(subject, func(m *nats.Msg) {
		var q Q
		var r R
		reply := &nats.Msg{}
		err := json.Unmarshal(m.Data, &q)
		if err == nil {
			r, err = handle(m.Subject, q)
		}
		if err == nil {
			reply.Data, err = json.Marshal(r)
		}
		if err != nil {
			reply = mesh.ErrorReply(err)
		}
		_ = m.RespondMsg(reply) // fails only after the test has closed the connection
	})
	if err != nil {
		t.Fatal(err)
	}
}

// Recorder collects values from several goroutines. The zero value is ready to use.
type Recorder[T any] struct {
	mu     sync.Mutex
	values []T
}

// Add records a value.
func (r *Recorder[T]) Add(v T) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.values = append(r.values, v)
}

// Take returns the recorded values and clears them.
func (r *Recorder[T]) Take() []T {
	r.mu.Lock()
	defer r.mu.Unlock()
	values := r.values
	r.values = nil
	return values
}

// WantError fails the test unless err has the given code and contains text.
func WantError(t *testing.T, err error, code protocol.Code, text string) {
	t.Helper()
	if err == nil || protocol.CodeOf(err) != code || !strings.Contains(err.Error(), text) {
		t.Errorf("got error %v, want %s containing %q", err, code, text)
	}
}

// NoError stops the test if err is not nil.
func NoError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("got error %v, want none", err)
	}
}

// Equal fails the test unless got equals want.
func Equal[T any](t *testing.T, what string, got, want T) {
	t.Helper()
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("%s (-want +got):\n%s", what, diff)
	}
}
