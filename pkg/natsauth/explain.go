package natsauth

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/redact"
)

const (
	probeTimeout       = 10 * time.Second // for a server that has just responded
	silentProbeTimeout = 2 * time.Second  // for a server that sent no greeting and may be frozen
)

// Explain returns a coded error with the cause and remedy if connectErr, the result of connecting
// to url with o, is a login or TLS failure. Otherwise it returns nil, and a retry may succeed.
//
// The code is FORBIDDEN if one side does not accept the other's credentials or certificate, and
// INVALID_ARGS if the options do not fit the server. It is LIMIT_EXCEEDED if the user has too many
// connections. To find the cause, Explain may open up to three short connections, which end with ctx.
func (o Options) Explain(ctx context.Context, url string, connectErr error) error {
	return o.ExplainWith(ctx, url, nil, connectErr)
}

// ExplainWith is like Explain for a connection with additional options. login holds the connection's
// options, including those that [Options.NATS] returns. The short connections use its dialer, but not
// its handlers.
func (o Options) ExplainWith(ctx context.Context, url string, login []nats.Option, connectErr error) error {
	if connectErr == nil || protocol.CodeOf(connectErr) == protocol.CodeInvalidArgs {
		return connectErr
	}
	f := failure{Options: o, url: url, server: "NATS at " + redact.URL(url), err: connectErr, login: login}
	if err := f.explainLogin(ctx); err != nil {
		return err
	}
	if err := f.explainCertificates(ctx); err != nil {
		return err
	}
	return f.explainTLSMode(ctx)
}

// CheckWithdrawn returns FORBIDDEN with the cause if NATS refused a reconnect with the error refusal
// because the credentials were revoked or have expired. It returns nil for any other refusal, which
// may be transient. login holds the connection's options, including those that [Options.NATS] returned,
// because the key file may have been replaced since. CheckWithdrawn opens connections as ExplainWith does.
func (o Options) CheckWithdrawn(ctx context.Context, url string, login []nats.Option, refusal error) error {
	f := failure{Options: o, url: url, server: "NATS at " + redact.URL(url), err: refusal, login: login}
	switch {
	case errors.Is(refusal, nats.ErrAuthRevoked), f.hasKeyStatus(ctx, StatusRevoked):
		return f.revoked()
	case errors.Is(refusal, nats.ErrAuthExpired), f.hasKeyStatus(ctx, StatusExpired), f.hasExpiredJWT():
		return f.expired()
	}
	return nil
}

// failure is a failed attempt to connect. Its explain methods return nil for other kinds of causes.
type failure struct {
	Options
	url    string
	server string // names the server in errors, without credentials
	err    error
	login  []nats.Option // options for probes; if nil, they are read from the files
}

func (f *failure) explainLogin(ctx context.Context) error {
	switch {
	case errors.Is(f.err, nats.ErrNkeysNotSupported):
		return invalidf("%s does not use nkeys: remove --nkey (NATS_NKEY), or check the address", f.server)
	case isServerError(f.err, nats.ErrAuthRevoked):
		return f.revoked()
	case isServerError(f.err, nats.ErrAuthExpired):
		return f.expired()
	case isServerError(f.err, nats.ErrAccountAuthExpired):
		return forbiddenf("%s rejected %s because their NATS account has expired: renew the account", f.server, f.credentials())
	case !isServerError(f.err, nats.ErrAuthorization):
		return nil
	case len(f.loginFlags()) == 0 && f.Cert == "" && !hasCredentials(f.url):
		return forbiddenf("%s requires credentials: set --nkey (NATS_NKEY), --creds (NATS_CREDS), --user with --password-file, or --token-file", f.server)
	case f.hasKeyStatus(ctx, StatusRevoked):
		return f.revoked()
	case f.hasKeyStatus(ctx, StatusExpired), f.hasExpiredJWT():
		return f.expired()
	case f.hasKeyStatus(ctx, StatusConnectionLimit):
		user, _ := f.MeshUser() // hasKeyStatus has checked the error
		return protocol.Errorf(protocol.CodeLimitExceeded,
			"%s refused the login because user %s has reached its limit of connections: close some, or have an admin run `waybill user limits %[2]s connections=N`", f.server, user)
	}
	return forbiddenf("%s rejected %s: check that they are correct and were issued for this server", f.server, f.credentials())
}

