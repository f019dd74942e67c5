package driverutil

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// loadTLSConfig returns a TLS configuration that trusts the system roots and, if file is not empty,
// the PEM certificates in it. It returns INVALID_ARGS if the file is unreadable or contains no
// certificate.
func loadTLSConfig(file string) (*tls.Config, error) {
	c := &tls.Config{MinVersion: tls.VersionTLS12}
	if file == "" {
		return c, nil
	}
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "failed to read ca_file on the router's host: %v", err)
	}
	c.RootCAs, err = x509.SystemCertPool()
	if err != nil {
		c.RootCAs = x509.NewCertPool()
	}
	if !c.RootCAs.AppendCertsFromPEM(text) {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "ca_file %s contains no certificate; it must contain the broker's CA certificates in PEM format", file)
	}
	return c, nil
}

// DescribeDialError returns a user-facing description of a connection error.
func DescribeDialError(err error) string {
	if untrusted, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return fmt.Sprintf("its certificate is not trusted (%v); set ca_file to the issuing CA's certificate or correct the address", untrusted.Err)
	}
	if _, ok := errors.AsType[tls.RecordHeaderError](err); ok {
		return "it does not use TLS on this port; correct the address"
	}
	return normalizeTimeout(err).Error()
}
