package natsserver_test

import (
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/nats/natsserver"
	"github.com/waybill-mq/waybill/internal/security/certs"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/pkg/x/logthrottle"
)

// The server uses a client's invalid input as the format of a log message.
func TestServer_ClientInputCannotReportWriteError(t *testing.T) {
	s := meshtest.Server(t)
	conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", strings.TrimPrefix(s.URL(), "nats://"))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := io.WriteString(conn, "CX critical write error\r\n"); err != nil {
		t.Fatal(err)
	}
	_, _ = io.Copy(io.Discard, conn) // ends when the server has logged the error and closed the connection
	if got := s.WriteError(); got != "" {
		t.Errorf("got the write error %q, want none", got)
	}
}

func TestServer_RefusedLoginsCannotFloodLog(t *testing.T) {
	out, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	log := slog.New(slog.NewTextHandler(out, nil))
	s, err := natsserver.Start(t.Context(), natsserver.Options{DataDir: t.TempDir(), Port: -1, Users: &users.File{}, Logger: log})
	if err != nil {
		t.Fatal(err)
	}
	defer mustStop(t, s)
	began := time.Now()
	for range 5 * logthrottle.Burst {
		if _, err := nats.Connect(s.URL(), nats.Timeout(meshtest.Timeout)); !errors.Is(err, nats.ErrAuthorization) {
			t.Fatalf("got %v, want an authorization error", err)
		}
	}
	text, err := os.ReadFile(out.Name())
	limit := logthrottle.Burst + int(time.Since(began).Seconds())
	if got := strings.Count(string(text), "127.0.0.1:"); err != nil || got < logthrottle.Burst || got > limit {
		t.Errorf("got %d log lines about clients, %v; want %d to %d", got, err, logthrottle.Burst, limit)
	}
}

func TestServer_LoopbackPortBehindTLSRequiresLogin(t *testing.T) {
	dir := t.TempDir()
	certFile, keyFile := filepath.Join(dir, "cert"), filepath.Join(dir, "key")
	ca, errCA := certs.NewCA()
	pair, errIssue := certs.Issue(ca, []string{"mesh.example"})
	errWrite := errors.Join(os.WriteFile(certFile, pair.Cert, 0o600), os.WriteFile(keyFile, pair.Key, 0o600))
	certificate, errLoad := certs.Load(certFile, keyFile, nil)
	if err := errors.Join(errCA, errIssue, errWrite, errLoad); err != nil {
		t.Fatal(err)
	}
	s, err := natsserver.Start(t.Context(), natsserver.Options{DataDir: dir, Port: -1, Users: &users.File{}, TLS: certificate})
	if err != nil {
		t.Fatal(err)
	}
	defer mustStop(t, s)
	if _, err := nats.Connect(s.OwnURL(), nats.Timeout(meshtest.Timeout)); !errors.Is(err, nats.ErrAuthorization) {
		t.Errorf("without credentials: got %v, want an authorization error", err)
	}
	own, err := nats.Connect(s.OwnURL(), append(s.OwnOptions(), nats.Timeout(meshtest.Timeout))...)
	if err != nil {
		t.Errorf("with the process's own key: %v", err)
	}
	own.Close()
}
