// Package secured starts a mesh with authentication and TLS in the test's own process.
package secured

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"github.com/waybill-mq/waybill/cmd/waybill/setup"
	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Mesh is a running mesh that was set up as by waybill init.
type Mesh struct {
	*up.Mesh
	*Site
}

// Site holds the files and users of a secured mesh. Its methods fail the test on error.
type Site struct {
	// Dir contains the files of waybill init; package setup has their names.
	Dir string
	// Admin and Service are the initial users. Service has no token.
	Admin, Service User

	url func() string
}

// User holds what a client needs to log in.
type User struct {
	Name  string
	Auth  natsauth.Options // the key file and the CA file
	Token string           // for HTTP
}

// Start starts a mesh on free loopback ports, and stops it when the test ends. Each function in
// configure may change the options first. The certificate is also valid for 127.0.0.2.
func Start(t testing.TB, configure ...func(*up.Options)) *Mesh {
	t.Helper()
	m := &Mesh{}
	m.Site = NewSite(t, func() string { return m.NATS() }) // m.Mesh is set later
	o, err := setup.Read(m.Dir)
	must(t, err)
	o.Shards = 4 // so that permissions are tested across shards
	for _, change := range configure {
		change(&o)
	}
	m.Mesh, err = up.Start(meshtest.Context(t), o)
	must(t, err)
	t.Cleanup(func() {
		if err := m.Stop(context.Background()); err != nil {
			t.Error(err)
		}
	})
	return m
}

// NewSite writes the files of waybill init to a temporary directory. The caller starts a mesh from
// them, and url returns that mesh's NATS URL.
func NewSite(t testing.TB, url func() string) *Site {
	t.Helper()
	s := &Site{Dir: t.TempDir(), url: url}
	must(t, setup.Init(s.Dir, setup.Options{Hosts: []string{"127.0.0.2"}, Listen: "127.0.0.1:0", HTTP: "127.0.0.1:0"}))
	token, err := os.ReadFile(filepath.Join(s.Dir, setup.AdminTokenFile))
	must(t, err)
	s.Admin = s.user(setup.AdminUser, filepath.Join(s.Dir, setup.AdminKeyFile), strings.TrimSpace(string(token)))
	s.Service = s.user(setup.ServiceUser, filepath.Join(s.Dir, setup.ServiceKeyFile), "")
	return s
}

func (s *Site) user(name, keyFile, token string) User {
	return User{Name: name, Auth: natsauth.Options{NKey: keyFile, CA: filepath.Join(s.Dir, setup.CAFile)}, Token: token}
}

// NewCredential generates secrets for the named user without sending anything to the mesh. The
// credential is their public part, for a request that adds the user or rotates its credentials.
func (s *Site) NewCredential(t testing.TB, name string) (User, wire.Credential) {
	t.Helper()
	pair, err := nkeys.CreateUser()
	must(t, err)
	key, err := pair.PublicKey()
	must(t, err)
	seed, err := pair.Seed()
	must(t, err)
	u := s.user(name, filepath.Join(t.TempDir(), name+".nk"), users.NewToken())
	must(t, os.WriteFile(u.Auth.NKey, natsauth.FormatKey(name, seed), 0o600))
	return u, wire.Credential{Key: key, TokenHash: users.HashToken(u.Token)}
}

// AddUser creates a user. The zero Restrictions permit all names.
func (s *Site) AddUser(t testing.TB, name string, role wire.Role, restrictions wire.Restrictions) User {
	t.Helper()
	u, credential := s.NewCredential(t, name)
	s.AsAdmin(t, wire.OpUserAdd.Subject, wire.UserAddRequest{Name: name, Role: role, Restrictions: restrictions, Credential: credential})
	return u
}

// AsAdmin sends a request as Admin and discards the reply. The subject is in its plain form, such as
// wire.OpUserRemove.Subject.
func (s *Site) AsAdmin(t testing.TB, subject string, request any) {
	t.Helper()
	nc := s.Connect(t, s.Admin)
	defer nc.Close()
	_, err := mesh.Request[struct{}](meshtest.Context(t), nc, subject, request)
	must(t, err)
}

// Connect returns a NATS connection of u that is closed when the test ends. Except for Service, it
// has the user's inbox prefix, so mesh.Request and admin.Client send the user's form of a subject.
// The options are applied last.
func (s *Site) Connect(t testing.TB, u User, options ...nats.Option) *nats.Conn {
	t.Helper()
	all, err := u.Auth.NATS()
	must(t, err)
	all = append(all, nats.Timeout(meshtest.Timeout))
	if u.Name != setup.ServiceUser {
		all = append(all, nats.CustomInboxPrefix(clientwire.InboxPrefix+u.Name))
	}
	nc, err := nats.Connect(s.url(), append(all, options...)...)
	must(t, err)
	t.Cleanup(nc.Close)
	return nc
}

// HTTPClient returns a client that trusts the mesh's CA. It adds no token to requests.
func (s *Site) HTTPClient(t testing.TB) *http.Client {
	t.Helper()
	ca, err := os.ReadFile(s.Admin.Auth.CA)
	must(t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}}
	t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
