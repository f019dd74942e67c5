package mesh_test

import (
	"context"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestConnect_ErrorNamesUnreachableServer(t *testing.T) {
	address := porttest.Address(t)
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	_, err := mesh.Connect(ctx, mesh.ConnectOptions{URL: "nats://" + address})
	if protocol.CodeOf(err) != protocol.CodeUnavailable || !strings.Contains(err.Error(), address) {
		t.Errorf("got %v, want UNAVAILABLE naming %s", err, address)
	}
}

func TestConnect_ErrorExplainsUnansweredLogin(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	defer serving.Wait()
	defer l.Close()
	serving.Go(func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			_, _ = io.WriteString(conn, "INFO {}\r\nPING\r\n")
			_, _ = io.Copy(io.Discard, conn)
			_ = conn.Close()
		}
	})
	_, err = mesh.Connect(t.Context(), mesh.ConnectOptions{URL: "nats://" + l.Addr().String(), Timeout: time.Nanosecond})
	if protocol.CodeOf(err) != protocol.CodeUnavailable || !strings.Contains(err.Error(), "quorum") {
		t.Errorf("got %v, want UNAVAILABLE with the missing quorum as a cause", err)
	}
}

func TestConnect_InProcess(t *testing.T) {
	s := meshtest.Server(t)
	nc, err := mesh.Connect(meshtest.Context(t), mesh.ConnectOptions{InProcess: s.InProcess()})
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	if err := nc.FlushWithContext(meshtest.Context(t)); err != nil {
		t.Error(err)
	}
}

func TestConnect_NoBufferFailsPublishWhileDisconnected(t *testing.T) {
	s := meshtest.Server(t)
	nc, err := mesh.Connect(meshtest.Context(t), mesh.ConnectOptions{URL: s.URL(), NoBuffer: true})
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	lost := nc.StatusChanged(nats.RECONNECTING)
	if err := s.Stop(meshtest.Context(t)); err != nil {
		t.Fatal(err)
	}
	select {
	case <-lost:
	case <-meshtest.Context(t).Done():
		t.Fatal("the lost connection was not noticed")
	}
	if err := nc.Publish("x", nil); err == nil {
		t.Error("a publish without a connection succeeded")
	}
}
