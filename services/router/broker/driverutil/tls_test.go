package driverutil_test

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/security/certs/certstest"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

func TestTLSFiles_UsesLastValidContents(t *testing.T) {
	t.Parallel()
	old, next := certstest.NewAuthority(t), certstest.NewAuthority(t)
	certFile, keyFile := old.Issue(t, time.Hour)
	nextCert, nextKey := next.Issue(t, time.Hour)
	var b driverutil.Base
	if err := b.Init(driver.Config{Options: fmt.Appendf(nil, `{"ca_file": %q, "cert_file": %q, "key_file": %q}`, old.File, certFile, keyFile)}, ""); err != nil {
		t.Fatal(err)
	}
	first := b.TLS.Certificate()
	for _, step := range []struct {
		what, from, to         string
		wantRenewed, wantTrust bool
	}{
		{"only the certificate", nextCert, certFile, false, true},
		{"the key", nextKey, keyFile, true, false},
		{"the CA", next.File, old.File, true, true},
		{"the CA with an invalid file", certstest.WriteFile(t, []byte("x")), old.File, true, true},
	} {
		if err := os.Rename(step.from, step.to); err != nil {
			t.Fatal(err)
		}
		c := b.TLS.Config()
		cert, err := c.GetClientCertificate(&tls.CertificateRequestInfo{})
		if err != nil {
			t.Fatal(err)
		}
		_, err = cert.Leaf.Verify(x509.VerifyOptions{Roots: c.RootCAs})
		if renewed := !bytes.Equal(cert.Leaf.Raw, first.Leaf.Raw); renewed != step.wantRenewed || (err == nil) != step.wantTrust {
			t.Errorf("after replacing %s: got renewed = %v and %v, want renewed = %v and trusted = %v", step.what, renewed, err, step.wantRenewed, step.wantTrust)
		}
	}
}
