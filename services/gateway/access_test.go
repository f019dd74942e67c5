package gateway_test

import (
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/security/certs"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/gateway"
)

func TestPublicAddress_RequiresAuthAndTLSOrInsecure(t *testing.T) {
	t.Parallel()
	https := &tls.Config{MinVersion: tls.VersionTLS12}
	for name, c := range map[string]struct {
		o    gateway.Options
		want protocol.Code
	}{
		"auth only": {gateway.Options{Auth: true}, protocol.CodeForbidden},
		"TLS only":  {gateway.Options{TLS: https}, protocol.CodeForbidden},
		"both":      {gateway.Options{Auth: true, TLS: https}, ""},
		"insecure":  {gateway.Options{Insecure: true}, ""},
	} {
		c.o.Listen = "0.0.0.0:0"
		if _, err := gateway.New(c.o); protocol.CodeOf(err) != c.want {
			t.Errorf("%s: got %v, want code %q", name, err, c.want)
		}
	}
}

func TestMetrics_ServeAllowedHost(t *testing.T) {
	t.Parallel()
	g := mustStartWith(t, gateway.Options{Mesh: mesh.ConnectOptions{URL: meshtest.Server(t).URL()}, AllowedHosts: []string{"waybill"}})
	for _, c := range []struct {
		host, path string
		status     int
		fragment   string
	}{
		{"waybill:8000", "/metrics", http.StatusOK, "waybill_nats_connected 1"},
		{"other:8000", "/metrics", http.StatusForbidden, "--allowed-host"},
		{"waybill:8000", "/readyz", http.StatusServiceUnavailable, "router: no instance"},
		{"other:8000", "/readyz", http.StatusServiceUnavailable, "not ready:\n- the reasons are shown only to callers that may read /api/v1/ready\n"},
	} {
		if status, body := get(t, g, c.path, func(r *http.Request) { r.Host = c.host }); status != c.status || !strings.Contains(body, c.fragment) {
			t.Errorf("%s%s: got %d %s, want %d with %q", c.host, c.path, status, body, c.status, c.fragment)
		}
	}
}

func TestTLS_ServesOnlyHTTPS(t *testing.T) {
	t.Parallel()
	ca, err := certs.NewCA()
	if err != nil {
		t.Fatal(err)
	}
	pair, err := certs.Issue(ca, []string{"127.0.0.1"})
	if err != nil {
		t.Fatal(err)
	}
	certificate, err := tls.X509KeyPair(pair.Cert, pair.Key)
	if err != nil {
		t.Fatal(err)
	}
	g := mustStartWith(t, gateway.Options{
		Mesh: mesh.ConnectOptions{URL: meshtest.Server(t).URL()},
		TLS:  &tls.Config{Certificates: []tls.Certificate{certificate}, MinVersion: tls.VersionTLS12},
	})
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca.Cert)
	trusting := &http.Client{Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}}}
	resp, err := trusting.Get("https://" + g.Address() + "/healthz")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		t.Errorf("HTTPS: got %d, want 200", resp.StatusCode)
	}
	if status, _ := get(t, g, "/healthz"); status != http.StatusBadRequest {
		t.Errorf("plain HTTP: got %d, want 400", status)
	}
}
