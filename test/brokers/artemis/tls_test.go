//go:build integration

package artemis_test

import (
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// Messages flow over TLS. An untrusted certificate, a wrong password and a protocol mismatch each
// fail with a remedy.
func TestTLS_ConnectsAndExplainsFailures(t *testing.T) { //nolint:tparallel // the subtests share one broker and its credentials
	t.Parallel()
	cert, other := harness.NewCertificate(t), harness.NewCertificate(t)
	port, mutualPort := porttest.Port(t), porttest.Port(t)
	secure := []string{"protocols=STOMP", "sslEnabled=true", "keyStoreType=PEM", "keyStorePath=" + cert.Both}
	mutual := []string{"needClientAuth=true", "trustStoreType=PEM", "trustStorePath=" + cert.CA, "securityDomain=certificates"}
	server := live.StartArtemis(t, slices.Concat(acceptor("tls", port, secure...), acceptor("mutual", mutualPort, slices.Concat(secure, mutual)...))...)
	at, err := url.Parse(server.URL())
	if err != nil {
		t.Fatal(err)
	}
	plain, err := strconv.Atoi(at.Port())
	if err != nil {
		t.Fatal(err)
	}
	user := at.User.String()
	config := func(scheme, user string, port int, ca string) string {
		return fmt.Sprintf("brokers: {far: {name: artemis, config: {url: '%s://%s@127.0.0.1:%d', ca_file: %s}}}\nroutes: [{pattern: /queue/far/**, broker: far}]\n", scheme, user, port, ca)
	}
	m := harness.Start(t)
	m.Apply(config("stomps", user, port, cert.CA))
	m.CheckRoundTrip("far", "tasks", "far")

	for name, wrong := range map[string]struct {
		text string
		code protocol.Code
		want string
	}{
		"untrusted certificate":                  {config("stomps", user, port, other.CA), protocol.CodeUnavailable, "not trusted"},
		"untrusted certificate names the remedy": {config("stomps", user, port, other.CA), protocol.CodeUnavailable, "ca_file"},
		"wrong password":                         {config("stomps", "waybill:secret", port, cert.CA), protocol.CodeForbidden, "password"},
		"no credentials":                         {config("stomp", "", plain, cert.CA), protocol.CodeForbidden, "password"},
		"plain port with a TLS URL":              {config("stomps", user, plain, cert.CA), protocol.CodeUnavailable, "correct the address"},
		"TLS port with a plain URL":              {config("stomp", user, port, cert.CA), protocol.CodeUnavailable, "correct the address"},
		"HTTP":                                   {config("stomp", user, harness.PlainHTTPPort(t), cert.CA), protocol.CodeUnavailable, "invalid STOMP frame"},
	} {
		m.CheckConfigRejected(name, wrong.text, wrong.code, wrong.want)
	}

	t.Run("ClientCertificate", func(t *testing.T) {
		harness.ProxiedBroker{
			Kind: "artemis", URLs: map[string]string{"url": fmt.Sprintf("stomps://127.0.0.1:%d", mutualPort)},
			Options: "cert_file: FILE, key_file: FILE, ca_file: " + cert.CA,
		}.CheckRotation(t, cert.PEM(t), other.PEM(t))
	})
}
