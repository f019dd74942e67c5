package driverutil

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync"

	"github.com/waybill-mq/waybill/internal/security/certs"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// tlsOptions holds the options that name TLS files.
type tlsOptions struct {
	CAFile   string `json:"ca_file"`
	CertFile string `json:"cert_file"`
	KeyFile  string `json:"key_file"`
}

// TLSFiles supplies the current contents of the files that the options ca_file, cert_file and
// key_file name. While a file is missing or invalid, it uses the last valid contents. It is safe for
// concurrent use.
type TLSFiles struct {
	// CAFile is the option ca_file. It may be empty.
	CAFile string

	log    *slog.Logger
	client *certs.Reloader // nil without a client certificate

	mu     sync.Mutex
	caText []byte         // CAFile as last read, even if it was invalid
	roots  *x509.CertPool // nil selects the system roots
}

// loadTLSFiles returns INVALID_ARGS if a file is unreadable or invalid.
func loadTLSFiles(o tlsOptions, log *slog.Logger) (f *TLSFiles, err error) {
	f = &TLSFiles{CAFile: o.CAFile, log: log}
	if (o.CertFile == "") != (o.KeyFile == "") {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "a client certificate needs both cert_file and key_file; they may name the same file")
	}
	if o.CertFile != "" {
		if f.client, err = certs.Load(o.CertFile, o.KeyFile, log); err != nil {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "%s; correct cert_file and key_file on the router's host", protocol.AsError(err).Message)
		}
	}
	if o.CAFile != "" {
		if f.caText, err = typed.ReadFile(o.CAFile); err != nil {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "failed to read ca_file on the router's host: %v", err)
		}
		if !f.trust(f.caText) {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "ca_file %s contains no certificate; it must contain the broker's CA certificates in PEM format", o.CAFile)
		}
	}
	return f, nil
}

// trust replaces f.roots with the system roots and the PEM certificates in text. It reports false,
// and changes nothing, if text contains no certificate.
func (f *TLSFiles) trust(text []byte) bool {
	roots, err := x509.SystemCertPool()
	if err != nil {
		roots = x509.NewCertPool()
	}
	if !roots.AppendCertsFromPEM(text) {
		return false
	}
	f.roots = roots
	return true
}

// currentRoots reloads CAFile if its contents have changed, and returns the trusted certificates.
func (f *TLSFiles) currentRoots() *x509.CertPool {
	if f.CAFile == "" {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	text, err := typed.ReadFile(f.CAFile)
	if bytes.Equal(text, f.caText) {
		return f.roots
	}
	f.caText = text
	if err == nil && !f.trust(text) {
		err = errors.New("the file contains no certificate")
	}
	if err != nil {
		f.log.Warn("failed to reload the CA certificates; still using the previous ones", "file", f.CAFile, "error", err)
	} else {
		f.log.Info("reloaded the CA certificates", "file", f.CAFile)
	}
	return f.roots
}

// Certificate returns the current client certificate, or nil if none is configured.
func (f *TLSFiles) Certificate() *tls.Certificate {
	if f.client == nil {
		return nil
	}
	return f.client.Certificate()
}

// Config returns a new configuration, which the caller may modify. It trusts the system roots and
// the present contents of ca_file, so a driver calls it for each connection.
func (f *TLSFiles) Config() *tls.Config {
	c := &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: f.currentRoots()}
	if f.client != nil {
		c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return f.Certificate(), nil }
	}
	return c
}

// DialContext opens a TLS connection with the current files.
func (f *TLSFiles) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	d := tls.Dialer{Config: f.Config()}
	return d.DialContext(ctx, network, address)
}

// isCertificateRejected reports whether the broker sent a TLS alert about the client certificate.
// Some client libraries keep only the text of that error.
func isCertificateRejected(err error) bool {
	_, alert, _ := strings.Cut(err.Error(), "remote error: tls: ")
	return strings.Contains(alert, "certificate")
}

// DescribeDialError returns a user-facing description of a connection error.
func DescribeDialError(err error) string {
	if several, ok := errors.AsType[*addressesError](err); ok {
		return several.Error()
	}
	if isCertificateRejected(err) {
		return fmt.Sprintf("it requires a valid client certificate (%v); set cert_file and key_file to one that it trusts", err)
	}
	if untrusted, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return fmt.Sprintf("its certificate is not trusted (%v); set ca_file to the issuing CA's certificate or correct the address", untrusted.Err)
	}
	if _, ok := errors.AsType[tls.RecordHeaderError](err); ok {
		return "it does not use TLS on this port; correct the address"
	}
	return normalizeTimeout(err).Error()
}
