package harness

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// Certificate holds the paths of a local server's PEM files. The file Both contains the certificate
// and its key.
type Certificate struct {
	CA, Cert, Key, Both string
}

// NewCertificate creates a CA and a certificate for 127.0.0.1 signed by it. It is also valid for a
// client, with the common name 127.0.0.1.
func NewCertificate(t testing.TB) Certificate {
	t.Helper()
	dir := t.TempDir()
	c := Certificate{filepath.Join(dir, "ca.pem"), filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem"), filepath.Join(dir, "both.pem")}
	ca := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "tests"}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	authority, signer, _ := sign(t, ca, ca, nil)
	write(t, c.CA, authority)
	leaf := &x509.Certificate{
		SerialNumber: big.NewInt(2), Subject: pkix.Name{CommonName: "127.0.0.1"}, NotBefore: ca.NotBefore, NotAfter: ca.NotAfter,
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	cert, _, key := sign(t, leaf, ca, signer)
	write(t, c.Cert, cert)
	write(t, c.Key, key)
	write(t, c.Both, cert, key)
	return c
}

// PEM returns the contents of the file Both.
func (c Certificate) PEM(t testing.TB) string {
	t.Helper()
	text, err := os.ReadFile(c.Both)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// sign creates a certificate with a new key. If signer is nil, the certificate is self-signed.
func sign(t testing.TB, what, by *x509.Certificate, signer *ecdsa.PrivateKey) (cert *pem.Block, key *ecdsa.PrivateKey, encoded *pem.Block) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	if signer == nil {
		signer = key
	}
	made, err := x509.CreateCertificate(rand.Reader, what, by, &key.PublicKey, signer)
	if err != nil {
		t.Fatal(err)
	}
	text, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	return &pem.Block{Type: "CERTIFICATE", Bytes: made}, key, &pem.Block{Type: "PRIVATE KEY", Bytes: text}
}

func write(t testing.TB, file string, all ...*pem.Block) {
	t.Helper()
	var text bytes.Buffer
	for _, b := range all {
		if err := pem.Encode(&text, b); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(file, text.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}
}

// PlainHTTPPort starts an HTTP server without TLS and returns its port.
func PlainHTTPPort(t testing.TB) int {
	t.Helper()
	s := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(s.Close)
	return s.Listener.Addr().(*net.TCPAddr).Port
}
