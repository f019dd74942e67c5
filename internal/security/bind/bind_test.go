package bind_test

import (
	"crypto/x509"
	"log/slog"
	"net"
	"os"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/security/bind"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestCheck_AllowsOnlyLoopbackByDefault(t *testing.T) {
	for _, host := range []string{"127.0.0.1", "127.8.8.8", "::1", "localhost"} {
		if err := bind.Check("HTTP", host, false, false, nil); err != nil {
			t.Errorf("%s: got %v, want nil", host, err)
		}
	}
	for _, host := range []string{"", "0.0.0.0", "::", "10.0.0.1", "example.com", "localhost.example.com", "127.0.0.1.example.com"} {
		err := bind.Check("HTTP", host, false, false, nil)
		if protocol.CodeOf(err) != protocol.CodeForbidden || !strings.Contains(err.Error(), "HTTP") {
			t.Errorf("%q: got %v, want FORBIDDEN naming the listener", host, err)
		}
	}
}

func TestCheck_WarnsOnlyAboutInsecurePublicListener(t *testing.T) {
	for _, c := range []struct {
		host                     string
		secured, insecure, warns bool
	}{
		{"0.0.0.0", true, false, false},
		{"0.0.0.0", true, true, false},
		{"0.0.0.0", false, true, true},
		{"127.0.0.1", false, true, false},
	} {
		var log strings.Builder
		err := bind.Check("HTTP", c.host, c.secured, c.insecure, slog.New(slog.NewTextHandler(&log, nil)))
		if err != nil || strings.Contains(log.String(), "level=WARN") != c.warns {
			t.Errorf("%+v: got %v and log %q, want no error", c, err, log.String())
		}
	}
}

func TestURLHost_ReturnsHostThatClientsCanUse(t *testing.T) {
	machine, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}
	both := &x509.Certificate{DNSNames: []string{"*.example", "localhost"}, IPAddresses: []net.IP{net.IPv4(10, 0, 0, 5)}}
	public := &x509.Certificate{DNSNames: []string{"mq.example"}}
	for _, c := range []struct {
		host string
		cert *x509.Certificate
		want string
	}{
		{"127.0.0.1", nil, "127.0.0.1"},
		{"0.0.0.0", nil, machine},
		{"::", both, "10.0.0.5"},
		{"mq.example", both, "mq.example"},
		{"127.0.0.1", both, "localhost"},
		{"10.0.0.5", public, "mq.example"},
	} {
		if got := bind.URLHost(c.host, c.cert); got != c.want {
			t.Errorf("%s: got %s, want %s", c.host, got, c.want)
		}
	}
}
