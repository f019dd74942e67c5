// Package setup creates and maintains the directory of a secured mesh: its configuration,
// certificates and initial credentials.
package setup

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/nats-io/nkeys"

	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/security/certs"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Names of the files that Init writes.
const (
	ConfigFile     = "waybill.yaml"
	CAFile         = "ca.pem"
	CAKeyFile      = "ca-key.pem"
	CertFile       = "server.pem"
	CertKeyFile    = "server-key.pem"
	NodeCertFile   = "node.pem"
	NodeKeyFile    = "node-key.pem"
	UsersFile      = "users.json"
	AdminKeyFile   = "admin.nk"
	AdminTokenFile = "admin.token"
	ServiceKeyFile = "service.nk"
)

// NodeFiles lists the files of Init that a cluster node needs. They include neither the CA's key nor
// a user's credentials.
func NodeFiles() []string {
	return []string{ConfigFile, UsersFile, CAFile, CertFile, CertKeyFile, NodeCertFile, NodeKeyFile}
}

// Names of the users that Init creates.
const (
	AdminUser   = "admin"
	ServiceUser = "service"
)

// Defaults for Options.
const (
	DefaultListen = "0.0.0.0:4222"
	DefaultHTTP   = "0.0.0.0:8000"
)

// Options configures Init.
type Options struct {
	// Hosts are the DNS names and IP addresses that clients connect to, besides localhost and
	// 127.0.0.1.
	Hosts []string
	// Listen and HTTP are the <host>:<port> addresses of NATS and the gateway. The defaults are
	// DefaultListen and DefaultHTTP.
	Listen, HTTP string
}

const configTemplate = `# Start the mesh with: waybill up --config FILE
# Relative paths are relative to this file.
data: data
listen: %q
http: %q
# New connections use the current contents of these files, so replacing them needs no restart.
tls:
  cert_file: ` + CertFile + `
  key_file: ` + CertKeyFile + `
# Mutual TLS between cluster nodes. A single node does not use these files.
cluster_tls:
  cert_file: ` + NodeCertFile + `
  key_file: ` + NodeKeyFile + `
  ca_file: ` + CAFile + `
# The initial users. Manage all users with: waybill user
auth:
  users_file: ` + UsersFile + `
# The hosts that HTTP requests may name in their Host header.
%s
`

// Init writes the files of a new secured mesh to dir, which is created if necessary. It returns
// CONFLICT if one of the files exists, and INVALID_ARGS if an option is invalid. After an error,
// none of the files has been written.
func Init(dir string, o Options) error {
	o.Listen, o.HTTP = cmp.Or(o.Listen, DefaultListen), cmp.Or(o.HTTP, DefaultHTTP)
	_, _, errListen := up.SplitAddress("--listen", o.Listen)
	_, _, errHTTP := up.SplitAddress("--http", o.HTTP)
	if err := cmp.Or(errListen, errHTTP); err != nil {
		return err
	}
	ca, err := certs.NewCA()
	if err != nil {
		return err
	}
	hosts := withLoopback(o.Hosts)
	server, err := certs.Issue(ca, hosts)
	if err != nil {
		return err
	}
	node, errNode := certs.IssueNode(ca)
	admin, adminFiles, errAdmin := newAdmin()
	service, serviceKey, errService := NewUser(ServiceUser, wire.RoleService)
	initial, errUsers := (&users.File{Users: []wire.UserAddRequest{admin, service}}).Encode()
	if err := cmp.Or(errNode, errAdmin, errService, errUsers); err != nil {
		return err
	}
	return create(dir, append(adminFiles,
		file{ServiceKeyFile, serviceKey, private}, file{UsersFile, initial, private},
		file{CAKeyFile, ca.Key, private}, file{CAFile, ca.Cert, public},
		file{CertKeyFile, server.Key, private}, file{CertFile, server.Cert, public},
		file{NodeKeyFile, node.Key, private}, file{NodeCertFile, node.Cert, public},
		file{ConfigFile, fmt.Appendf(nil, configTemplate, o.Listen, o.HTTP, formatAllowedHosts(hosts)), private},
	))
}

