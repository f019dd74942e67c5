//go:build integration

package pulsar_test

import (
	"crypto/hmac"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

const secret = "a secret of tests that is long enough for what signs with it"

// token returns an admin JWT that expires at until.
func token(until time.Time) string { return tokenOf("admin", until) }

func tokenOf(role string, until time.Time) string {
	encode := base64.RawURLEncoding.EncodeToString
	text := encode([]byte(`{"alg":"HS256"}`)) + "." + encode(fmt.Appendf(nil, `{"sub":%q,"exp":%d}`, role, until.Unix()))
	mac := hmac.New(sha256.New, []byte(secret))
	mac.Write([]byte(text))
	return text + "." + encode(mac.Sum(nil))
}

// Messages flow over TLS with token authentication. An untrusted certificate and an invalid or
// expired token each fail with a remedy.
func TestTLS_ConnectsAndExplainsFailures(t *testing.T) { //nolint:tparallel // the subtests share one broker and its credentials
	t.Parallel()
	cert, other := harness.NewCertificate(t), harness.NewCertificate(t)
	port, over := porttest.Port(t), porttest.Port(t)
	good := token(time.Now().Add(time.Hour))
	live.StartPulsar(t,
		fmt.Sprintf("brokerServicePortTls=%d", port), fmt.Sprintf("webServicePortTls=%d", over),
		"tlsCertificateFilePath="+cert.Cert, "tlsKeyFilePath="+cert.Key, "tlsTrustCertsFilePath="+cert.CA,
		"authenticationEnabled=true", "authorizationEnabled=true", "superUserRoles=admin,127.0.0.1",
		"authenticationProviders=org.apache.pulsar.broker.authentication.AuthenticationProviderToken,org.apache.pulsar.broker.authentication.AuthenticationProviderTls",
		"tokenSecretKey=data:;base64,"+base64.StdEncoding.EncodeToString([]byte(secret)),
		"brokerClientAuthenticationPlugin=org.apache.pulsar.client.impl.auth.AuthenticationToken", "brokerClientAuthenticationParameters=token:"+good,
	)
	config := func(token, admin, ca string) string {
		text := fmt.Sprintf("{name: pulsar, config: {url: 'pulsar+ssl://token:%s@127.0.0.1:%d', admin_url: %q", token, port, admin)
		if ca != "" {
			text += ", ca_file: " + ca
		}
		return "brokers: {far: " + text + "}}}\nroutes: [{pattern: /queue/far/**, broker: far}]\n"
	}
	https := fmt.Sprintf("https://127.0.0.1:%d", over)
	m := harness.Start(t)
	harness.Await(t, "the namespace", func() bool {
		applied := m.Run("config", "apply", harness.WriteConfig(t, config(good, https, cert.CA)))
		return applied.Code == 0 || !strings.Contains(applied.Stderr, "namespace") && failed(t, applied)
	})
	m.CheckRoundTrip("far", "tasks", "far")

	expired := token(time.Now().Add(-time.Hour))
	for name, wrong := range map[string]struct {
		text string
		code protocol.Code
		want string
	}{
		"no ca_file":            {config(good, https, ""), protocol.CodeUnavailable, "ca_file"},
		"untrusted certificate": {config(good, https, other.CA), protocol.CodeUnavailable, "not trusted"},
		"no file":               {config(good, https, cert.CA+".gone"), protocol.CodeInvalidArgs, "failed to read ca_file"},
		"no certificate in it":  {config(good, https, cert.Key), protocol.CodeInvalidArgs, "no certificate"},
		"expired":               {config(expired, https, cert.CA), protocol.CodeForbidden, "token"},
		"invalid token":         {config("x.y.z", https, cert.CA), protocol.CodeForbidden, "token"},
		"expired, with an authenticating admin proxy": {config(expired, proxy(t, https, cert.CA, good), cert.CA), protocol.CodeForbidden, "token"},
		"plain port with a TLS URL":                   {strings.Replace(config(good, https, cert.CA), strconv.Itoa(port), strconv.Itoa(harness.PlainHTTPPort(t)), 1), protocol.CodeUnavailable, "does not use TLS"},
	} {
		m.CheckConfigRejected(name, wrong.text, wrong.code, wrong.want)
	}

	t.Run("ClientCertificate", func(t *testing.T) {
		harness.ProxiedBroker{
			Kind: "pulsar", URLs: map[string]string{"url": fmt.Sprintf("pulsar+ssl://127.0.0.1:%d", port), "admin_url": https},
			Options: "cert_file: FILE, key_file: FILE, ca_file: " + cert.CA,
		}.CheckRotation(t, cert.PEM(t), other.PEM(t))
	})
	t.Run("TokenFile", func(t *testing.T) {
		harness.ProxiedBroker{
			Kind: "pulsar", URLs: map[string]string{"url": fmt.Sprintf("pulsar+ssl://token:{file:login}@127.0.0.1:%d", port), "admin_url": https},
			Options: "ca_file: " + cert.CA,
		}.CheckRotation(t, good, expired)
	})
}

func failed(t *testing.T, c harness.CommandResult) bool {
	t.Helper()
	t.Fatalf("config apply failed: %+v", c)
	return true
}

// proxy starts a reverse proxy for the admin API that authenticates with its own token, and returns
// its URL.
func proxy(t *testing.T, to, ca, token string) string {
	t.Helper()
	at, err := url.Parse(to)
	if err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(ca)
	if err != nil {
		t.Fatal(err)
	}
	trusted := x509.NewCertPool()
	trusted.AppendCertsFromPEM(text)
	p := &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(at)
			r.Out.Header.Set("Authorization", "Bearer "+token)
		},
		Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: trusted, MinVersion: tls.VersionTLS12}},
	}
	s := httptest.NewServer(p)
	t.Cleanup(s.Close)
	return s.URL
}
