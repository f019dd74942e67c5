//go:build integration

package redis_test

import (
	"context"
	"fmt"
	"net/url"
	"strconv"
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// Messages flow over TLS. An untrusted certificate, a wrong password and a protocol mismatch each
// fail with a remedy.
func TestTLS_ConnectsAndExplainsFailures(t *testing.T) { //nolint:tparallel // the subtests share one broker and its credentials
	t.Parallel()
	cert, other := harness.NewCertificate(t), harness.NewCertificate(t)
	port := porttest.Port(t)
	server := live.StartRedis(t, fmt.Sprintf("tls-port %d", port), "tls-cert-file "+cert.Cert, "tls-key-file "+cert.Key,
		"tls-ca-cert-file "+cert.CA, "tls-auth-clients optional", "requirepass secret")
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
		t.Errorf("publish went to %s, want far", r.Broker)
	}
	harness.Receive(t, "the published message", got)

	for name, wrong := range map[string]struct {
		text string
		code protocol.Code
		want string
	}{
		"untrusted certificate":                  {config("rediss", ":secret", port, other.CA), protocol.CodeUnavailable, "not trusted"},
		"untrusted certificate names the remedy": {config("rediss", ":secret", port, other.CA), protocol.CodeUnavailable, "ca_file"},
		"wrong password":                         {config("rediss", ":guessed", port, cert.CA), protocol.CodeForbidden, "password"},
		"no password":                            {config("redis", "", plain, cert.CA), protocol.CodeForbidden, "password"},
		"plain port with a TLS URL":              {config("rediss", ":secret", plain, cert.CA), protocol.CodeUnavailable, "correct the address"},
		"TLS port with a plain URL":              {config("redis", ":secret", port, cert.CA), protocol.CodeUnavailable, "correct the address"},
		"HTTP":                                   {config("redis", ":secret", harness.PlainHTTPPort(t), cert.CA), protocol.CodeUnavailable, "correct the address"},
	} {
		m.CheckConfigRejected(name, wrong.text, wrong.code, wrong.want)
	}

	t.Run("ClientCertificate", func(t *testing.T) {
		harness.ProxiedBroker{
			Kind: "redis", URLs: map[string]string{"redis_url": fmt.Sprintf("rediss://:secret@127.0.0.1:%d", port)},
			Options: "cert_file: FILE, key_file: FILE, ca_file: " + cert.CA,
		}.CheckRotation(t, cert.PEM(t), other.PEM(t))
	})
	t.Run("PasswordFile", func(t *testing.T) {
		harness.ProxiedBroker{Kind: "redis", URLs: map[string]string{"redis_url": "redis://:{file:login}@" + at.Host}}.CheckRotation(t, "secret", "S3cret")
	})
}