// Exists reports whether dir contains the configuration file, which Init writes last.
func Exists(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, ConfigFile))
	return err == nil
}

// Verify returns CONFLICT if the mesh in dir does not match o: its certificate lacks one of the
// hosts, or it has another listen address than one that o sets.
func Verify(dir string, o Options) error {
	current, err := Read(dir)
	if err != nil {
		return err
	}
	if cmp.Or(o.Listen, current.Listen) != current.Listen || cmp.Or(o.HTTP, current.HTTP) != current.HTTP {
		return protocol.Errorf(protocol.CodeConflict, "%s has other listen addresses: edit the file, or omit --listen and --http", filepath.Join(dir, ConfigFile))
	}
	cert, err := certs.Load(current.CertFile, current.KeyFile, nil)
	if err != nil {
		return err
	}
	for _, host := range o.Hosts {
		if cert.Leaf().VerifyHostname(host) != nil {
			return protocol.Errorf(protocol.CodeConflict, "%s is not valid for the host %.100q: run waybill init --dir %s --renew-certificate --host %s",
				current.CertFile, host, dir, strings.Join(union(certs.Hosts(cert.Leaf()), o.Hosts), ","))
		}
	}
	return nil
}

// ResetAdmin writes new credentials for the user admin to dir. They replace the previous ones at
// the next start of the mesh, even if that user has been removed.
func ResetAdmin(dir string) error {
	o, err := Read(dir)
	if err != nil {
		return err
	}
	if o.UsersFile != filepath.Join(dir, UsersFile) {
		return protocol.Errorf(protocol.CodeInvalidArgs, "new credentials would have no effect: set auth.users_file to %s in %s", UsersFile, filepath.Join(dir, ConfigFile))
	}
	initial, err := users.ReadFile(o.UsersFile)
	if err != nil {
		return err
	}
	admin, files, err := newAdmin()
	if err != nil {
		return err
	}
	initial.Users = append(slices.DeleteFunc(initial.Users, func(u wire.UserAddRequest) bool { return u.Name == AdminUser }), admin)
	data, err := initial.Encode()
	if err != nil {
		return err
	}
	return replace(dir, append(files, file{UsersFile, data, private}))
}

// RenewCertificate replaces the server certificate in dir with a new one from the same CA. It is
// valid for hosts or, if there are none, for the hosts of the current certificate. Hosts that are
// missing from allowed_hosts are added to the configuration, and the result reports whether any was.
// The certificate of the cluster nodes is also replaced, if Init wrote it.
func RenewCertificate(dir string, hosts []string) (configChanged bool, err error) {
	o, err := Read(dir)
	if err != nil {
		return false, err
	}
	if o.CertFile != filepath.Join(dir, CertFile) || o.KeyFile != filepath.Join(dir, CertKeyFile) {
		return false, protocol.Errorf(protocol.CodeInvalidArgs, "a new certificate would have no effect, because %s does not use %s and %s: renew the certificate with its own issuer",
			filepath.Join(dir, ConfigFile), CertFile, CertKeyFile)
	}
	ca, err := certs.ReadPair(filepath.Join(dir, CAFile), filepath.Join(dir, CAKeyFile))
	if err != nil {
		return false, protocol.Errorf(protocol.CodeInvalidArgs, "failed to read the CA: %v", err)
	}
	if current, err := certs.Load(o.CertFile, o.KeyFile, nil); err == nil && !certs.IsIssuedBy(current.Leaf(), ca) {
		return false, protocol.Errorf(protocol.CodeInvalidArgs, "%s was issued by another CA and was not replaced: renew it with its own issuer, or move it away and name the hosts with --host", o.CertFile)
	}
	var config []file
	if len(hosts) > 0 {
		config, err = allowHosts(dir, o.AllowedHosts, hosts)
	} else {
		hosts, err = currentHosts(o)
	}
	if err != nil {
		return false, err
	}
	server, err := certs.Issue(ca, withLoopback(hosts))
	if err != nil {
		return false, err
	}
	node, err := renewNode(dir, &o, ca)
	if err != nil {
		return false, err
	}
	return len(config) > 0, replace(dir, slices.Concat(config, node, []file{{CertKeyFile, server.Key, private}, {CertFile, server.Cert, public}}))
}

