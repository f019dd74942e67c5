//go:build integration

package redis_test

import (
	"context"
	"fmt"
	"net/url"
	"strconv"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/brokertest/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// TestTrust: over TLS Redis works like any other. A certificate that is not trusted, a
// wrong password and another protocol are refused with what to do.
func TestTrust(t *testing.T) {
	t.Parallel()
	cert, other := harness.Certify(t), harness.Certify(t)
	port := harness.FreePort(t)
	server := live.StartRedis(t, fmt.Sprintf("tls-port %d", port), "tls-cert-file "+cert.Cert, "tls-key-file "+cert.Key,
		"tls-ca-cert-file "+cert.CA, "tls-auth-clients no", "requirepass secret")
	at, err := url.Parse(server.URL())
	if err != nil {
		t.Fatal(err)
	}
	plain, err := strconv.Atoi(at.Port())
	if err != nil {
		t.Fatal(err)
	}
	config := func(scheme, user string, port int, ca string) string {
		return fmt.Sprintf("brokers: {far: {name: redis, config: {redis_url: '%s://%s@127.0.0.1:%d', ca_file: %s}}}\nroutes: [{pattern: /topic/far, broker: far}]\n", scheme, user, port, ca)
	}
	m := harness.Start(t)
	m.Apply(config("rediss", ":secret", port, cert.CA))
	c, got := m.Connect(), make(chan string, 1)
	if _, err := c.Observe(t.Context(), "far", func(_ context.Context, d *client.Delivery) error {
		got <- string(d.Data)
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	if r := harness.Publish(t, c, client.Topic("far"), "x"); r.Broker != "far" {
		t.Errorf("it is published to %s", r.Broker)
	}
	harness.Receive(t, "what was published", got)

	for name, wrong := range map[string]struct {
		text string
		code protocol.Code
		says string
	}{
		"another's certificate":   {config("rediss", ":secret", port, other.CA), protocol.CodeUnavailable, "not trusted"},
		"what to do about it":     {config("rediss", ":secret", port, other.CA), protocol.CodeUnavailable, "ca_file"},
		"nobody's password":       {config("rediss", ":guessed", port, cert.CA), protocol.CodeForbidden, "password"},
		"no password":             {config("redis", "", plain, cert.CA), protocol.CodeForbidden, "password"},
		"not TLS, and said to be": {config("rediss", ":secret", plain, cert.CA), protocol.CodeUnavailable, "correct the address"},
		"TLS, and said not to be": {config("redis", ":secret", port, cert.CA), protocol.CodeUnavailable, "correct the address"},
		"HTTP":                    {config("redis", ":secret", harness.WebPort(t), cert.CA), protocol.CodeUnavailable, "correct the address"},
	} {
		m.Refuses(name, wrong.text, wrong.code, wrong.says)
	}
}
