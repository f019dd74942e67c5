package certs

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"regexp"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	day        = 24 * time.Hour
	caLifetime = 3650 * day
	// serverLifetime stays below 825 days, the longest that macOS accepts.
	serverLifetime = 730 * day
	// clockSkew backdates a certificate, so that a client with a slow clock accepts it immediately.
	clockSkew = time.Hour
)

var hostName = regexp.MustCompile(`^(\*\.)?[A-Za-z0-9_][A-Za-z0-9_-]{0,62}(\.[A-Za-z0-9_][A-Za-z0-9_-]{0,62})*$`)

// NewCA returns a self-signed certificate authority that is valid for ten years.
func NewCA() (Pair, error) {
	// The random part distinguishes the authorities of several meshes in one trust store.
	name := "Waybill CA " + rand.Text()[:8]
	return create(&x509.Certificate{
		Subject: pkix.Name{CommonName: name}, NotAfter: time.Now().Add(caLifetime),
		KeyUsage: x509.KeyUsageCertSign, IsCA: true, MaxPathLenZero: true,
	}, nil)
}

// Issue returns a server certificate for DNS names and IP addresses, signed by ca and valid for two
// years. A name may start with the wildcard label "*". It returns INVALID_ARGS if a host is invalid, or if ca is invalid or has expired.
func Issue(ca Pair, hosts []string) (Pair, error) {
	return issue(ca, "Waybill server", hosts, x509.ExtKeyUsageServerAuth)
}

// IssueNode returns a certificate with which any node can join the cluster that trusts ca; see
// LoadNode. It is valid for two years. IssueNode returns INVALID_ARGS if ca is invalid or has expired.
func IssueNode(ca Pair) (Pair, error) {
	return issue(ca, "Waybill cluster node", []string{NodeName}, x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth)
}

func issue(ca Pair, name string, hosts []string, usages ...x509.ExtKeyUsage) (Pair, error) {
	issuer, err := tls.X509KeyPair(ca.Cert, ca.Key)
	if err != nil {
		return Pair{}, protocol.Errorf(protocol.CodeInvalidArgs, "invalid CA certificate or key: %v", err)
	}
	if !issuer.Leaf.IsCA || time.Now().After(issuer.Leaf.NotAfter) {
		return Pair{}, protocol.Errorf(protocol.CodeInvalidArgs, "the CA certificate has expired or cannot sign certificates: create a new CA")
	}
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, NotAfter: time.Now().Add(serverLifetime),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: usages,
	}
	for _, host := range hosts {
		switch ip := net.ParseIP(host); {
		case ip != nil && !ip.IsUnspecified():
			template.IPAddresses = append(template.IPAddresses, ip)
		case ip == nil && hostName.MatchString(host):
			template.DNSNames = append(template.DNSNames, host)
		default:
			return Pair{}, protocol.Errorf(protocol.CodeInvalidArgs, "invalid host %.100q: must be a DNS name or IP address that clients connect to, without a scheme or port", host)
		}
	}
	return create(template, &issuer)
}

// IsIssuedBy reports whether the certificate of ca has signed cert, even if either has expired.
func IsIssuedBy(cert *x509.Certificate, ca Pair) bool {
	issuer, err := tls.X509KeyPair(ca.Cert, ca.Key)
	return err == nil && cert.CheckSignatureFrom(issuer.Leaf) == nil
}

// Hosts returns the DNS names and then the IP addresses that a certificate is valid for.
func Hosts(cert *x509.Certificate) []string {
	hosts := append([]string(nil), cert.DNSNames...)
	for _, ip := range cert.IPAddresses {
		hosts = append(hosts, ip.String())
	}
	return hosts
}

// create generates a key and its certificate, which is self-signed if issuer is nil.
func create(template *x509.Certificate, issuer *tls.Certificate) (Pair, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return Pair{}, err
	}
	template.NotBefore, template.BasicConstraintsValid = time.Now().Add(-clockSkew), true
	issuer = cmp.Or(issuer, &tls.Certificate{Leaf: template, PrivateKey: key})
	certDER, err := x509.CreateCertificate(rand.Reader, template, issuer.Leaf, key.Public(), issuer.PrivateKey)
	if err != nil {
		return Pair{}, err
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	return Pair{
		Cert: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certDER}),
		Key:  pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}),
	}, err
}