// renewNode returns the files of a new cluster node certificate. It returns none if the configuration
// uses other files or the current certificate has another issuer.
func renewNode(dir string, o *up.Options, ca certs.Pair) ([]file, error) {
	if o.ClusterCertFile != filepath.Join(dir, NodeCertFile) || o.ClusterKeyFile != filepath.Join(dir, NodeKeyFile) {
		return nil, nil
	}
	if current, err := certs.Load(o.ClusterCertFile, o.ClusterKeyFile, nil); err == nil && !certs.IsIssuedBy(current.Leaf(), ca) {
		return nil, nil
	}
	node, err := certs.IssueNode(ca)
	return []file{{NodeKeyFile, node.Key, private}, {NodeCertFile, node.Cert, public}}, err
}

// Read returns the options in the configuration file in dir, ignoring the environment.
func Read(dir string) (up.Options, error) {
	var o up.Options
	_, err := up.ReadFile(filepath.Join(dir, ConfigFile), &o)
	return o, err
}

func currentHosts(o up.Options) ([]string, error) {
	current, err := certs.Load(o.CertFile, o.KeyFile, nil)
	if err != nil {
		return nil, fmt.Errorf("%w; name the hosts of the new certificate with --host", err)
	}
	return certs.Hosts(current.Leaf()), nil
}

// allowedHostsLine matches what formatAllowedHosts returns.
var allowedHostsLine = regexp.MustCompile(`(?m)^allowed_hosts: \[.*\]$`)

func formatAllowedHosts(hosts []string) string {
	return `allowed_hosts: ["` + strings.Join(hosts, `", "`) + `"]`
}

// allowHosts returns the configuration file with hosts added to allowed, the current value of
// allowed_hosts. It returns no file if the gateway already accepts those hosts.
func allowHosts(dir string, allowed, hosts []string) ([]file, error) {
	all := union(allowed, hosts)
	if len(allowed) == 0 || slices.Contains(allowed, "*") || len(all) == len(union(allowed)) {
		return nil, nil
	}
	path := filepath.Join(dir, ConfigFile)
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	if !allowedHostsLine.Match(text) {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "failed to update allowed_hosts in %s, which is not a list on one line: add %s to it and try again", path, strings.Join(hosts, ", "))
	}
	return []file{{ConfigFile, allowedHostsLine.ReplaceAllLiteral(text, []byte(formatAllowedHosts(all))), private}}, nil
}

func withLoopback(hosts []string) []string { return union(hosts, []string{"localhost", "127.0.0.1"}) }

// union returns the hosts of all lists in order, in lowercase and without duplicates.
func union(lists ...[]string) []string {
	var all []string
	for _, host := range slices.Concat(lists...) {
		if host = strings.ToLower(host); !slices.Contains(all, host) {
			all = append(all, host)
		}
	}
	return all
}

// NewUser generates a NATS key for a user. It returns the request that adds the user, and the contents
// of the user's key file.
func NewUser(name string, role wire.Role) (user wire.UserAddRequest, keyFile []byte, err error) {
	pair, err := nkeys.CreateUser()
	if err != nil {
		return user, nil, err
	}
	key, errKey := pair.PublicKey()
	seed, errSeed := pair.Seed()
	user = wire.UserAddRequest{Name: name, Role: role, Credential: wire.Credential{Key: key}}
	return user, natsauth.FormatKey(name, seed), cmp.Or(errKey, errSeed)
}

// newAdmin returns the user admin with new credentials, and the files with their secrets.
func newAdmin() (wire.UserAddRequest, []file, error) {
	admin, key, err := NewUser(AdminUser, wire.RoleAdmin)
	token := users.NewToken()
	admin.Credential.TokenHash = users.HashToken(token)
	return admin, []file{{AdminKeyFile, key, private}, {AdminTokenFile, []byte(token + "\n"), private}}, err
}
