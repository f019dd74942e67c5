// Package certs loads a TLS certificate, reloads it when its files change, and issues
// certificates from a private certificate authority (CA).
package certs

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// expiryWarning is the remaining lifetime below which loading a certificate logs a warning.
const expiryWarning = 14 * 24 * time.Hour

// Reloader serves the certificate in a pair of PEM files. It is safe for concurrent use.
type Reloader struct {
	certFile, keyFile string
	log               *slog.Logger

	mu       sync.Mutex
	contents Pair // the files as last read, even if they were invalid
	current  *tls.Certificate
}

// Load reads a certificate chain and its private key. It returns INVALID_ARGS if a file is
// unreadable or the two do not match. It logs reloads, and the loading of a certificate that has
// expired or expires within 14 days, to log, which may be nil.
func Load(certFile, keyFile string, log *slog.Logger) (*Reloader, error) {
	if certFile == "" || keyFile == "" {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "TLS needs both a certificate file and a key file")
	}
	r := &Reloader{certFile: certFile, keyFile: keyFile, log: cmp.Or(log, slog.New(slog.DiscardHandler))}
	contents, err := ReadPair(certFile, keyFile)
	if err == nil {
		err = r.use(contents)
	}
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "failed to load the TLS certificate %s with the key %s: %v", certFile, keyFile, err)
	}
	r.contents = contents
	return r, nil
}

// ServerConfig returns a new configuration for a listener. Each handshake uses the current contents
// of the files. While they are invalid, for example because only one has been replaced so far, it
// uses the last valid certificate.
func (r *Reloader) ServerConfig() *tls.Config {
	return &tls.Config{
		MinVersion:     tls.VersionTLS12,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return r.Certificate(), nil },
	}
}

// Leaf returns the certificate that the next handshake would use. It must not be modified.
func (r *Reloader) Leaf() *x509.Certificate { return r.Certificate().Leaf }

// Certificate reloads the files if their contents have changed, and returns the last valid
// certificate, which must not be modified. Reading them costs little compared with a handshake.
func (r *Reloader) Certificate() *tls.Certificate {
	r.mu.Lock()
	defer r.mu.Unlock()
	contents, err := ReadPair(r.certFile, r.keyFile)
	if bytes.Equal(contents.Cert, r.contents.Cert) && bytes.Equal(contents.Key, r.contents.Key) {
		return r.current
	}
	r.contents = contents
	if err == nil {
		err = r.use(contents)
	}
	if err != nil {
		r.log.Warn("failed to reload the TLS certificate; still serving the previous one", "file", r.certFile, "error", err)
	} else {
		r.log.Info("reloaded the TLS certificate", "file", r.certFile, "expires", r.current.Leaf.NotAfter)
	}
	return r.current
}

func (r *Reloader) use(contents Pair) error {
	cert, err := tls.X509KeyPair(contents.Cert, contents.Key)
	if err != nil {
		return err
	}
	r.current = &cert
	if time.Now().After(cert.Leaf.NotAfter) {
		r.log.Warn("the TLS certificate has expired, so peers will reject it; replace it", "file", r.certFile, "expired", cert.Leaf.NotAfter)
	} else if time.Until(cert.Leaf.NotAfter) < expiryWarning {
		r.log.Warn("the TLS certificate expires soon; renew it", "file", r.certFile, "expires", cert.Leaf.NotAfter)
	}
	return nil
}

// Pair is a certificate and its private key in PEM format.
type Pair struct{ Cert, Key []byte }

// ReadPair reads a certificate file and a key file without validating them.
func ReadPair(certFile, keyFile string) (Pair, error) {
	cert, errCert := typed.ReadFile(certFile)
	key, errKey := typed.ReadFile(keyFile)
	return Pair{Cert: cert, Key: key}, cmp.Or(errCert, errKey)
}
