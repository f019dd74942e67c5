//go:build !no_pulsar

package pulsar

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/auth"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// clientOptions returns the options of a client, without its URL. It opens and closes a test
// connection to address, because the client does not report why a broker is unreachable.
func (b *Broker) clientOptions(ctx context.Context, address string) (pulsar.ClientOptions, error) {
	o := pulsar.ClientOptions{
		ConnectionTimeout: dialTimeout, OperationTimeout: callTimeout, KeepAliveInterval: keepaliveInterval,
		MemoryLimitBytes: -1, // no limit, because the router already limits its unconfirmed publishes
		Logger:           clientLog{log: b.Log, onWarning: b.preventDiscard}, MetricsRegisterer: prometheus.NewRegistry(),
		Authentication: b.authentication(),
	}
	dial := new(net.Dialer).DialContext
	if b.Endpoints.IsTLS() {
		dial = b.TLS.DialContext
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, err := dial(ctx, "tcp", address)
	if err != nil {
		return o, err
	}
	// The client never updates TLSConfig. It reads TLSTrustCertsFilePath for each connection, but then
	// trusts no system root. In both cases it checks the host name of the address that it dials.
	// TLSValidateHostname would make it expect the name in its URL on every connection.
	if secure, ok := conn.(*tls.Conn); ok && needsPrivateCA(secure) {
		o.TLSTrustCertsFilePath = b.TLS.CAFile
	} else if ok {
		o.TLSConfig = b.TLS.Config()
	}
	return o, conn.Close()
}

// needsPrivateCA reports whether the system roots alone do not verify the server's certificate.
func needsPrivateCA(conn *tls.Conn) bool {
	chain, intermediates := conn.ConnectionState().PeerCertificates, x509.NewCertPool()
	for _, cert := range chain[1:] {
		intermediates.AddCert(cert)
	}
	_, err := chain[0].Verify(x509.VerifyOptions{Intermediates: intermediates})
	return err != nil
}

// token returns the current token, or "" if the URL has none.
func (b *Broker) token() string {
	token, _ := b.Endpoints.User().Password()
	return token
}

// authentication returns the login for the binary protocol: the token if there is one, and
// otherwise the client certificate, if any.
func (b *Broker) authentication() auth.Provider {
	provider := auth.NewAuthDisabled()
	switch {
	case b.token() != "":
		provider = auth.NewAuthenticationTokenFromSupplier(func() (string, error) { return b.token(), nil })
	case b.TLS.Certificate() != nil:
		provider = auth.NewAuthenticationFromTLSCertSupplier(func() (*tls.Certificate, error) { return b.TLS.Certificate(), nil })
	}
	return certificateProvider{provider, b.TLS}
}

// certificateProvider adds the current client certificate to a login.
type certificateProvider struct {
	auth.Provider

	files *driverutil.TLSFiles
}

// GetTLSCertificate returns the client certificate, or nil if there is none.
func (p certificateProvider) GetTLSCertificate() (*tls.Certificate, error) {
	return p.files.Certificate(), nil
}
