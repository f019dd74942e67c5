// Package certstest issues TLS certificates for tests.
package certstest

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/security/certs"
)

// Authority is a certificate authority.
type Authority struct {
	File string // path of its PEM certificate

	issuer tls.Certificate
}

// NewAuthority returns a new certificate authority.
func NewAuthority(t testing.TB) *Authority {
	t.Helper()
	ca, err := certs.NewCA()
	check(t, err)
	issuer, err := tls.X509KeyPair(ca.Cert, ca.Key)
	check(t, err)
	return &Authority{File: WriteFile(t, ca.Cert), issuer: issuer}
}

// Issue returns the paths of a PEM certificate and its key, for clients and for servers on
// 127.0.0.1. With a negative lifetime, the certificate has already expired.
func (a *Authority) Issue(t testing.TB, lifetime time.Duration) (certFile, keyFile string) {
	t.Helper()
	public, private, err := ed25519.GenerateKey(nil)
	check(t, err)
	cert, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		Subject: pkix.Name{CommonName: "test"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		NotBefore: time.Now().Add(-time.Hour - lifetime.Abs()), NotAfter: time.Now().Add(lifetime),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}, a.issuer.Leaf, public, a.issuer.PrivateKey)
	check(t, err)
	key, err := x509.MarshalPKCS8PrivateKey(private)
	check(t, err)
	return WriteFile(t, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert})), WriteFile(t, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}))
}

// WriteFile stores contents in a private file that is removed when the test ends, and returns its
// path.
func WriteFile(t testing.TB, contents []byte) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	check(t, os.WriteFile(path, contents, 0o600))
	return path
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