// isServerError is like errors.Is, but also matches the server's own wording, which nats.go passes
// on during a login: "User Authentication Expired" for nats.ErrAuthExpired.
func isServerError(err, target error) bool {
	return errors.Is(err, target) || strings.EqualFold(err.Error(), strings.Replace(target.Error(), "nats: ", "nats: user ", 1))
}

func (f *failure) revoked() error {
	return forbiddenf("%s rejected %s because they were revoked: get new credentials from an administrator", f.server, f.credentials())
}

func (f *failure) expired() error {
	return forbiddenf("%s rejected %s because they have expired: get new credentials from an administrator", f.server, f.credentials())
}

// credentials describes the credentials in use without revealing them.
func (f *failure) credentials() string {
	for _, file := range []string{f.Creds, f.NKey, f.PasswordFile, f.TokenFile} {
		if file != "" {
			return fmt.Sprintf("the credentials in %q", file)
		}
	}
	if f.Cert != "" && !hasCredentials(f.url) {
		return fmt.Sprintf("the credentials in the client certificate %q", f.Cert)
	}
	return "the credentials"
}

// hasKeyStatus reports whether the server confirms that a Waybill user's key is in the given state.
func (f *failure) hasKeyStatus(ctx context.Context, status string) bool {
	user, err := f.MeshUser()
	return err == nil && user != "" && f.probe(ctx, probeTimeout, nats.Token(status)) == nil
}

func (f *failure) hasExpiredJWT() bool {
	if f.Creds == "" {
		return false
	}
	expires, err := readCredsExpiry(f.Creds)
	return err == nil && !expires.IsZero() && time.Now().After(expires)
}

func (f *failure) explainCertificates(ctx context.Context) error {
	if cause, ok := errors.AsType[x509.HostnameError](f.err); ok {
		return forbiddenf("the certificate of %s does not match the host name (%v): connect with a name in the certificate, or issue one that includes %q", f.server, cause, cause.Host)
	}
	if cause, ok := errors.AsType[*tls.CertificateVerificationError](f.err); ok {
		return forbiddenf("the certificate of %s is not trusted (%v): check that it is current, and set --tlsca (NATS_CA) to the CA that issued it", f.server, cause.Err)
	}
	// A server that is shutting down also closes connections, so that symptom must be repeatable.
	if !isCertificateAlert(f.err) && (!isClosedAfterHandshake(f.err) || !isClientRefused(f.probe(ctx, probeTimeout))) {
		return nil
	}
	if f.Cert == "" {
		return forbiddenf("%s requires a client certificate: set --tlscert (NATS_CERT) and --tlskey (NATS_KEY)", f.server)
	}
	if pair, err := tls.LoadX509KeyPair(f.Cert, f.Key); err == nil && pair.Leaf != nil && time.Now().After(pair.Leaf.NotAfter) {
		return forbiddenf("%s rejected the client certificate %q because it expired at %s: renew it", f.server, f.Cert, pair.Leaf.NotAfter.Format(time.RFC3339))
	}
	return forbiddenf("%s rejected the client certificate %q: use one for client authentication from a CA that the server trusts", f.server, f.Cert)
}

func isClientRefused(err error) bool { return isCertificateAlert(err) || isClosedAfterHandshake(err) }

// isCertificateAlert reports whether the server sent a TLS alert about the client's certificate.
// crypto/tls exports no type for received alerts. With TLS 1.2, a missing certificate is reported
// as a handshake failure.
func isCertificateAlert(err error) bool {
	alert, ok := errors.AsType[*net.OpError](err)
	return ok && alert.Op == "remote error" &&
		(strings.Contains(alert.Err.Error(), "certificate") || strings.Contains(alert.Err.Error(), "handshake failure"))
}

// isClosedAfterHandshake reports whether the server closed the connection before its alert could be
// read. With TLS 1.3, the server checks the client's certificate after the client's handshake ends.
func isClosedAfterHandshake(err error) bool {
	return errors.Is(err, nats.ErrTLS) && strings.Contains(err.Error(), "after TLS handshake")
}

