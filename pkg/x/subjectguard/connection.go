package subjectguard

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"syscall"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/x/tlsbatch"
)

// Connection is a nats.Option that neutralizes carriage returns in the subjects and reply subjects
// of received messages. It must come after any option that sets a dialer or an in-process server.
// It does not protect WebSocket connections.
//
// nats-server treats a carriage return as part of a subject, but nats.go treats it as a field
// separator. Without this option, a sender that may publish to one wildcard subject could have its
// message passed to any other subscription of the receiving connection, which bypasses NATS
// permissions, or break that connection with a parse error.
//
// The option performs the TLS handshake in place of nats.go, because it must see the decrypted
// input. nats.Conn.TLSConnectionState therefore fails on such a connection. If the connections of an
// earlier dialer have a method ObserveInfo(body []byte), it receives the JSON of each INFO message.
func Connection(o *nats.Options) error {
	d := &dialer{options: o, custom: o.CustomDialer, inProcess: o.InProcessServer}
	o.CustomDialer, o.SkipHostLookup = d, true // TLS needs the host name
	if d.inProcess != nil {
		o.InProcessServer = d
	}
	return nil
}

// dialer opens the filtered network connections of one nats.Conn, which calls it serially.
type dialer struct {
	options   *nats.Options
	custom    nats.CustomDialer
	inProcess nats.InProcessConnProvider

	current    *filteredConn
	serverName string // to verify in the certificate of current
}

// Dial implements nats.CustomDialer.
func (d *dialer) Dial(network, address string) (net.Conn, error) {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	// A cluster announces its other servers by IP address. As in nats.go, their certificates are
	// verified against the name of the previous server.
	configured := slices.ContainsFunc(d.options.Servers, func(url string) bool { return strings.Contains(url, host) })
	if configured || net.ParseIP(host) == nil || d.serverName == "" || net.ParseIP(d.serverName) != nil {
		d.serverName = host
	}
	if d.custom != nil {
		return d.filter(d.custom.Dial(network, address))
	}
	return d.filter(cmp.Or(d.options.Dialer, &net.Dialer{Timeout: d.options.Timeout}).Dial(network, address))
}

// InProcessConn implements nats.InProcessConnProvider.
func (d *dialer) InProcessConn() (net.Conn, error) { return d.filter(d.inProcess.InProcessConn()) }

func (d *dialer) filter(conn net.Conn, err error) (net.Conn, error) {
	if err != nil {
		return nil, err
	}
	d.current = &filteredConn{Conn: conn}
	if observer, ok := conn.(interface{ ObserveInfo(body []byte) }); ok {
		d.current.lines.onInfo = observer.ObserveInfo
	}
	return d.current, nil
}

// SkipTLSHandshake starts TLS beneath the filter. nats.go calls it at the point where it would
// otherwise start TLS itself. After a failure, every read and write returns the error.
func (d *dialer) SkipTLSHandshake() bool {
	if custom, ok := d.custom.(interface{ SkipTLSHandshake() bool }); ok && custom.SkipTLSHandshake() {
		return true
	}
	c := d.current
	config, err := d.tlsConfig()
	if err != nil {
		c.failure = err
		return true
	}
	secure := tlsbatch.Client(c.Conn, config)
	c.Conn, c.unconfirmed = secure, true
	if err := secure.Handshake(); err != nil { //nolint:noctx // nats.go has set a deadline
		c.failure = fmt.Errorf("%w: %w", nats.ErrTLS, err)
	}
	return true
}

// tlsConfig returns the configuration that nats.go would use.
func (d *dialer) tlsConfig() (config *tls.Config, err error) {
	o := d.options
	config = cmp.Or(o.TLSConfig.Clone(), &tls.Config{MinVersion: tls.VersionTLS12})
	config.ServerName = cmp.Or(config.ServerName, d.serverName)
	if o.TLSCertCB != nil {
		certificate, err := o.TLSCertCB()
		if err != nil {
			return nil, err
		}
		config.Certificates = []tls.Certificate{certificate}
	}
	if o.RootCAsCB != nil {
		config.RootCAs, err = o.RootCAsCB()
	}
	return config, err
}

// filteredConn passes its input through a lineFilter.
type filteredConn struct {
	net.Conn

	lines   lineFilter
	failure error // of the TLS setup
	// unconfirmed is set from the TLS handshake until the first input, which nats.go awaits before it
	// uses the connection concurrently.
	unconfirmed bool
}

func (c *filteredConn) Read(p []byte) (int, error) {
	if c.failure != nil {
		return 0, c.failure
	}
	for {
		received, err := c.Conn.Read(p)
		if c.unconfirmed && received > 0 {
			c.unconfirmed = false
		}
		if n := c.lines.apply(p[:received]); n > 0 || received == 0 || err != nil {
			return n, c.explain(err)
		}
	}
}

func (c *filteredConn) Write(p []byte) (int, error) {
	if c.failure != nil {
		return 0, c.failure
	}
	n, err := c.Conn.Write(p)
	return n, c.explain(err)
}

// explain reports, in the words of nats.go, that the server closed the connection directly after the
// TLS handshake. That usually means that it refused the client's certificate.
func (c *filteredConn) explain(err error) error {
	if c.unconfirmed && (errors.Is(err, io.EOF) || errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET)) {
		return fmt.Errorf("%w: connection closed by remote after TLS handshake: %w", nats.ErrTLS, err)
	}
	return err
}
