package certs_test

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/security/certs"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func loadNode(t *testing.T, dir string, ca, pair certs.Pair) (*tls.Config, error) {
	t.Helper()
	certFile, keyFile := write(t, dir, pair)
	caFile := filepath.Join(dir, "ca.pem")
	must(t, os.WriteFile(caFile, ca.Cert, 0o600))
	return certs.LoadNode(certFile, keyFile, caFile, nil)
}

// connectNodes returns the errors of both sides of a handshake.
func connectNodes(t *testing.T, dialing, accepting *tls.Config) error {
	t.Helper()
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	must(t, err)
	defer l.Close()
	accepted := make(chan error)
	go func() {
		conn, err := l.Accept()
		if err == nil {
			err = errors.Join(tls.Server(conn, accepting).HandshakeContext(t.Context()), conn.Close())
		}
		accepted <- err
	}()
	conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", l.Addr().String())
	must(t, err)
	defer conn.Close()
	return errors.Join(tls.Client(conn, dialing).HandshakeContext(t.Context()), <-accepted)
}

func TestLoadNode_AcceptsOnlyNodeCertificatesOfItsCA(t *testing.T) {
	ca, server := issue(t, "h1")
	otherCA, _ := issue(t, "h1")
	node, errNode := certs.IssueNode(ca)
	foreign, errForeign := certs.IssueNode(otherCA)
	client, errClient := certs.IssueWithUsages(ca, "client", []string{"h1"}, x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth)
	must(t, errors.Join(errNode, errForeign, errClient))
	member, err := loadNode(t, t.TempDir(), ca, node)
	must(t, err)
	dir := t.TempDir()
	peer, err := loadNode(t, dir, ca, node)
	must(t, err)
	must(t, connectNodes(t, peer, member))

	for name, pair := range map[string]certs.Pair{"server certificate": server, "client certificate": client, "another CA": foreign} {
		write(t, dir, pair) // peer reloads it
		if connectNodes(t, peer, member) == nil || connectNodes(t, member, peer) == nil {
			t.Errorf("%s: got a connection, want a refusal in both directions", name)
		}
		if _, err := loadNode(t, t.TempDir(), ca, pair); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
			t.Errorf("%s: LoadNode: got %v, want INVALID_ARGS", name, err)
		}
	}
	renewed, err := certs.IssueNode(ca)
	must(t, err)
	write(t, dir, renewed)
	must(t, errors.Join(connectNodes(t, peer, member), connectNodes(t, member, peer)))
}

func TestLoadNode_ChecksValidityByMeshTime(t *testing.T) {
	ca, _ := issue(t, "h1")
	node, err := certs.IssueNode(ca)
	must(t, err)
	config, err := loadNode(t, t.TempDir(), ca, node)
	must(t, err)
	meshtime.Set(&meshtime.Anchor{Local: time.Now(), Mesh: time.Now().AddDate(20, 0, 0)})
	defer meshtime.Set(nil)
	if connectNodes(t, config, config) == nil {
		t.Error("got a connection, want a refusal of a certificate that only the system clock finds valid")
	}
}
