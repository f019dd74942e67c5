//go:build integration

package artemis_test

import (
	"fmt"
	"net/url"
	"strconv"
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/brokertest/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// TestTrust: over TLS Artemis works like any other. A certificate that is not trusted, a
// wrong password and another protocol are refused with what to do.
func TestTrust(t *testing.T) {
	t.Parallel()
	cert, other := harness.Certify(t), harness.Certify(t)
	port := harness.FreePort(t)
	const acceptor = "acceptorConfigurations.tls."
	server := live.StartArtemis(t,
		acceptor+"factoryClassName=org.apache.activemq.artemis.core.remoting.impl.netty.NettyAcceptorFactory",
		acceptor+"params.host=127.0.0.1", fmt.Sprintf(acceptor+"params.port=%d", port), acceptor+"params.protocols=STOMP",
		acceptor+"params.sslEnabled=true", acceptor+"params.keyStoreType=PEM", acceptor+"params.keyStorePath="+cert.Both)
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
	m.GoesThrough("far", "tasks", "far")

	for name, wrong := range map[string]struct {
		text string
		code protocol.Code
		says string
	}{
		"another's certificate":   {config("stomps", user, port, other.CA), protocol.CodeUnavailable, "not trusted"},
		"what to do about it":     {config("stomps", user, port, other.CA), protocol.CodeUnavailable, "ca_file"},
		"nobody's password":       {config("stomps", "waybill:secret", port, cert.CA), protocol.CodeForbidden, "password"},
		"nobody at all":           {config("stomp", "", plain, cert.CA), protocol.CodeForbidden, "password"},
		"not TLS, and said to be": {config("stomps", user, plain, cert.CA), protocol.CodeUnavailable, "correct the address"},
		"TLS, and said not to be": {config("stomp", user, port, cert.CA), protocol.CodeUnavailable, "correct the address"},
		"HTTP":                    {config("stomp", user, harness.WebPort(t), cert.CA), protocol.CodeUnavailable, "not STOMP"},
	} {
		m.Refuses(name, wrong.text, wrong.code, wrong.says)
	}
}
