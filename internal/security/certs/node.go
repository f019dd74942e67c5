package certs

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"slices"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// NodeName is the DNS name that marks a certificate as that of a cluster node. Nodes verify it
// instead of each other's addresses. No public CA issues certificates for the domain .internal.
const NodeName = "node.waybill.internal"

var errNotNode = errors.New("the certificate is not a cluster node's, because it lacks the DNS name " + NodeName)

// LoadNode returns the configuration for mutual TLS between cluster nodes, for both dialing and
// accepting. A peer's certificate must be issued by a CA in caFile and have the DNS name NodeName.
// Each handshake uses the current contents of certFile and keyFile; caFile is read only once.
// LoadNode returns INVALID_ARGS if a file is invalid or peers would reject the certificate.
func LoadNode(certFile, keyFile, caFile string, log *slog.Logger) (*tls.Config, error) {
	if certFile == "" || keyFile == "" || caFile == "" {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "cluster_tls needs cert_file, key_file and ca_file")
	}
	r, err := Load(certFile, keyFile, log)
	if err != nil {
		return nil, err
	}
	authorities := x509.NewCertPool()
	data, err := typed.ReadFile(caFile)
	if err == nil && !authorities.AppendCertsFromPEM(data) {
		err = errors.New("it contains no PEM certificate")
	}
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "failed to load the cluster's CA file %s: %v", caFile, err)
	}
	if err := verifyNode(r.Certificate(), authorities); err != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "other nodes would reject the certificate %s: %v; issue one with `waybill init --renew-certificate`", certFile, err)
	}
	config := r.ServerConfig()
	config.MinVersion, config.Time = tls.VersionTLS13, meshtime.Now
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return r.Certificate(), nil }
	config.RootCAs, config.ServerName = authorities, NodeName
	config.ClientCAs, config.ClientAuth = authorities, tls.RequireAndVerifyClientCert
	config.VerifyConnection = func(state tls.ConnectionState) error { return checkNodeName(state.PeerCertificates[0]) }
	return config, nil
}

// checkNodeName returns an error unless cert names NodeName. A wildcard does not count.
func checkNodeName(cert *x509.Certificate) error {
	if !slices.Contains(cert.DNSNames, NodeName) {
		return errNotNode
	}
	return nil
}

// verifyNode checks cert as peers do, both when it dials and when it accepts.
func verifyNode(cert *tls.Certificate, authorities *x509.CertPool) error {
	intermediates := x509.NewCertPool()
	for _, der := range cert.Certificate[1:] {
		parsed, err := x509.ParseCertificate(der)
		if err != nil {
			return err
		}
		intermediates.AddCert(parsed)
	}
	for _, usage := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
		if _, err := cert.Leaf.Verify(x509.VerifyOptions{Roots: authorities, Intermediates: intermediates, KeyUsages: []x509.ExtKeyUsage{usage}}); err != nil {
			return err
		}
	}
	return checkNodeName(cert.Leaf)
}
