package up_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/cmd/waybill/setup"
	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/security/certs"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/gateway"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// initialized returns a directory as waybill init writes it, and the options in it.
func initialized(t *testing.T) (string, up.Options) {
	t.Helper()
	dir := t.TempDir()
	must(t, setup.Init(dir, setup.Options{}))
	o, err := setup.Read(dir)
	must(t, err)
	return dir, o
}

// logIn connects with a key file in dir and the CA there.
func logIn(t *testing.T, url, dir, keyFile string, extra ...nats.Option) (*nats.Conn, error) {
	t.Helper()
	options, err := natsauth.Options{NKey: filepath.Join(dir, keyFile), CA: filepath.Join(dir, setup.CAFile)}.NATS()
	must(t, err)
	nc, err := nats.Connect(url, append(append(options, nats.Timeout(meshtest.Timeout)), extra...)...)
	t.Cleanup(nc.Close)
	return nc, err
}

func TestStart_RefusesPublicAddressUnlessSecured(t *testing.T) {
	_, secured := initialized(t)
	for name, o := range map[string]up.Options{
		"neither":        {},
		"only TLS":       {CertFile: secured.CertFile, KeyFile: secured.KeyFile},
		"only with auth": {UsersFile: secured.UsersFile},
	} {
		for _, addresses := range [][2]string{{"0.0.0.0:0", "127.0.0.1:0"}, {"127.0.0.1:0", "0.0.0.0:0"}} {
			o.Data, o.Listen, o.HTTP = t.TempDir(), addresses[0], addresses[1]
			if _, err := up.Start(t.Context(), o); protocol.CodeOf(err) != protocol.CodeForbidden {
				t.Errorf("%s, %v: got %v, want FORBIDDEN", name, addresses, err)
			}
		}
	}
}

func TestStartNATS_InsecureLogsWarning(t *testing.T) {
	logFile := filepath.Join(t.TempDir(), "log")
	out, err := os.Create(logFile)
	must(t, err)
	defer out.Close()
	s, err := up.StartNATS(t.Context(), up.Options{Data: t.TempDir(), Listen: "0.0.0.0:0", Insecure: true, Logger: slog.New(slog.NewTextHandler(out, nil))})
	must(t, err)
	must(t, s.Stop(context.Background()))
	if log, _ := os.ReadFile(logFile); !strings.Contains(string(log), "insecure listener") || strings.Contains(s.URL(), "0.0.0.0") {
		t.Errorf("got URL %s and log %q, want a host name and a warning", s.URL(), log)
	}
}

// The certificate does not name loopback, over which the services in the process connect.
func TestMesh_ServesOperatorCertificateOnAllAddresses(t *testing.T) {
	dir, o := initialized(t)
	ca, err := certs.ReadPair(filepath.Join(dir, setup.CAFile), filepath.Join(dir, setup.CAKeyFile))
	must(t, err)
	install := func(host string) *tls.Config {
		pair, err := certs.Issue(ca, []string{host})
		must(t, err)
		must(t, errors.Join(os.WriteFile(o.CertFile, pair.Cert, 0o600), os.WriteFile(o.KeyFile, pair.Key, 0o600)))
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(ca.Cert)
		return &tls.Config{ServerName: host, RootCAs: roots, MinVersion: tls.VersionTLS12}
	}
	install("old.example")
	o.Listen, o.HTTP = "0.0.0.0:0", "0.0.0.0:0"
	m, err := up.Start(t.Context(), o)
	must(t, err)
	defer stop(t, m)
	natsPort, okNATS := strings.CutPrefix(m.NATS(), "tls://old.example:")
	httpPort, okHTTP := strings.CutPrefix(m.HTTP(), "https://old.example:")
	if !okNATS || !okHTTP {
		t.Fatalf("got %s and %s, want tls:// and https:// URLs with the certificate's host", m.NATS(), m.HTTP())
	}

	renewed := install("new.example")
	if _, err := logIn(t, "127.0.0.1:"+natsPort, dir, setup.AdminKeyFile, nats.Secure(renewed)); err != nil {
		t.Errorf("NATS after the certificate was replaced: %v", err)
	}
	web := &http.Client{Transport: &http.Transport{TLSClientConfig: renewed, DisableKeepAlives: true}}
	for path, want := range map[string]int{"/healthz": http.StatusOK, "/metrics": http.StatusUnauthorized} {
		request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "https://127.0.0.1:"+httpPort+path, http.NoBody)
		must(t, err)
		response, err := web.Do(request)
		must(t, err)
		must(t, response.Body.Close())
		if response.StatusCode != want {
			t.Errorf("%s without a token: got %d, want %d", path, response.StatusCode, want)
		}
	}
}

func TestMesh_SecuresExistingDataDirectory(t *testing.T) {
	dir, o := initialized(t)
	plain := mustStart(t, up.Options{Data: o.Data})
	c, err := client.Connect(t.Context(), plain.NATS())
	must(t, err)
	_, err = c.Publish(t.Context(), client.Queue("run", "step"), []byte("hello"))
	must(t, errors.Join(err, c.Close(context.Background())))
	stop(t, plain)

	m := mustStart(t, o)
	login, err := natsauth.Options{NKey: filepath.Join(dir, setup.ServiceKeyFile), CA: filepath.Join(dir, setup.CAFile)}.NATS()
	must(t, err)
	c, err = client.Connect(t.Context(), m.NATS(), client.NATS(login...))
	must(t, err)
	got := make(chan string, 1)
	_, err = c.Work(t.Context(), "run", "step", func(_ context.Context, d *client.Delivery) error { got <- string(d.Data); return nil })
	must(t, err)
	if text := <-got; text != "hello" {
		t.Errorf("got %q, want the message that was published before the mesh was secured", text)
	}
	must(t, c.Close(context.Background()))
	stop(t, m)

	offline, err := up.StartConfiguration(t.Context(), up.Options{Data: o.Data})
	must(t, err)
	defer stop(t, offline)
	nc, err := mesh.Connect(t.Context(), offline.InProcess())
	must(t, err)
	defer nc.Close()
	if _, err := mesh.Call(meshtest.Context(t), nc, wire.OpConfig, wire.ConfigRequest{}); err != nil || offline.NATS() != "" {
		t.Errorf("stopped mesh: got %v and the URL %q, want the configuration and no listener", err, offline.NATS())
	}
}

