package bind_test

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/bind"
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
