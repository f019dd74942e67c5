package certs_test

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/security/certs"
	"github.com/waybill-mq/waybill/internal/security/certs/certstest"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func issue(t *testing.T, hosts ...string) (ca, server certs.Pair) {
	t.Helper()
	ca, err := certs.NewCA()
	must(t, err)
	server, err = certs.Issue(ca, hosts)
	must(t, err)
	return ca, server
}

func write(t *testing.T, dir string, pair certs.Pair) (certFile, keyFile string) {
	t.Helper()
	certFile, keyFile = filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem")
	must(t, errors.Join(os.WriteFile(certFile, pair.Cert, 0o600), os.WriteFile(keyFile, pair.Key, 0o600)))
	return certFile, keyFile
}

func load(t *testing.T, dir string, pair certs.Pair, log *slog.Logger) *certs.Reloader {
	t.Helper()
	certFile, keyFile := write(t, dir, pair)
	r, err := certs.Load(certFile, keyFile, log)
	must(t, err)
	return r
}

func TestIssue_CertificateIsValidOnlyForItsHosts(t *testing.T) {
	ca, server := issue(t, "mq.example", "10.0.0.5", "::1")
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca.Cert)
	leaf := load(t, t.TempDir(), server, nil).Leaf()
	for host, want := range map[string]bool{"mq.example": true, "10.0.0.5": true, "::1": true, "other.example": false} {
		if _, err := leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: host}); (err == nil) != want {
			t.Errorf("%s: got %v, want valid = %t", host, err, want)
		}
	}
}

func TestIssue_RejectsInvalidInput(t *testing.T) {
	ca, server := issue(t, "mq.example")
	for _, host := range []string{"", "0.0.0.0", "mq.example:4222", "tls://mq.example", "a b", `a"`} {
		if _, err := certs.Issue(ca, []string{host}); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
			t.Errorf("%q: got %v, want INVALID_ARGS", host, err)
		}
	}
	if _, err := certs.Issue(server, []string{"mq.example"}); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
		t.Errorf("issuer that is not a CA: got %v, want INVALID_ARGS", err)
	}
}

func TestLoad_RejectsInvalidFiles(t *testing.T) {
	ca, server := issue(t, "mq.example")
	certFile, keyFile := write(t, t.TempDir(), certs.Pair{Cert: server.Cert, Key: ca.Key})
	for _, key := range []string{keyFile, keyFile + ".missing", ""} {
		if _, err := certs.Load(certFile, key, nil); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
			t.Errorf("key %q: got %v, want INVALID_ARGS", key, err)
		}
	}
}

func TestLoad_WarnsAboutExpiry(t *testing.T) {
	const day = 24 * time.Hour
	ca := certstest.NewAuthority(t)
	for lifetime, want := range map[time.Duration]string{-day: "has expired", 13 * day: "expires soon", 15 * day: ""} {
		var log strings.Builder
		certFile, keyFile := ca.Issue(t, lifetime)
		_, err := certs.Load(certFile, keyFile, slog.New(slog.NewTextHandler(&log, nil)))
		must(t, err)
		if got := log.String(); !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%v left: got the log %q, want %q", lifetime, got, want)
		}
	}
}

func TestReloader_KeepsCertificateUntilBothFilesAreReplaced(t *testing.T) {
	_, old := issue(t, "old.example")
	_, renewed := issue(t, "new.example")
	var log strings.Builder
	dir := t.TempDir()
	config := load(t, dir, old, slog.New(slog.NewTextHandler(&log, nil))).ServerConfig()
	expect := func(want string) {
		t.Helper()
		cert, err := config.GetCertificate(&tls.ClientHelloInfo{})
		must(t, err)
		if got := certs.Hosts(cert.Leaf); !slices.Equal(got, []string{want}) {
			t.Errorf("got a certificate for %v, want %s", got, want)
		}
	}
	write(t, dir, certs.Pair{Cert: renewed.Cert, Key: old.Key})
	expect("old.example")
	expect("old.example")
	write(t, dir, renewed)
	expect("new.example")
	if got := strings.Count(log.String(), "level=WARN"); got != 1 {
		t.Errorf("got %d warnings, want 1: %s", got, log.String())
	}
}