func TestStartNATS_ResetAdminRevokesPreviousKey(t *testing.T) {
	dir, o := initialized(t)
	o.Listen = "127.0.0.1:0"
	s, err := up.StartNATS(t.Context(), o)
	must(t, err)
	must(t, s.Stop(context.Background()))
	must(t, os.Rename(filepath.Join(dir, setup.AdminKeyFile), filepath.Join(dir, "lost.nk")))
	must(t, setup.ResetAdmin(dir))

	s, err = up.StartNATS(t.Context(), o)
	must(t, err)
	t.Cleanup(func() { must(t, s.Stop(context.Background())) })
	for keyFile, want := range map[string]error{setup.AdminKeyFile: nil, setup.ServiceKeyFile: nil, "lost.nk": nats.ErrAuthorization} {
		if _, err := logIn(t, s.URL(), dir, keyFile); !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", keyFile, err, want)
		}
	}
}

func TestStart_RefusesSecuredDataWithoutAuthentication(t *testing.T) {
	_, o := initialized(t)
	o.Listen = "127.0.0.1:0"
	s, err := up.StartNATS(t.Context(), o)
	must(t, err)
	must(t, s.Stop(context.Background()))

	plain := up.Options{Data: o.Data, Listen: "127.0.0.1:0", HTTP: "127.0.0.1:0"}
	m, err := up.Start(t.Context(), plain)
	if err == nil {
		stop(t, m)
	}
	if protocol.CodeOf(err) != protocol.CodeForbidden || !strings.Contains(err.Error(), "--config") {
		t.Fatalf("got %v, want FORBIDDEN with the remedy", err)
	}
	plain.Insecure = true
	s, err = up.StartNATS(t.Context(), plain)
	must(t, err)
	must(t, s.Stop(context.Background()))
	plain.Insecure = false
	if _, err := up.StartNATS(t.Context(), plain); protocol.CodeOf(err) != protocol.CodeForbidden {
		t.Errorf("after an insecure start: got %v, want FORBIDDEN", err)
	}
}

func TestGateway_RefusesSecuredNATSWithoutAuthentication(t *testing.T) {
	dir, o := initialized(t)
	o.Listen = "127.0.0.1:0"
	s, err := up.StartNATS(t.Context(), o)
	must(t, err)
	t.Cleanup(func() { must(t, s.Stop(context.Background())) })
	login := natsauth.Options{NKey: filepath.Join(dir, setup.ServiceKeyFile), CA: filepath.Join(dir, setup.CAFile)}
	for name, c := range map[string]struct {
		o    gateway.Options
		want protocol.Code
	}{
		"neither": {want: protocol.CodeForbidden}, "auth": {o: gateway.Options{Auth: true}}, "insecure": {o: gateway.Options{Insecure: true}},
	} {
		c.o.Listen, c.o.Mesh = "127.0.0.1:0", mesh.ConnectOptions{URL: s.URL(), Auth: login, Timeout: meshtest.Timeout}
		g, err := gateway.New(c.o)
		must(t, err)
		if err := g.Start(t.Context()); protocol.CodeOf(err) != c.want || (err == nil) != (c.want == "") {
			t.Errorf("%s: got %v, want code %q", name, err, c.want)
		}
		must(t, g.Stop(context.Background()))
	}
}

func TestResetAdmin_IsRecordedInAuditLog(t *testing.T) {
	dir, o := initialized(t)
	stop(t, mustStart(t, o))
	must(t, setup.ResetAdmin(dir))
	m := mustStart(t, o)
	defer stop(t, m)
	nc, err := mesh.Connect(t.Context(), m.InProcess())
	must(t, err)
	defer nc.Close()
	page, err := admin.AuditLogEntries(meshtest.Context(t), nc, wire.AuditLogRequest{Action: "user"})
	must(t, err)
	if e := page.Entries; len(e) != 1 || e[0].Action != "user.rotate" || e[0].Target != "user=admin" || e[0].SelfReported != "users file" {
		t.Errorf("got %+v, want one user.rotate of admin by the users file", e)
	}
}

func TestRenewCertificate_KeepsCertificateOfAnotherIssuer(t *testing.T) {
	dir, o := initialized(t)
	ca, err := certs.NewCA()
	must(t, err)
	own, err := certs.Issue(ca, []string{"own.example"})
	must(t, err)
	must(t, errors.Join(os.WriteFile(o.CertFile, own.Cert, 0o600), os.WriteFile(o.KeyFile, own.Key, 0o600)))
	if _, err := setup.RenewCertificate(dir, nil); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
		t.Errorf("got %v, want INVALID_ARGS", err)
	}
	if got, err := os.ReadFile(o.CertFile); !bytes.Equal(got, own.Cert) {
		t.Errorf("got a different certificate file (error %v), want it unchanged", err)
	}
}
