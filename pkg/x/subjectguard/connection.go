package subjectguard

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/x/tlsbatch"
)

var webSocketURL = regexp.MustCompile(`^(?i)wss?://`)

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
// earlier dialer have a method ObserveInfo(body []byte), it receives the JSON of each INFO message, except an
// unencrypted greeting that precedes the TLS handshake, which an attacker could have changed.
func Connection(o *nats.Options) error {
	if len(o.Servers) > 0 && webSocketURL.MatchString(o.Servers[0]) { // nats.go refuses a mix of transports
		return nil
	}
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

	serverName string // to verify in the certificate of the latest connection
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
	return &filteredConn{Conn: conn, dialer: d}, nil
}

// SkipTLSHandshake returns true, because filteredConn starts TLS beneath the filter. It must have no side effect:
// nats.go also calls it for connections without TLS, and more than once.
func (*dialer) SkipTLSHandshake() bool { return true }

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

	dialer *dialer
	lines  lineFilter

	// The following fields change only during the login, before nats.go uses the connection concurrently.
	greeting    []byte // the input before start
	isStarted   bool
	failure     error // of start
	unconfirmed bool  // set from the TLS handshake until the first input
}

func (c *filteredConn) Read(p []byte) (int, error) {
	if !c.isStarted && c.dialer.options.TLSHandshakeFirst {
		c.failure = c.start(true)
	}
	if c.failure != nil {
		return 0, c.failure
	}
	for {
		received, err := c.Conn.Read(p)
		if !c.isStarted {
			c.greeting = append(c.greeting, p[:received]...)
		}
		if c.unconfirmed && received > 0 {
			c.unconfirmed = false
		}
		if n := c.lines.apply(p[:received]); n > 0 || received == 0 || err != nil {
			return n, c.explain(err)
		}
	}
}

// Write starts TLS before the first output, the CONNECT line, if that line or the greeting requires it. The CONNECT line
// reflects every option and URL with which the caller can request TLS.
func (c *filteredConn) Write(p []byte) (int, error) {
	if len(p) == 0 { // nats.go flushes its empty buffer after a failed login, with no deadline for a handshake
		return 0, nil
	}
	if !c.isStarted {
		c.failure = c.start(requiresTLS(p) || requiresTLS(c.greeting))
	}
	if c.failure != nil {
		return 0, c.failure
	}
	n, err := c.Conn.Write(p)
	return n, c.explain(err)
}

// requiresTLS reports whether the INFO or CONNECT line at the start of text requires TLS. A line that cannot be parsed
// does, so that a change in nats.go cannot expose credentials.
func requiresTLS(text []byte) bool {
	var line struct {
		TLSRequired bool `json:"tls_required"`
	}
	_, body, _ := bytes.Cut(text, []byte(" "))
	return json.NewDecoder(bytes.NewReader(body)).Decode(&line) != nil || line.TLSRequired
}

// start connects the observer of INFO messages, and performs the TLS handshake if useTLS is set and no earlier dialer
// has done so.
func (c *filteredConn) start(useTLS bool) error {
	greeting, excess, _ := bytes.Cut(c.greeting, []byte("\n"))
	c.isStarted, c.greeting, c.lines.onInfo = true, nil, func([]byte) {}
	if observer, ok := c.Conn.(interface{ ObserveInfo(body []byte) }); ok {
		c.lines.onInfo = observer.ObserveInfo
	}
	if custom, ok := c.dialer.custom.(interface{ SkipTLSHandshake() bool }); !useTLS || ok && custom.SkipTLSHandshake() {
		c.lines.onInfo(bytes.TrimPrefix(greeting, []byte("INFO")))
		return nil
	}
	if len(excess) > 0 { // nats.go has buffered it, and would treat it as authenticated
		return fmt.Errorf("%w: %w", nats.ErrTLS, tls.RecordHeaderError{Msg: "unencrypted data follows the server's greeting"})
	}
	config, err := c.dialer.tlsConfig()
	if err != nil {
		return err
	}
	secure := tlsbatch.Client(c.Conn, config)
	c.Conn, c.unconfirmed = secure, true
	if err := secure.Handshake(); err != nil { //nolint:noctx // nats.go has set a deadline
		return fmt.Errorf("%w: %w", nats.ErrTLS, err)
	}
	return nil
}

// explain reports, in the words of nats.go, that the server closed the connection directly after the
// TLS handshake. That usually means that it refused the client's certificate.
func (c *filteredConn) explain(err error) error {
	if c.unconfirmed && (errors.Is(err, io.EOF) || errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET)) {
		return fmt.Errorf("%w: connection closed by remote after TLS handshake: %w", nats.ErrTLS, err)
	}
	return err
}