func (f *failure) explainTLSMode(ctx context.Context) error {
	setTLSFirst := func(first bool) nats.Option {
		return func(o *nats.Options) error {
			o.Secure, o.TLSHandshakeFirst = true, first
			return nil
		}
	}
	_, isGreeting := errors.AsType[tls.RecordHeaderError](f.err) // the server sent plain text
	greetedFirst := isGreeting && f.TLSFirst
	switch {
	case errors.Is(f.err, nats.ErrSecureConnWanted), greetedFirst && errors.Is(f.probe(ctx, probeTimeout, setTLSFirst(false)), nats.ErrSecureConnWanted):
		return invalidf("%s does not offer TLS: enable TLS on the server, or connect without tls://, --tlsca (NATS_CA), --tlscert (NATS_CERT) and --tlsfirst (NATS_TLS_FIRST)", f.server)
	case greetedFirst:
		return invalidf("%s sends its greeting before the TLS handshake: remove --tlsfirst (NATS_TLS_FIRST)", f.server)
	case !f.TLSFirst && isSilent(f.err) && isTLSResponse(f.probe(ctx, silentProbeTimeout, setTLSFirst(true))):
		return invalidf("%s expects the TLS handshake before its greeting: set --tlsfirst (NATS_TLS_FIRST)", f.server)
	}
	return nil
}

// isSilent reports whether the server accepted the connection and then sent nothing, until one side
// timed out.
func isSilent(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return !errors.Is(err, nats.ErrTLS) && (errors.Is(err, io.EOF) || ok && op.Op == "read" && errors.Is(err, os.ErrDeadlineExceeded))
}

// isTLSResponse reports whether the result of a probe shows that the server took part in a TLS
// handshake.
func isTLSResponse(err error) bool {
	_, isUntrusted := errors.AsType[*tls.CertificateVerificationError](err)
	return err == nil || isUntrusted || isClientRefused(err) || errors.Is(err, nats.ErrAuthorization)
}

// probe connects again with additional options, closes the connection and returns the result.
func (f *failure) probe(ctx context.Context, timeout time.Duration, extra ...nats.Option) error {
	opts := slices.Clone(f.login)
	if opts == nil {
		var err error
		if opts, err = f.NATS(); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	opts = append(opts, nats.Name("waybill-login-probe"), nats.NoReconnect(), nats.Timeout(timeout), nats.SkipHostLookup(),
		nats.RetryOnFailedConnect(false), withoutHandlers, func(o *nats.Options) error {
			o.CustomDialer = contextDialer{ctx, o.CustomDialer, cmp.Or(o.Dialer, new(net.Dialer))}
			return nil
		})
	nc, err := nats.Connect(f.url, append(opts, extra...)...)
	if err == nil {
		nc.Close()
	}
	return err
}

// withoutHandlers keeps a probe from reporting its events as those of the caller's connection.
func withoutHandlers(o *nats.Options) error {
	o.ConnectedCB, o.DisconnectedErrCB, o.ClosedCB, o.DiscoveredServersCB, o.LameDuckModeHandler = nil, nil, nil, nil, nil
	o.AsyncErrorCB = func(*nats.Conn, *nats.Subscription, error) {} // the default prints the error
	return nats.NoCallbacksAfterClientClose()(o)
}

// contextDialer opens connections that are closed when its context ends.
type contextDialer struct {
	ctx      context.Context
	custom   nats.CustomDialer // may be nil
	standard *net.Dialer
}

// SkipTLSHandshake reports whether the custom dialer performs the TLS handshake itself.
func (d contextDialer) SkipTLSHandshake() bool {
	custom, ok := d.custom.(interface{ SkipTLSHandshake() bool })
	return ok && custom.SkipTLSHandshake()
}

// Dial implements nats.CustomDialer.
func (d contextDialer) Dial(network, address string) (conn net.Conn, err error) {
	if d.custom != nil {
		conn, err = d.custom.Dial(network, address)
	} else {
		conn, err = d.standard.DialContext(d.ctx, network, address)
	}
	if err == nil {
		context.AfterFunc(d.ctx, func() { _ = conn.Close() })
	}
	return conn, err
}

var quotedSubject = regexp.MustCompile(`"(?:[^"\\]|\\.)*"`)

// DeniedSubject returns the subject that NATS refused to publish or subscribe to, if asyncErr is a
// permission violation. NATS reports these only to a connection's nats.ErrorHandler; the denied
// request itself would time out.
func DeniedSubject(asyncErr error) (subject string, ok bool) {
	if !errors.Is(asyncErr, nats.ErrPermissionViolation) {
		return "", false
	}
	subject, err := strconv.Unquote(quotedSubject.FindString(asyncErr.Error()))
	return subject, err == nil
}

func forbiddenf(format string, args ...any) error {
	return protocol.Errorf(protocol.CodeForbidden, format, args...)
}
